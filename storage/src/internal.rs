//! Re-exports what only Quicraft's own crates and tests need. Nothing here is part of the public API,
//! and any release may change it.

pub use crate::disk_space::DiskSpace;
pub use crate::log_store::stopped::StoppedLogs;
pub use crate::machine::ReadError;
pub use crate::pacer::Pacer;
pub use crate::runner::SimulatedWork;
pub use crate::stopped::StoppedStorage;

pub mod limits {
    pub use crate::limits::SNAPSHOT_SYNC_BYTES;
}

pub mod log_limits {
    pub use crate::log_store::limits::SEGMENT_BYTES_MIN;
}

pub mod restart {
    pub use crate::restart::{LostFile, RestartCheck, RestartChecks, check_access};
}

pub mod simulation {
    pub use crate::log_store::simulation::*;
}
