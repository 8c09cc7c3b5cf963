//! Measures the memory and the file descriptors of this process, and their limits. They are known only
//! on Linux. These functions block.

#[cfg(target_os = "linux")]
mod linux;

#[cfg(target_os = "linux")]
pub(super) use self::linux::{descriptors, memory_limit, memory_used};

#[cfg(not(target_os = "linux"))]
pub(super) const fn memory_used() -> Option<u64> {
    None
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn memory_limit() -> Option<u64> {
    None
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn descriptors() -> Option<crate::data::health::Usage> {
    None
}
