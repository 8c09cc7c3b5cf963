//! Ready-made storage for groups, including the `meta` group.

use std::io::{self, Read, Write};
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{Config, RaftTypeConfig};
use quicraft_storage::log_store::GroupLog;
use quicraft_storage::{Checkpoint, Digest, Machine, Snapshots, State, Storage, StorageError};
use quicraft_transport::GroupId;
use quicraft_transport::internal::{LargeValue, decode_own};

use crate::{GroupName, GroupSpec, Meta, MetaCommand, MetaReply, MetaState};

/// The specification of a group whose log and snapshots are in a [`Storage`].
pub type StoredGroup<C, S> = GroupSpec<GroupLog<C>, Machine<C, S>, Snapshots>;

openraft::declare_raft_types!(
    /// The openraft type config of a `meta` group that holds only the cluster state.
    #[non_exhaustive]
    pub MetaTypes: D = MetaCommand, R = MetaReply
);

impl<C: RaftTypeConfig, S: State> StoredGroup<C, S>
where
    Machine<C, S>: RaftStateMachine<C>,
{
    /// Opens a group in `storage`, for [`RaftManager::start_group`](crate::RaftManager::start_group).
    /// `state` must be the group's initial, empty state.
    ///
    /// # Errors
    ///
    /// See [`Storage::group`].
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe.
    pub async fn open(
        storage: &Storage,
        name: GroupName,
        id: GroupId,
        raft: Arc<Config>,
        state: S,
    ) -> Result<Self, StorageError> {
        let (log, machine) = storage.group(id, state).await?;
        let sizes = log.sizes();
        let snapshots = machine.snapshots();
        let digests = machine.digests();
        let copies = machine.copies();
        let mut spec = Self::new(name, id, raft, log, machine, snapshots).with_log_sizes(sizes);
        spec.digests = Some(digests);
        spec.copies = Some(copies);
        Ok(spec)
    }
}

impl Meta {
    /// The ID of the group that [`Meta::open`] opens. No other group may use it.
    pub const GROUP: GroupId = GroupId::new(1);

    /// Opens the `meta` group in `storage`. Pass both results to
    /// [`RaftManager::initialize_cluster`](crate::RaftManager::initialize_cluster).
    ///
    /// The application's other groups may use the same storage or their own.
    ///
    /// # Errors
    ///
    /// See [`Storage::group`].
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe.
    pub async fn open(
        storage: &Storage,
        raft: Arc<Config>,
    ) -> Result<(Self, StoredGroup<MetaTypes, Self>), StorageError> {
        let meta = Self::new();
        let group =
            StoredGroup::open(storage, GroupName::meta(), Self::GROUP, raft, meta.clone()).await?;
        Ok((meta, group))
    }
}

impl State for Meta {
    type Command = MetaCommand;
    type Response = MetaReply;

    fn apply(&mut self, _index: u64, command: MetaCommand) -> io::Result<MetaReply> {
        Ok(Self::apply(self, &command))
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let state = self.state();
        Ok(Box::new(move |output: &mut dyn Write| {
            let bytes = LargeValue::<MetaState>::encode(&state)
                .and_then(|encoded| encoded.verify_with(decode_own))
                .map_err(io::Error::other)?;
            output.write_all(&bytes)
        }))
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        Digest::of(&*self.state()).map(Some)
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        self.install(decode_own(&bytes).map_err(io::Error::other)?);
        Ok(())
    }
}
