//! The two releases of the application. Each has its own command type and can read what the other
//! stored. They run side by side during a rolling upgrade.

use openraft::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::RaftLeaderId;
use openraft::{BasicNode, Entry, EntryPayload, RaftTypeConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::command::{Full, KvCommand, Order, PricedOrder};
use super::response::{KvResponse, hashed};

openraft::declare_raft_types!(
    /// Raft types for the register groups in release 1.
    pub KvTypes:
        D = KvCommand<Order>,
        R = KvResponse,
        NodeId = u64,
        Node = openraft::BasicNode,
);

openraft::declare_raft_types!(
    /// Raft types for the register groups in release 2.
    pub PricedTypes:
        D = KvCommand<PricedOrder>,
        R = KvResponse,
        NodeId = u64,
        Node = openraft::BasicNode,
);

/// The number of an application release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Version {
    /// Release 1, which uses [`KvTypes`].
    #[default]
    One,
    /// Release 2, which uses [`PricedTypes`].
    Two,
}

impl Version {
    /// Returns the release number that a node reports to its peers.
    pub const fn number(self) -> u64 {
        match self {
            Self::One => 1,
            Self::Two => 2,
        }
    }
}

/// Returns whether `error` tells an operator that release 1 can no longer be used.
pub fn demands_release_two(error: &str) -> bool {
    error.contains("has switched to release 2 and cannot go back")
}

/// A log ID, which has the same type in both releases.
pub type EntryId = LogIdOf<KvTypes>;
/// The payload of an entry whose command type is `D`.
pub(super) type PayloadOf<D> = EntryPayload<D, Members>;
type Members = <KvTypes as RaftTypeConfig>::Membership;
type Committed = <LeaderIdOf<KvTypes> as RaftLeaderId>::Committed;

/// The Raft types of one release.
pub trait Release:
    RaftTypeConfig<
        D: Command,
        R = KvResponse,
        NodeId = u64,
        Node = BasicNode,
        Term = u64,
        LeaderId = LeaderIdOf<KvTypes>,
        Vote = VoteOf<KvTypes>,
        Membership = Members,
        MembershipEdit = <KvTypes as RaftTypeConfig>::MembershipEdit,
        Payload = PayloadOf<<Self as RaftTypeConfig>::D>,
        Entry = Entry<Committed, PayloadOf<<Self as RaftTypeConfig>::D>>,
    >
{
}

impl Release for KvTypes {}
impl Release for PricedTypes {}

/// A command of either release.
pub trait Command: openraft::AppData + Clone + Serialize + DeserializeOwned {
    /// The full command type, which is specific to this release.
    type Full: Full;
    /// Returns the command in the form that all releases share.
    fn command(&self) -> &KvCommand<Self::Full>;
    /// Creates a command of this release.
    fn of(command: KvCommand<Self::Full>) -> Self;
}

impl<O: Full> Command for KvCommand<O> {
    type Full = O;

    fn command(&self) -> &KvCommand<O> {
        self
    }

    fn of(command: KvCommand<O>) -> Self {
        command
    }
}

/// Hashes an entry's payload. A command has the same hash in both application releases.
pub fn payload_hash<C: Release>(entry: &EntryOf<C>) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(command) => hashed(&command.command().meaning()),
        other => hashed(&format!("{other:?}")),
    }
}
