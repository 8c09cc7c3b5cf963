//! The layout of a node's data directory.

use std::path::{Path, PathBuf};

use quicraft_identity::NodeIdentity;
use quicraft_identity::internal::{create_private_all, ignore_all_in, ignore_in_git};
use quicraft_storage::internal::restart::{LostFile, RestartCheck, check_access};
use quicraft_storage::log_store::LogStoreOptions;
use quicraft_storage::{DiskWatch, Storage};
use quicraft_transport::internal::StoppedIncarnation;
use quicraft_transport::internal::folder_lock::INCARNATION;
use quicraft_transport::{IncarnationError, TransportHandle};

use crate::Error;
use crate::error::Problem;

/// The file in the incarnation's directory that names the node to which the data belongs.
const OWNER: &str = "owner";

#[derive(Clone, Debug)]
pub(super) struct DataDirectory(pub(super) PathBuf);

impl DataDirectory {
    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the directory in which the transport and the manager store the node's identity.
    pub(super) fn incarnation(&self) -> PathBuf {
        self.0.join("incarnation")
    }

    /// Returns the directory of the logs and snapshots.
    pub(super) fn raft(&self) -> PathBuf {
        self.0.join("raft")
    }

    /// Returns the parent of the directories of streaming state machines.
    pub(super) fn states(&self) -> PathBuf {
        self.0.join("state")
    }

    /// Opens the logs and snapshots, unless they belong to another node. This function blocks.
    pub(super) fn open(&self, identity: &NodeIdentity) -> Result<Storage, Error> {
        let raft = self.raft();
        if create_private_all(&self.0).map_err(Error::io("create", &self.0))? {
            ignore_all_in(&self.0).map_err(Error::io("write to", &self.0))?;
        }
        // A directory that already existed may also hold the user's own files.
        for directory in [&self.incarnation(), &raft, &self.states()] {
            ignore_in_git(directory);
        }

        let incarnation = StoppedIncarnation::open(&self.incarnation())?;
        let own_uri = identity.uri();
        match incarnation.kept(OWNER)? {
            None => incarnation.keep(OWNER, &format!("{own_uri}\n"))?,
            Some(owner) if owner.trim() == own_uri => {}
            Some(owner) => {
                return Err(Error::from(Problem::OtherNode {
                    directory: self.0.clone(),
                    owner: owner.trim().to_owned(),
                    own: own_uri,
                }));
            }
        }

        let mut options = LogStoreOptions::default();
        // A node that has joined a cluster must not start again with an empty log.
        let has_joined = incarnation.cluster_uid() != 0;
        options.must_exist = has_joined;
        let storage = Storage::open(raft, options)?;

        let states = self.states();
        create_private_all(&states).map_err(Error::io("create", &states))?;
        Ok(storage)
    }

    /// Makes `disk` check the files in the incarnation's directory, and write lost ones again. That is safe,
    /// because [`open`](Self::open) refuses a member without its log. This function blocks.
    pub(super) fn add_check(
        &self,
        disk: &DiskWatch,
        transport: TransportHandle,
    ) -> Result<RestartCheck, Error> {
        // Read the owner file through the transport, because the transport restores only the files
        // that it has read or written.
        transport.kept(OWNER)?;
        let directory = self.incarnation();
        Ok(disk
            .restart_checks()
            .add(None, move || check_incarnation(&transport, &directory)))
    }
}

/// Writes the lost files in the incarnation's `directory` again, and checks that they can be used.
fn check_incarnation(transport: &TransportHandle, directory: &Path) -> Result<(), LostFile> {
    match transport.restore_files() {
        Ok(()) => {
            check_access(directory)?;
            check_access(&directory.join(INCARNATION))
        }
        Err(IncarnationError::Changed(path)) => {
            Err(LostFile::new(path, "has been changed by another program"))
        }
        Err(IncarnationError::Io { path, source, .. }) => Err(LostFile::new(
            path,
            format!("is lost, and cannot be written again: {source}"),
        )),
        Err(_) => Ok(()),
    }
}
