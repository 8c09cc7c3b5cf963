//! Measures a store's use of memory, disk, CPU and the network.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::time::ClockId;
use nix::unistd::Pid;

use crate::pair::{Failure, MIB};

/// The total resource usage of three nodes, and their restart time.
#[derive(Debug)]
pub(crate) struct Footprint {
    pub(crate) memory_mib: f64,
    pub(crate) disk_mib: f64,
    /// Seconds from killing all nodes until the next successful write.
    pub(crate) restart_s: f64,
}

/// The cost of processes that have no clients.
pub(crate) struct Idle {
    /// The total CPU time of the processes, per second.
    pub(crate) cores: f64,
    /// The traffic of the whole machine on its loopback interface, including packet headers.
    pub(crate) loopback_bytes_per_second: f64,
}

impl Idle {
    pub(crate) async fn measure(pids: &[u32], time: Duration) -> Result<Self, Failure> {
        let (cpu, bytes, started) = (cpu_time(pids)?, loopback_bytes()?, Instant::now());
        tokio::time::sleep(time).await;
        let seconds = started.elapsed().as_secs_f64();
        Ok(Self {
            cores: cpu_time(pids)?.saturating_sub(cpu).as_secs_f64() / seconds,
            loopback_bytes_per_second: (loopback_bytes()? - bytes) as f64 / seconds,
        })
    }
}

/// Returns the CPU time that these processes have used, including their finished threads.
fn cpu_time(pids: &[u32]) -> Result<Duration, Failure> {
    let mut total = Duration::ZERO;
    for &pid in pids {
        let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?))?;
        total += Duration::from(clock.now()?);
    }
    Ok(total)
}

fn loopback_bytes() -> Result<u64, Failure> {
    let interfaces = fs::read_to_string("/proc/net/dev")?;
    let mut lines = interfaces.lines();
    let counters = lines.find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = counters.and_then(|counters| counters.split_whitespace().next());
    Ok(received.ok_or("there is no loopback interface")?.parse()?)
}

/// Returns the total resident memory of these processes, in MiB.
pub(crate) fn memory_mib(pids: &[u32]) -> Result<f64, Failure> {
    let mut kib = 0_u64;
    for pid in pids {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let resident = resident.and_then(|line| line.split_whitespace().next());
        kib += resident.ok_or("VmRSS is missing")?.parse::<u64>()?;
    }
    Ok(kib as f64 / 1024.0)
}

/// Returns the disk space of the files in a directory and its subdirectories, in MiB. The holes in
/// sparse files do not count.
pub(crate) fn disk_mib(folder: &Path) -> Result<f64, Failure> {
    let (mut bytes, mut folders) = (0, vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let found = entry.metadata()?;
            if found.is_dir() {
                folders.push(entry.path());
            } else {
                bytes += found.blocks() * 512;
            }
        }
    }
    Ok(bytes as f64 / MIB as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_usage_includes_subdirectories_but_no_holes() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("below")).unwrap();
        fs::write(folder.path().join("one"), vec![1; 1 << 19]).unwrap();
        fs::write(folder.path().join("below/two"), vec![1; 1 << 19]).unwrap();
        let sparse = fs::File::create(folder.path().join("sparse")).unwrap();
        sparse.set_len(1 << 30).unwrap();
        assert!((disk_mib(folder.path()).unwrap() - 1.0).abs() < 0.1);
    }

    #[test]
    fn running_process_has_resident_memory() {
        assert!(memory_mib(&[std::process::id()]).unwrap() > 0.5);
    }
}
