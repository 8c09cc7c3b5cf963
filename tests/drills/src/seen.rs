//! Inspects the node processes through Linux's `/proc`. On other systems every function returns an
//! error.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use tokio::process::Command;
use tokio::time::timeout;

use crate::error::{ClusterError, file};
use crate::limits::SIGNAL;

/// Returns the number of open file descriptors of process `pid`. Raft log files are excluded
/// because their number depends on the size of the log.
///
/// # Errors
///
/// Returns [`ClusterError::File`] if the process or `/proc` does not exist.
pub fn descriptors(pid: u32) -> Result<u64, ClusterError> {
    let path = format!("/proc/{pid}/fd");
    let path = Path::new(&path);
    let open = fs::read_dir(path).map_err(file("read", path))?;
    let opened = open.filter_map(|it| fs::read_link(it.ok()?.path()).ok());
    Ok(opened.filter(|opened| !is_of_log(opened)).count() as u64)
}

/// Returns whether the path is a file of the Raft log store.
fn is_of_log(opened: &Path) -> bool {
    let folder = opened.parent().and_then(Path::file_name);
    folder.is_some_and(|folder| folder == "logs") && opened.extension().is_some()
}

/// Returns the resident memory of process `pid`, in bytes.
///
/// # Errors
///
/// Returns [`ClusterError::File`] if the process or `/proc` does not exist.
pub fn resident(pid: u32) -> Result<u64, ClusterError> {
    let path = format!("/proc/{pid}/status");
    let path = Path::new(&path);
    let status = fs::read_to_string(path).map_err(file("read", path))?;
    let missing = || io::Error::new(io::ErrorKind::InvalidData, "VmRSS is missing");
    let kib = status.lines().find_map(kib_resident).ok_or_else(missing);
    kib.map(|kib| kib * 1024).map_err(file("parse", path))
}

/// Parses the number from a line such as `VmRSS:     12345 kB`.
fn kib_resident(line: &str) -> Option<u64> {
    let value = line.strip_prefix("VmRSS:")?.trim();
    value.strip_suffix(" kB")?.trim().parse().ok()
}

/// Sets the soft limit on open files of process `pid` to `most`, or to the hard limit if `most` is
/// `None`.
///
/// # Errors
///
/// Returns a description if the system does not allow the change or `prlimit` is not installed.
pub async fn limit_descriptors(pid: u32, most: Option<u64>) -> Result<(), String> {
    let path = format!("/proc/{pid}/limits");
    let limits = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let hard = limits.lines().find_map(hard_limit);
    let hard = hard.ok_or_else(|| format!("{path} does not list a limit on open files"))?;
    let soft = most.map_or_else(|| hard.clone(), |most| most.to_string());
    let output = Command::new("prlimit")
        .arg(format!("--pid={pid}"))
        .arg(format!("--nofile={soft}:{hard}"))
        .output();
    let output = timeout(SIGNAL, output)
        .await
        .map_err(|_| "prlimit timed out")?;
    let output = output.map_err(|error| format!("cannot run prlimit: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}

/// Parses the hard limit (the second number) from the `Max open files` line of `/proc/PID/limits`.
fn hard_limit(line: &str) -> Option<String> {
    let limits = line.strip_prefix("Max open files")?;
    limits.split_whitespace().nth(1).map(str::to_owned)
}

/// Returns the ports of all bound IPv4 UDP sockets.
///
/// # Errors
///
/// Returns [`ClusterError::File`] if `/proc` does not exist.
pub fn udp_ports() -> Result<BTreeSet<u16>, ClusterError> {
    let path = Path::new("/proc/net/udp");
    let table = fs::read_to_string(path).map_err(file("read", path))?;
    Ok(table.lines().filter_map(local_port).collect())
}

/// Parses the local port from a line such as `  12: 0100007F:1F90 00000000:0000 07 ...`.
fn local_port(line: &str) -> Option<u16> {
    let (_, port) = line.split_whitespace().nth(1)?.split_once(':')?;
    u16::from_str_radix(port, 16).ok()
}
