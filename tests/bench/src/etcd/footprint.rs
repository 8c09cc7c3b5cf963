//! Measures a store's memory and disk usage.

use std::fs;
use std::path::Path;

use crate::pair::{Failure, MIB};

/// The total resource usage of three nodes, and their restart time.
#[derive(Debug)]
pub(super) struct Footprint {
    pub(super) memory_mib: f64,
    pub(super) disk_mib: f64,
    /// Seconds from killing all nodes until the next successful write.
    pub(super) restart_s: f64,
}

/// Returns the total resident memory of these processes, in MiB.
pub(super) fn memory_mib(pids: impl IntoIterator<Item = u32>) -> Result<f64, Failure> {
    let mut kib = 0_u64;
    for pid in pids {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let resident = resident.and_then(|line| line.split_whitespace().next());
        kib += resident.ok_or("VmRSS is missing")?.parse::<u64>()?;
    }
    Ok(kib as f64 / 1024.0)
}

/// Returns the total size of the files in a directory and its subdirectories, in MiB.
pub(super) fn disk_mib(folder: &Path) -> Result<f64, Failure> {
    let (mut bytes, mut folders) = (0, vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let found = entry.metadata()?;
            if found.is_dir() {
                folders.push(entry.path());
            } else {
                bytes += found.len();
            }
        }
    }
    Ok(bytes as f64 / MIB as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_usage_includes_subdirectories() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("below")).unwrap();
        fs::write(folder.path().join("one"), vec![0; 1 << 19]).unwrap();
        fs::write(folder.path().join("below/two"), vec![0; 1 << 19]).unwrap();
        assert!((disk_mib(folder.path()).unwrap() - 1.0).abs() < 1e-9);
    }

    #[test]
    fn running_process_has_resident_memory() {
        assert!(memory_mib([std::process::id()]).unwrap() > 0.5);
    }
}
