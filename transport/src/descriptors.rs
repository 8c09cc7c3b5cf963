//! Keeps some file descriptors for the node's own files and probes, so that an application that has
//! used up its descriptors cannot stop them. This module is public only so that Quicraft's other
//! crates can use it.
//!
//! The system only allocates descriptors whose numbers are below the process's soft limit. The
//! reserve is the range just above that limit. To use the reserve, this module raises the limit for
//! the duration of one call.

use std::io;

/// The number of descriptors in the reserve, unless that is more than an eighth of the hard limit.
#[cfg(unix)]
const RESERVE: u64 = 128;

/// Serializes the changes to the limit. It guards no data, so poisoning does not matter.
#[cfg(unix)]
static LIMIT: std::sync::Mutex<()> = std::sync::Mutex::new(());

/// Returns whether `error` means that the process has no descriptor left.
#[cfg(unix)]
pub fn is_exhausted(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error())
}

/// Returns `false`, because only Unix limits the descriptors of a process in this way.
#[cfg(not(unix))]
pub fn is_exhausted(_error: &io::Error) -> bool {
    false
}

/// Lowers the process's soft limit, if it leaves no room for the reserve below the hard limit.
pub fn set_aside() {
    #[cfg(unix)]
    {
        use rustix::process::{Resource, getrlimit, setrlimit};

        let _changing = LIMIT.lock();
        let mut limit = getrlimit(Resource::Nofile);
        if let (Some(soft), Some(hard)) = (limit.current, limit.maximum) {
            limit.current = Some(soft.min(below_reserve(hard)));
            if let Err(error) = setrlimit(Resource::Nofile, limit) {
                tracing::warn!(target: "quicraft::node", %error, "cannot reserve file descriptors");
            }
        }
    }
}

#[cfg(unix)]
fn below_reserve(hard: u64) -> u64 {
    hard - RESERVE.min(hard / 8)
}

/// Returns the number of descriptors by which [`set_aside`] has lowered the soft limit.
pub fn reserved() -> usize {
    #[cfg(unix)]
    {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        if let (Some(soft), Some(hard)) = (limit.current, limit.maximum)
            && soft == below_reserve(hard)
        {
            return usize::try_from(hard - soft).unwrap_or(0);
        }
    }
    0
}

/// Calls `open`, which creates a descriptor. If none is left, calls it again with the reserve.
///
/// # Errors
///
/// Returns the error of the last call.
pub fn with_reserve<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    match open() {
        #[cfg(unix)]
        Err(error) if is_exhausted(&error) => {
            use rustix::process::{Resource, getrlimit, setrlimit};

            let _changing = LIMIT.lock();
            let usual = getrlimit(Resource::Nofile);
            let mut raised = usual;
            let hard = usual.maximum.unwrap_or(u64::MAX);
            raised.current = usual
                .current
                .map(|soft| hard.min(soft.saturating_add(RESERVE)));
            setrlimit(Resource::Nofile, raised).map_err(|_| error)?;

            let opened = open();
            setrlimit(Resource::Nofile, usual)?;
            opened
        }
        opened => opened,
    }
}
