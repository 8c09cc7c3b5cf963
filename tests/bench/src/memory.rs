//! Reads the resident memory of this process from Linux's `/proc`.

use std::fs;
use std::io;

/// Resets the peak to the current resident size.
pub(crate) fn reset_peak() -> io::Result<()> {
    fs::write("/proc/self/clear_refs", "5")
}

/// Returns the current resident size, in bytes.
pub(crate) fn resident() -> io::Result<u64> {
    status("VmRSS:")
}

/// Returns the peak resident size since the last reset, in bytes.
pub(crate) fn peak() -> io::Result<u64> {
    status("VmHWM:")
}

fn status(field: &str) -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok());
    kib.map(|kib| kib * 1024)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{field} not found")))
}
