//! The layout of a node's data directory.

use std::path::PathBuf;

use quicraft_identity::NodeIdentity;
use quicraft_storage::Storage;
use quicraft_storage::log_store::LogStoreOptions;
use quicraft_transport::StoppedIncarnation;

use crate::Error;
use crate::error::Problem;

/// The file in the incarnation's directory that names the node to which the data belongs.
const OWNER: &str = "owner";

#[derive(Clone, Debug)]
pub(super) struct DataDirectory(pub(super) PathBuf);

impl DataDirectory {
    /// Returns the directory in which the transport and the manager store the node's identity.
    pub(super) fn incarnation(&self) -> PathBuf {
        self.0.join("incarnation")
    }

    /// Returns the parent of the directories of streaming state machines.
    pub(super) fn states(&self) -> PathBuf {
        self.0.join("state")
    }

    /// Opens the logs and snapshots, unless they belong to another node. This function blocks.
    pub(super) fn open(&self, identity: &NodeIdentity) -> Result<Storage, Error> {
        let (locked, own) = (
            StoppedIncarnation::open(&self.incarnation())?,
            identity.uri(),
        );
        match locked.kept(OWNER)? {
            None => locked.keep(OWNER, &format!("{own}\n"))?,
            Some(owner) if owner.trim() == own => {}
            Some(owner) => {
                return Err(Error::from(Problem::OtherNode {
                    directory: self.0.clone(),
                    owner: owner.trim().to_owned(),
                    own,
                }));
            }
        }
        let mut options = LogStoreOptions::default();
        // A node that has joined a cluster must not start again with an empty log.
        options.must_exist = locked.cluster_uid() != 0;
        Ok(Storage::open(self.0.join("raft"), options)?)
    }
}
