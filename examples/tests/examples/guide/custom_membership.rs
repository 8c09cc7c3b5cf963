//! The manager refuses a type config with custom membership types, which openraft 0.10.2 allows.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use openraft::errors::MembershipError;
use openraft::membership::RaftMembershipEdit;
use openraft::{BasicNode, Membership};
use quicraft_manager::{
    GroupName, GroupSpec, RaftManager, RaftManagerConfig, StartGroupError, raft_config,
};
use quicraft_small_examples::memory::Log;
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;

use super::ids::{Named, Sum, ids, transports};

type Members = Membership<String, BasicNode>;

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

#[tokio::test]
async fn group_with_a_custom_membership_edit_is_refused() {
    let transports = transports();
    let manager = RaftManager::new(transports[0].handle(), RaftManagerConfig::default()).unwrap();
    let (name, id) = (GroupName::parse("words").unwrap(), GroupId::new(1));
    let (config, log) = (Arc::new(raft_config::lan()), Log::<Named>::default());
    let spec = GroupSpec::new(
        name,
        id,
        config,
        log,
        Sum::default(),
        MemorySnapshots::new(),
    );
    let error = manager.start_group_with_ids(spec, ids()).await.err();
    assert!(
        matches!(error, Some(StartGroupError::CustomMembership { .. })),
        "{error:?}"
    );
}
