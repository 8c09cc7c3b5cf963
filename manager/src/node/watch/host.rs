//! Collects information about the machine that a node runs on.

use std::sync::Mutex;

use quicraft_transport::internal::lock;
use serde::{Deserialize, Serialize};
use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};

/// The placeholder for a value that the system does not provide.
const UNKNOWN: &str = "unknown";

/// Information about a node's machine. Memory is in bytes. Values that the system does not provide
/// are `unknown` or 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HostFacts {
    /// The hostname.
    pub name: String,
    /// The operating system, for example `Ubuntu` or `Windows`.
    pub os: String,
    /// The operating system's version.
    pub os_version: String,
    /// The CPU architecture, for example `x86_64`.
    pub arch: String,
    /// The number of CPUs that this process may use.
    pub cpus: usize,
    /// The total memory of the machine, or the container's limit if that is lower.
    pub memory_total: u64,
    /// The memory used by all processes of the machine or container.
    pub memory_used: u64,
    /// The resident memory of this process.
    pub process_memory: u64,
    /// The version of Quicraft.
    pub version: String,
}

/// Collects [`HostFacts`]. Fixed values are read once, and memory usage is read on every call.
#[derive(Debug)]
pub(crate) struct Host {
    system: Mutex<System>,
    lasting: HostFacts,
}

impl Host {
    pub(crate) fn new() -> Self {
        let or_unknown = |fact: Option<String>| fact.unwrap_or_else(|| UNKNOWN.to_owned());
        let cpus = std::thread::available_parallelism();
        Self {
            system: Mutex::new(System::new()),
            lasting: HostFacts {
                name: or_unknown(System::host_name()),
                os: or_unknown(System::name()),
                os_version: or_unknown(System::os_version()),
                arch: System::cpu_arch(),
                cpus: cpus.map_or(0, usize::from),
                memory_total: 0,
                memory_used: 0,
                process_memory: 0,
                version: env!("CARGO_PKG_VERSION").to_owned(),
            },
        }
    }

    /// Returns the current values. This costs a few small reads of kernel files, or a few system
    /// calls.
    pub(crate) fn facts(&self) -> HostFacts {
        let mut system = lock(&self.system);
        system.refresh_memory();
        let mut facts = self.lasting.clone();
        facts.memory_total = system.total_memory();
        facts.memory_used = system.used_memory();
        // `cgroup_limits` panics if sysinfo could not read the total memory, which happens when the
        // process has run out of file descriptors.
        if facts.memory_total > 0
            && let Some(container) = system.cgroup_limits()
            && container.total_memory < facts.memory_total
        {
            facts.memory_total = container.total_memory;
            facts.memory_used = container.total_memory.saturating_sub(container.free_memory);
        }
        if let Ok(me) = sysinfo::get_current_pid() {
            facts.process_memory = process_memory(&mut system, me);
        }
        facts
    }
}

/// Sets file descriptors aside for the node's own files and probes.
pub(crate) fn reserve_descriptors() {
    // This keeps sysinfo from holding files open. The first use of sysinfo also raises the soft
    // limit to the hard limit, so it must come before `set_aside` lowers the soft limit.
    sysinfo::set_open_files_limit(0);
    quicraft_transport::internal::descriptors::set_aside();
}

fn process_memory(system: &mut System, process: Pid) -> u64 {
    let memory = ProcessRefreshKind::nothing().with_memory();
    let remove_dead = true;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[process]), remove_dead, memory);
    system
        .process(process)
        .map_or(0, |process| process.memory())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_a_name_a_system_and_memory() {
        let facts = Host::new().facts();
        for fact in [&facts.name, &facts.os, &facts.os_version, &facts.arch] {
            assert!(!fact.is_empty() && fact != UNKNOWN, "{facts:?}");
        }
        assert!(facts.cpus > 0, "{facts:?}");
        assert!(facts.process_memory > 1 << 20, "{facts:?}");
        assert!(facts.memory_used <= facts.memory_total, "{facts:?}");
        assert!(facts.process_memory < facts.memory_total, "{facts:?}");
        assert_eq!(facts.version, env!("CARGO_PKG_VERSION"));
    }
}
