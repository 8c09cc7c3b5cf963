//! The manager refuses a type config with custom membership types, which openraft 0.10.2 allows.

#![expect(clippy::unwrap_used, reason = "a panic should fail the test")]

use std::convert::Infallible;
use std::fmt;
use std::io::{self, Cursor};
use std::sync::Arc;

use futures_util::Stream;
use openraft::errors::MembershipError;
use openraft::membership::RaftMembershipEdit;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{BasicNode, Membership};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::log_store::{LogStore, LogStoreOptions};
use quicraft_manager::{
    GroupName, GroupSpec, RaftManager, RaftManagerConfig, StartGroupError, raft_config,
};
use quicraft_transport::openraft_010::MemorySnapshots;
use quicraft_transport::{GroupId, Transport};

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
    let authority = Authority::new(ClusterName::new("custom.example").unwrap()).unwrap();
    let issued = authority.issue(NodeId::new(1).unwrap()).unwrap();
    let credentials = CredentialStore::new(issued.credentials(&authority).unwrap());
    let builder = Transport::builder(credentials).bind("127.0.0.1:0".parse().unwrap());
    let transport = builder.start().unwrap();
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::default()).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let store = LogStore::open(directory.path(), LogStoreOptions::default()).unwrap();
    let (id, config) = (GroupId::new(1), Arc::new(raft_config::lan()));
    let log = store.group::<Types>(id).unwrap();
    let name = GroupName::parse("custom").unwrap();
    let spec = GroupSpec::new(name, id, config, log, Unused, MemorySnapshots::new());
    let error = manager.start_group(spec).await.unwrap_err();
    assert!(
        matches!(error, StartGroupError::CustomMembership { .. }),
        "{error}"
    );
}
