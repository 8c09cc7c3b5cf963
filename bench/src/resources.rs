//! Reads the CPU time, memory, disk space and network traffic of processes on Linux.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use nix::time::ClockId;
use nix::unistd::Pid;

use crate::{Failure, MIB};

/// Returns the user and system CPU time of these processes, including their finished threads.
pub(crate) fn cpu_time(pids: &[u32]) -> Result<Duration, Failure> {
    let mut total = Duration::ZERO;
    for &pid in pids {
        let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?))?;
        total += Duration::from(clock.now()?);
    }
    Ok(total)
}

pub(crate) fn own_cpu_time() -> Result<Duration, Failure> {
    cpu_time(&[std::process::id()])
}

/// Returns a size from the kernel's status of a process, in bytes.
fn status_bytes(pid: u32, field: &str) -> Result<u64, Failure> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib
        .ok_or("the kernel does not report memory")?
        .parse::<u64>()?
        * 1024)
}

/// Returns the total resident memory of these processes, in MiB.
pub(crate) fn memory_mib(pids: &[u32]) -> Result<f64, Failure> {
    let bytes = pids.iter().map(|&pid| status_bytes(pid, "VmRSS:"));
    Ok(bytes.sum::<Result<u64, _>>()? as f64 / MIB as f64)
}

/// Measures how much the resident memory of a process grows.
pub(crate) struct Growth {
    pid: u32,
    before: u64,
}

impl Growth {
    /// Resets the peak memory of the process, and records its current memory.
    pub(crate) fn start(pid: u32) -> Result<Self, Failure> {
        fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        let before = status_bytes(pid, "VmRSS:")?;
        Ok(Self { pid, before })
    }

    pub(crate) fn current_bytes(&self) -> Result<f64, Failure> {
        Ok(status_bytes(self.pid, "VmRSS:")?.saturating_sub(self.before) as f64)
    }

    pub(crate) fn peak_mib(&self) -> Result<f64, Failure> {
        Ok(status_bytes(self.pid, "VmHWM:")?.saturating_sub(self.before) as f64 / MIB as f64)
    }
}

/// Returns the disk space of the files in a directory and its subdirectories, in MiB. The holes in
/// sparse files do not count.
pub(crate) fn disk_mib(directory: &Path) -> Result<f64, Failure> {
    let mut mib = 0.0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        mib += match entry.metadata() {
            Ok(found) if found.is_dir() => disk_mib(&entry.path())?,
            Ok(found) => (found.blocks() * 512) as f64 / MIB as f64,
            // A running store can delete a file after it was listed.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0.0,
            Err(error) => return Err(error.into()),
        };
    }
    Ok(mib)
}

/// Returns the traffic of the whole machine on its loopback interface, including packet headers.
pub(crate) fn loopback_bytes() -> Result<u64, Failure> {
    let interfaces = fs::read_to_string("/proc/net/dev")?;
    let mut lines = interfaces.lines();
    let counters = lines.find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = counters.and_then(|counters| counters.split_whitespace().next());
    Ok(received.ok_or("there is no loopback interface")?.parse()?)
}
