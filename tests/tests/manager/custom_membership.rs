//! The manager refuses a type config with custom membership types, which openraft 0.10.2 allows.

use std::convert::Infallible;
use std::fmt;
use std::io::{self, Cursor};

use futures_util::Stream;
use openraft::errors::MembershipError;
use openraft::membership::RaftMembershipEdit;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{BasicNode, Membership};
use quicraft_manager::log_store::{LogStore, LogStoreOptions};

use super::*;

openraft::declare_raft_types!(Types: D = String, R = (), Node = BasicNode, MembershipEdit = Keep);

type Members = Membership<u64, BasicNode>;
type Data = Cursor<Vec<u8>>;

/// A membership edit that changes nothing.
#[derive(Debug)]
struct Keep;

impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keep")
    }
}

impl RaftMembershipEdit<Members> for Keep {
    type Error = Infallible;

    fn apply(
        self,
        members: &Members,
        _: bool,
    ) -> Result<Members, MembershipError<u64, Infallible>> {
        Ok(members.clone())
    }
}

/// A state machine that fails the test if the manager starts a Raft on it.
struct Unused;

impl RaftSnapshotBuilder<Types> for Unused {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Data>> {
        unreachable!()
    }
}

impl RaftStateMachine<Types> for Unused {
    type SnapshotData = Data;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        unreachable!()
    }

    async fn apply<S>(&mut self, _: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        unreachable!()
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, _: Data) -> io::Result<()> {
        unreachable!()
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Data>>> {
        unreachable!()
    }
}

#[tokio::test]
async fn group_with_a_custom_membership_edit_is_refused() {
    let cluster = ManagedCluster::started(ManagedSpec::new([1], 0));
    let directory = tempfile::tempdir().unwrap();
    let store = LogStore::open(directory.path(), LogStoreOptions::default()).unwrap();
    let (id, config) = (GroupId::new(1), Arc::new(raft_config::lan()));
    let log = store.group::<Types>(id).unwrap();
    let spec = GroupSpec::new(orders(0), id, config, log, Unused, MemorySnapshots::new());
    let started = cluster.manager(1).start_group(spec).await;
    assert_matches!(started, Err(StartGroupError::CustomMembership { .. }));
}
