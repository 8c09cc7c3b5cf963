//! The manager refuses a type config with custom membership types, which openraft 0.10.2 allows.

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
use quicraft_examples::memory::Log;
use quicraft_manager::{
    GroupName, GroupSpec, RaftManager, RaftManagerConfig, StartGroupError, raft_config,
};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;

use super::ids::{Named, ids, transports};

type Members = Membership<String, BasicNode>;
type Data = Cursor<Vec<u8>>;

/// A membership edit that changes nothing.
#[derive(Debug)]
pub(super) struct Keep;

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
    ) -> Result<Members, MembershipError<String, Infallible>> {
        Ok(members.clone())
    }
}

/// A state machine that fails the test if the manager starts a Raft on it.
struct Unused;

impl RaftSnapshotBuilder<Named> for Unused {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Named, Data>> {
        unreachable!()
    }
}

impl RaftStateMachine<Named> for Unused {
    type SnapshotData = Data;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Named>>, StoredMembershipOf<Named>)> {
        unreachable!()
    }

    async fn apply<S>(&mut self, _: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Named>>> + Unpin + Send,
    {
        unreachable!()
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Named>, _: Data) -> io::Result<()> {
        unreachable!()
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Named, Data>>> {
        unreachable!()
    }
}

#[tokio::test]
async fn group_with_a_custom_membership_edit_is_refused() {
    let transports = transports();
    let manager = RaftManager::new(transports[0].handle(), RaftManagerConfig::default()).unwrap();
    let (name, id) = (GroupName::parse("words").unwrap(), GroupId::new(1));
    let (config, log) = (Arc::new(raft_config::lan()), Log::<Named>::default());
    let spec = GroupSpec::new(name, id, config, log, Unused, MemorySnapshots::new());
    let error = manager.start_group_with_ids(spec, ids()).await.err();
    assert!(
        matches!(error, Some(StartGroupError::CustomMembership { .. })),
        "{error:?}"
    );
}
