//! Reads the memory and the file descriptors of this process, and their limits, from the files in which
//! Linux shows them. On other systems, they are unknown. These functions block.

use std::fs;
use std::path::Path;

use quicraft_transport::descriptors::with_reserve;
use sysinfo::System;

use crate::data::health::Usage;

fn read(path: impl AsRef<Path>) -> Option<String> {
    with_reserve(|| fs::read_to_string(&path)).ok()
}

/// Returns the size in bytes that a line such as `RssAnon:   1024 kB` gives for `field`.
fn size_in(text: &str, field: &str) -> Option<u64> {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    let kibibytes: u64 = value.split_whitespace().next()?.parse().ok()?;
    kibibytes.checked_mul(1_024)
}

/// Returns the memory of this process that the system cannot reclaim, in bytes. Mapped files do not count.
pub(super) fn memory_used() -> Option<u64> {
    size_in(&read("/proc/self/status")?, "RssAnon")
}

/// Returns the memory in bytes at which this process would be killed.
pub(super) fn memory_limit() -> Option<u64> {
    let machine = size_in(&read("/proc/meminfo")?, "MemTotal")?;
    let groups = read("/proc/self/cgroup").unwrap_or_default();
    match group_limit(Path::new("/sys/fs/cgroup"), &groups) {
        Some(limit) => Some(limit.min(machine)),
        None => Some(machine),
    }
}

/// Returns the lowest memory limit of the control groups in `groups` and of their parents, which are mounted
/// at `root`. A container may see its own group at the root, whatever path the kernel gives for it.
fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (_hierarchy, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        let (base, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let parents = Path::new(group.trim_start_matches('/')).ancestors();
        // The value `max` is not a number, and means that there is no limit.
        let limit_of = |group| {
            read(base.join(group).join(file))?
                .trim()
                .parse::<u64>()
                .ok()
        };
        parents.filter_map(limit_of).min()
    });
    limits.min()
}

/// Returns the open file descriptors, and their soft limit.
pub(super) fn descriptors() -> Option<Usage> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2, the directory's size is the number of its entries.
    let open = match fs::metadata(DIRECTORY).ok()?.len() {
        0 => with_reserve(|| fs::read_dir(DIRECTORY)).ok()?.count() as u64,
        count => count,
    };
    Some(Usage::new(open, System::open_files_limit()? as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_the_lowest_of_a_control_group_and_its_parents() {
        let root = tempfile::tempdir().unwrap();
        let limit = |groups| group_limit(root.path(), groups);
        assert_eq!(limit("0::/pods/notes\n"), None);
        for (file, text) in [
            ("pods/notes/memory.max", "max\n"),
            ("pods/memory.max", "512\n"),
            ("memory.max", "900\n"),
            ("memory/memory.limit_in_bytes", "300\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        assert_eq!(limit("0::/pods/notes\n"), Some(512));
        assert_eq!(limit("0::/\n"), Some(900));
        assert_eq!(limit("5:cpu:/pods\n4:memory:/docker/abc\n"), Some(300));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_process_has_memory_and_descriptors_below_their_limits() {
        assert!((1..memory_limit().unwrap()).contains(&memory_used().unwrap()));
        let descriptors = descriptors().unwrap();
        assert!((1..descriptors.limit).contains(&descriptors.used));
    }
}
