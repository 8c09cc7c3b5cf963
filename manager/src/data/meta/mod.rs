//! The cluster state that the `meta` group replicates: the cluster ID, the nodes and the groups.
//! The application embeds this state in the group's state machine, alongside any data of its own.

mod command;
pub(crate) mod named;
mod node_record;
pub(crate) mod operations;
mod read_replicas;
mod release;
pub(crate) mod replication;
mod state;
mod stored;
#[cfg(test)]
mod tests;
pub(crate) mod zones;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

pub use command::{GroupRole, GroupSelection, MetaCommand, MetaRefusal, MetaReply, NewGroup};
pub use node_record::{ClusterNode, DATA_BYTES_MAX, InvalidNode, NodeRecord, NodeStanding};
pub(crate) use read_replicas::READ_REPLICAS_SINCE;
pub use release::{ReleaseCommand, ReleaseState};
pub(crate) use state::META_VOTERS_MAX;
pub(crate) use state::NUMBERS_END;
pub use state::{GroupRecord, MetaState, NodeEntry};

/// The applied state of the `meta` group on this node. The application's state machine updates this
/// state, and the manager watches it. May be cloned to obtain another handle to the same state.
///
/// The state machine must:
///
/// - Call [`Meta::apply`] for each [`MetaCommand`] in its log.
/// - Include [`Meta::state`] in its snapshots.
/// - Call [`Meta::install`] with the state from a received snapshot, and with the state from disk
///   at startup.
#[derive(Clone, Debug)]
pub struct Meta {
    state: watch::Sender<Arc<MetaState>>,
    /// See [`Meta::revision`].
    revision: Arc<AtomicU64>,
}

impl Default for Meta {
    fn default() -> Self {
        Self::new()
    }
}

impl Meta {
    /// Creates the state of a cluster that has not been bootstrapped.
    pub fn new() -> Self {
        Self::restored(MetaState::default())
    }

    /// Creates a handle from a state that the application loaded from disk.
    pub fn restored(state: MetaState) -> Self {
        let (state, _) = watch::channel(Arc::new(state));
        Self {
            state,
            revision: Arc::default(),
        }
    }

    /// Applies a command and returns the reply for its proposer. Commands must be applied in log
    /// order.
    #[must_use = "the reply must be returned to the command's proposer"]
    pub fn apply(&self, command: &MetaCommand) -> MetaReply {
        let mut reply = MetaReply::Done;
        self.state.send_if_modified(|state| {
            // Apply these commands in place, so that their cost does not grow with the number of shards.
            if state.changes_named_shard(command) {
                if let Err(refusal) = Arc::make_mut(state).apply(command) {
                    reply = MetaReply::Refused(refusal);
                }
                return reply == MetaReply::Done;
            }

            // Apply `GroupFounded` in place. Every group causes one such command, so copying the
            // state for each of them would make bootstrap quadratic. This is safe, because the
            // command is never refused for a group that the state lists.
            if completes_bootstrap(state, command) {
                self.revision.fetch_add(1, Ordering::Relaxed);
                return Arc::make_mut(state).apply(command).is_ok();
            }

            let mut next = MetaState::clone(state);
            if let Err(refusal) = next.apply(command) {
                // Discard the copy, which the refused command may have partly modified.
                reply = MetaReply::Refused(refusal);
                return false;
            }
            let modified = next != **state;
            if modified {
                self.revision.fetch_add(1, Ordering::Relaxed);
                *state = Arc::new(next);
            }
            modified
        });
        reply
    }

    /// Replaces the applied state with the state from a snapshot.
    pub fn install(&self, state: MetaState) {
        self.state.send_modify(|current| {
            self.revision.fetch_add(1, Ordering::Relaxed);
            *current = Arc::new(state);
        });
    }

    /// Returns a number that rises with every change to the state, other than the creation and the
    /// deletion of named shards. It does not change while the state is borrowed from a receiver.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// Returns the currently applied state.
    pub fn state(&self) -> Arc<MetaState> {
        Arc::clone(&self.state.borrow())
    }

    /// Returns a receiver that is notified of every change to the applied state.
    pub fn changes(&self) -> watch::Receiver<Arc<MetaState>> {
        self.state.subscribe()
    }
}

/// Returns whether `command` reports the bootstrap of a group that `state` lists as not bootstrapped.
fn completes_bootstrap(state: &MetaState, command: &MetaCommand) -> bool {
    let MetaCommand::GroupFounded { group, id } = command else {
        return false;
    };
    let Some(record) = state.groups.get(group) else {
        return false;
    };
    let is_cluster_bootstrapped = state.uid != 0;
    is_cluster_bootstrapped && record.id == *id && !record.founded
}
