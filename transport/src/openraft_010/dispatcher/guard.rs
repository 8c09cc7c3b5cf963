//! Lets an application block Raft messages that its node must not respond to yet.

use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::type_config::alias::{LogIdOf, VoteOf};

use crate::Refusal;
use crate::raft_limits::APPEND_COMMIT_WINDOW;

/// A filter that checks incoming Raft messages before they reach openraft.
///
/// Install it with [`RaftService::guarded`](super::RaftService::guarded). A refused message changes
/// neither the vote nor the log, and the peer treats this node as unreachable in this group.
///
/// The guard is called for every message, so it must be fast.
pub trait RaftGuard<C: RaftTypeConfig>: Send + Sync {
    /// Checks whether this node may accept a leader's heartbeats, entries, snapshots and leadership
    /// transfers.
    ///
    /// # Errors
    ///
    /// Returns the refusal to send to the leader.
    fn leader(&self, vote: &VoteOf<C>) -> Result<(), Refusal>;

    /// Checks the log IDs in a heartbeat, an append request or a snapshot from a leader that has
    /// passed [`leader`](Self::leader). They are all in that leader's log, and come in no particular
    /// order. The default accepts everything.
    ///
    /// openraft assumes that the leader has every entry that this node has committed. An application
    /// that forces a group to continue without its majority can verify that here.
    ///
    /// # Errors
    ///
    /// Returns the refusal to send to the leader.
    fn history(
        &self,
        _vote: &VoteOf<C>,
        _log_ids: &mut dyn Iterator<Item = LogIdOf<C>>,
    ) -> Result<(), Refusal> {
        Ok(())
    }

    /// Checks whether this node may store entries or a snapshot from a leader that has passed
    /// [`leader`](Self::leader). Heartbeats are not affected. The default accepts everything.
    ///
    /// # Errors
    ///
    /// Returns the refusal to send to the leader.
    fn storage(&self) -> Result<(), Refusal> {
        Ok(())
    }

    /// Checks whether this node may grant a vote or pre-vote to a candidate whose log ends at
    /// `last_log_id`.
    ///
    /// # Errors
    ///
    /// Returns the refusal to send to the candidate.
    fn candidate(&self, last_log_id: Option<&LogIdOf<C>>) -> Result<(), Refusal>;

    /// Returns whether the leader of `vote`, which is this node's current vote, still works. The
    /// result replaces openraft's leader lease for one vote or pre-vote request.
    ///
    /// - `Some(true)` rejects the candidate, unless the leader is transferring leadership to it.
    /// - `Some(false)` judges the candidate by its term and log alone. This makes lease reads unsafe.
    /// - `None`, the default, leaves the decision to openraft.
    fn is_leader_working(&self, vote: &VoteOf<C>) -> Option<bool> {
        let _ = vote;
        None
    }

    /// Returns how much later this follower may learn of a commit, so that the commit index can be
    /// sent with the next entries. Return zero while anything on this node waits for a commit. If the
    /// result is at least [`APPEND_TICK`](crate::raft_limits::APPEND_TICK), entries may be delayed too.
    ///
    /// This is called for each append while the node is under load. The result is rounded down to
    /// milliseconds, and limited to
    /// [`APPEND_COMMIT_DELAY_MAX`](crate::raft_limits::APPEND_COMMIT_DELAY_MAX). Defaults
    /// to 1 ms.
    fn commit_delay(&self) -> Duration {
        APPEND_COMMIT_WINDOW
    }
}
