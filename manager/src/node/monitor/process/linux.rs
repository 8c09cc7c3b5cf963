//! Reads the resources of this process from `/proc` and from its control groups.

use std::path::Path;
use std::{fs, io};

use procfs::process::Process;
use procfs::{Current as _, Meminfo, ProcError, ProcResult, ProcessCGroup};
use quicraft_transport::internal::descriptors::with_reserve;
use sysinfo::System;

use crate::data::health::Usage;

/// Calls `read`, which may use the reserved descriptors if the process has no others left.
fn measure<T>(read: impl Fn() -> ProcResult<T>) -> Option<T> {
    let attempt = || match read() {
        Err(ProcError::Io(error, _path)) => Err(error),
        result => result.map_err(io::Error::other),
    };
    with_reserve(attempt).ok()
}

/// Returns the memory of this process that the system cannot reclaim, in bytes. Mapped files do not count.
pub(crate) fn memory_used() -> Option<u64> {
    let kibibytes = measure(|| Process::myself()?.status())?.rssanon?;
    kibibytes.checked_mul(1_024)
}

/// Returns the memory in bytes at which this process would be killed.
pub(crate) fn memory_limit() -> Option<u64> {
    let machine = measure(Meminfo::current)?.mem_total;
    let groups = measure(|| Ok(Process::myself()?.cgroups()?.0)).unwrap_or_default();
    match group_limit(Path::new("/sys/fs/cgroup"), &groups) {
        Some(limit) => Some(limit.min(machine)),
        None => Some(machine),
    }
}

/// Returns the lowest memory limit of the control groups in `groups` and of their parents, which are mounted
/// at `root`. A container may see its own group at the root, whatever path the kernel gives for it.
fn group_limit(root: &Path, groups: &[ProcessCGroup]) -> Option<u64> {
    let limits = groups.iter().filter_map(|group| {
        let (base, file) = match group.controllers.as_slice() {
            [] => (root.to_owned(), "memory.max"),
            [controller] if controller == "memory" => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        Path::new(group.pathname.trim_start_matches('/'))
            .ancestors()
            .filter_map(|ancestor| read_limit(&base.join(ancestor).join(file)))
            .min()
    });
    limits.min()
}

/// Reads a limit of a control group. The value `max` is not a number, and means that there is no limit.
fn read_limit(path: &Path) -> Option<u64> {
    let text = with_reserve(|| fs::read_to_string(path)).ok()?;
    text.trim().parse().ok()
}

/// Returns the open file descriptors, and their soft limit.
pub(crate) fn descriptors() -> Option<Usage> {
    let open = measure(|| Process::myself()?.fd_count())?;
    Some(Usage::new(open as u64, System::open_files_limit()? as u64))
}

#[cfg(test)]
mod tests {
    use procfs::{FromRead as _, ProcessCGroups};

    use super::*;

    #[test]
    fn limit_is_the_lowest_of_a_control_group_and_its_parents() {
        let root = tempfile::tempdir().unwrap();
        let limit = |text: &str| {
            let groups = ProcessCGroups::from_read(text.as_bytes()).unwrap();
            group_limit(root.path(), &groups.0)
        };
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

    #[test]
    fn this_process_has_memory_and_descriptors_below_their_limits() {
        assert!((1..memory_limit().unwrap()).contains(&memory_used().unwrap()));
        let descriptors = descriptors().unwrap();
        assert!((1..descriptors.limit).contains(&descriptors.used));
    }
}
