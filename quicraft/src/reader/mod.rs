//! Reads the application's data without a cluster: from a backup, or from a stopped node's log.

mod backup;
mod error;
mod lookup;
#[cfg(feature = "admin")]
mod output;
#[cfg(feature = "admin")]
mod subcommands;

pub use self::backup::{Backup, BackupShard};
#[cfg(feature = "admin")]
pub(crate) use self::subcommands::Subcommands;
