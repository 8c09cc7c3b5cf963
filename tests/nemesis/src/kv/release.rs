//! The two releases of the application. Each has its own command type and can read what the other
//! stored. They run side by side during a rolling upgrade.

use openraft::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::RaftLeaderId;
use openraft::{BasicNode, Entry, EntryPayload, RaftTypeConfig};
use quicraft_tests::raft::SeededRuntime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::command::{Full, KvCommand, Order, PricedOrder};
use super::response::KvResponse;

openraft::declare_raft_types!(
    /// Raft types for the register groups in release 1.
    pub KvTypes:
        D = KvCommand<Order>,
        R = KvResponse,
        NodeId = u64,
        Node = openraft::BasicNode,
        AsyncRuntime = SeededRuntime,
);

openraft::declare_raft_types!(
    /// Raft types for the register groups in release 2.
    pub PricedTypes:
        D = KvCommand<PricedOrder>,
        R = KvResponse,
        NodeId = u64,
        Node = openraft::BasicNode,
        AsyncRuntime = SeededRuntime,
);

/// The number of an application release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Version {
    /// Release 1, which uses [`KvTypes`].
    #[default]
    One,
    /// Release 2, which uses [`PricedTypes`].
    Two,
}

/// A log ID, which has the same type in both releases.
pub type EntryId = LogIdOf<KvTypes>;
/// The payload of an entry whose command type is `D`.
pub(super) type PayloadOf<D> = EntryPayload<D, u64, BasicNode>;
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

/// Converts an entry stored by release `A` into the entry that release `B` reads from disk.
///
/// # Panics
///
/// If `B` cannot decode the entry.
pub fn reread<A: Release, B: Release>(entry: &EntryOf<A>) -> EntryOf<B> {
    let payload = match &entry.payload {
        EntryPayload::Blank => EntryPayload::Blank,
        EntryPayload::Membership(members) => EntryPayload::Membership(members.clone()),
        EntryPayload::Normal(command) => {
            let read = serde_json::to_vec(command).and_then(|bytes| serde_json::from_slice(&bytes));
            EntryPayload::Normal(read.unwrap_or_else(|error| panic!("{command}: {error}")))
        }
    };
    Entry {
        log_id: entry.log_id,
        payload,
    }
}
