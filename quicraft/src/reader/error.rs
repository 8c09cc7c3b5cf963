//! The errors of reading a backup or a log.

use std::io;
use std::path::PathBuf;

use quicraft_manager::GroupName;

use crate::{Error, ErrorKind};

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the file is an export of one node, which only `recover --with` can use; use a backup")]
    Export,
    #[error(
        "the backup has no cluster state that this version can read; it was not written by a \
         `Node`, or by a later version of Quicraft"
    )]
    Foreign(#[source] io::Error),
    #[error("there are no shards named {set:?} in the data")]
    NoSet { set: String },
    #[error("there is no shard {set}/{number} in the data")]
    NoShard { set: String, number: u32 },
    #[error("the shards {set:?} have no shard with the name {name:?} in the data")]
    NoName { set: String, name: String },
    #[error("the shards {set:?} have names, so a key does not select one; use a shard's name")]
    NotKeyed { set: String },
    #[error("the backup is partial, and has no data for shard {shard}; use another backup")]
    LeftOut { shard: GroupName },
    #[error(
        "cannot load shard {shard} as a {state}; check that the shard has this type, and that this \
         release can read its data"
    )]
    Unloadable {
        shard: GroupName,
        state: &'static str,
        source: io::Error,
    },
    #[error("{} is not empty; load the state into a new directory", directory.display())]
    NotEmpty { directory: PathBuf },
    #[cfg(feature = "admin")]
    #[error("{given} does not select one shard; pass SET/NUMBER, SET --key KEY or SET --name NAME")]
    Selection { given: GroupName },
    #[cfg(feature = "admin")]
    #[error("cannot {action} shard {shard}")]
    Shard {
        action: &'static str,
        shard: GroupName,
        source: io::Error,
    },
    #[cfg(feature = "admin")]
    #[error("{failed} of {total} shards cannot be restored by this program")]
    CheckFailed { failed: usize, total: usize },
    #[cfg(feature = "admin")]
    #[error(
        "{count} commands cannot be shown completely, and have an `error` field; use the release \
         that wrote them"
    )]
    Undecodable { count: u64 },
    #[cfg(feature = "admin")]
    #[error("this node has no replica of shard {shard}; use one of the nodes {holders:?}")]
    NoReplica { shard: GroupName, holders: Vec<u64> },
    #[cfg(feature = "admin")]
    #[error("{} has no data of a cluster; check the node's data directory", directory.display())]
    NoData { directory: PathBuf },
    #[cfg(feature = "admin")]
    #[error("the node is running; stop it before you print its log")]
    Running(#[source] quicraft_storage::StorageError),
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        let kind = match error {
            ReadError::Foreign(_) | ReadError::LeftOut { .. } => ErrorKind::Storage,
            ReadError::Unloadable { .. } => ErrorKind::Config,
            _ => ErrorKind::Rejected,
        };
        Self::new(kind, error)
    }
}
