//! Applies the rejoin rule to the Raft of a node that returns to a group, restricting when it
//! follows, votes and starts elections.
//!
//! The rule also covers a node that was restored from an older copy of its data, which has lost
//! part of its log rather than all of it. The two cases have separate floors (the log entry that
//! the node must reach), because a floor that was stored in the copy says nothing about the entries
//! that the node acknowledged later.
//!
//! A node with an empty log and an incomplete record cannot tell whether it is new or has lost
//! data, so the rule applies to it too. If it is one of the group's initial voters, however, there
//! is no leader to ask until it has voted. A vote request for the group's first election therefore
//! lifts the rule. A missing response from a leader does not lift it, because the response may only
//! be late.

mod restore;
mod rule;

#[cfg(test)]
mod explored;

use std::io;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use openraft::RaftTypeConfig;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::storage::{RaftLogReader as _, RaftLogStorage};
use openraft::type_config::alias::{CommittedLeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use quicraft_transport::internal::{Codec as _, RaftCodec, RaftGuard, lock};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{Peer, Refusal, RefusalCode};

use crate::plan::restore::Permission;
pub(crate) use restore::{Restore, RestorePhase};
use rule::{Floor, Standing};

/// Whether this node left a group at an earlier time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Left {
    /// The node has never left the group.
    Never,
    /// It is not known whether the node was a member before. It may have left the group before
    /// departures were recorded, or it may have lost the group's data. In both cases, its log for
    /// the group is empty.
    Perhaps,
    /// The node left the group. The string holds the [encoded](Returned::encode_floor) log entry that the
    /// node must reach to rejoin, or is empty if that entry is not known yet.
    Noted(String),
}

type StandingOf<C> = Standing<CommittedLeaderIdOf<C>, LogIdOf<C>>;

/// The restrictions on voting, starting elections and following a leader that apply while this node
/// may lack entries that it once acknowledged in a group.
pub(crate) struct Restrictions<C: RaftTypeConfig> {
    /// The last entry that the replica had when it was opened. After a restore, the copy ends there.
    pub(crate) opened_with: Option<LogIdOf<C>>,
    /// The restriction for a node that left the group and rejoined it. `None` for any other node.
    pub(crate) rejoin: Option<Returned<C>>,
    /// The restriction for a node that was restored from an older copy of its data. It is set for
    /// every group of the cluster, because peers may detect a restore at any time, but has no
    /// effect until then.
    pub(crate) restore: Option<Returned<C>>,
}

impl<C: RaftTypeConfig> Restrictions<C> {
    /// Returns whether the node may start an election.
    pub(crate) fn campaigns(&self) -> bool {
        self.in_effect().all(Returned::campaigns)
    }

    /// Makes the node an ordinary member, because a repair has declared its log to be the group's.
    pub(super) fn lift(&self) {
        for returned in self.rejoin.iter().chain(&self.restore) {
            if returned.standing() != Standing::Whole {
                *lock(&returned.standing) = Standing::Whole;
            }
        }
    }

    /// Returns the restrictions that apply now. An operator's permission after a restore also
    /// suspends the rejoin restriction, because the permission covers all entries that the node has
    /// lost, including those that it deleted when it left the group.
    fn in_effect(&self) -> impl Iterator<Item = &Returned<C>> {
        let rejoin = match &self.rejoin {
            Some(rejoin) if !self.is_permitted() => Some(rejoin),
            _ => None,
        };
        rejoin.into_iter().chain(&self.restore)
    }

    /// Returns whether an operator has let the restored replica take part in an election.
    fn is_permitted(&self) -> bool {
        let standing = self.restore.as_ref().map(Returned::standing);
        matches!(standing, Some(Standing::Permitted(_)))
    }
}

/// Restricts a node that has rejoined a group, until it has caught up with the log.
pub(crate) struct Returned<C: RaftTypeConfig> {
    standing: Mutex<StandingOf<C>>,
    /// Whether the node may be an initial voter that has never taken part in the group.
    may_be_new: bool,
    /// The state of the restore, if this restriction is for a node restored from an older copy of its
    /// data. The restriction then applies only until the restore has ended.
    restore: Option<Restored>,
}

/// The restore that restricts one group.
struct Restored {
    node: Arc<Restore>,
    group: u64,
    /// The peers that were not connected when the replica got its [`Permission`].
    unasked: Mutex<Vec<Peer>>,
}

impl<C: RaftTypeConfig> Returned<C> {
    /// Returns the restrictions for a node that is rejoining a group. Returns `None` if the
    /// departure record `left` and the stored log show that the node is not rejoining. A group that
    /// was `taken_over` held its first election before the cluster existed.
    pub(super) async fn of<L: RaftLogStorage<C>>(
        left: Left,
        taken_over: bool,
        log: &mut L,
    ) -> Result<Option<Self>, io::Error> {
        if left == Left::Never {
            return Ok(None);
        }

        let last = log.get_log_state().await?.last_log_id;
        let (stored, may_be_new) = match left {
            Left::Noted(floor) => (floor, false),
            Left::Never | Left::Perhaps => {
                let vote = log.get_log_reader().await.read_vote().await?;
                if last.is_some() || vote.is_some() {
                    return Ok(None);
                }
                (String::new(), !taken_over)
            }
        };

        let floor = if stored.is_empty() {
            None
        } else {
            let point = decode_floor::<C>(&stored).ok_or_else(|| {
                io::Error::other(format!(
                    "the stored rejoin point of the group is corrupt: {stored}"
                ))
            })?;
            Some(floor_at(&point))
        };
        Ok(Some(Self {
            standing: Mutex::new(Standing::at_start(Some(floor), last.as_ref())),
            may_be_new,
            restore: None,
        }))
    }

    /// Creates the restriction for a node that is restored from an older copy of its data. It
    /// applies to the `group` only while `node` reports a restore.
    pub(crate) fn after_restore(node: Arc<Restore>, group: u64) -> Self {
        Self {
            standing: Mutex::new(Standing::Unknown),
            may_be_new: false,
            restore: Some(Restored {
                node,
                group,
                unasked: Mutex::default(),
            }),
        }
    }

    /// Grants a restored replica the `permission`, or withdraws an earlier one. The permission is
    /// suspended as soon as one of the `unasked` peers connects, because its log may be more recent.
    pub(crate) fn permit(&self, permission: Option<Permission<LogIdOf<C>>>, unasked: Vec<Peer>) {
        let mut standing = lock(&self.standing);
        if let Some(restore) = &self.restore
            && *standing != Standing::Whole
        {
            *lock(&restore.unasked) = unasked;
            *standing = permission.map_or(Standing::Unknown, Standing::Permitted);
        }
    }

    /// Returns whether the log has reached the floor, or a repair has lifted the restriction.
    pub(crate) fn has_caught_up(&self) -> bool {
        *lock(&self.standing) == Standing::Whole
    }

    /// Returns whether the floor, the log entry that the node must reach, has to be stored on disk.
    /// A restored node does not store the floor, and asks the leader again after a restart.
    pub(crate) const fn stores_floor(&self) -> bool {
        self.restore.is_none()
    }

    /// Returns whether the node still has to ask the leader which log entry it must reach.
    pub(crate) fn is_unknown(&self) -> bool {
        self.standing() == Standing::Unknown
    }

    /// Returns whether the node may start an election.
    pub(crate) fn campaigns(&self) -> bool {
        self.standing().campaigns()
    }

    /// Encodes `point`, the log entry that the node must reach, as a hex string for storage on
    /// disk.
    pub(crate) fn encode_floor(point: &ReadLogId<C>) -> Result<String, CodecError> {
        let mut bytes = BytesMut::new();
        RaftCodec::encode(point, &mut bytes)?;
        Ok(hex::encode(bytes))
    }

    /// Sets the log position that this node must catch up to before it may start elections. The
    /// group's leader provides `point`. Store it on disk before you call this.
    pub(crate) fn set_floor(&self, point: &ReadLogId<C>) {
        *lock(&self.standing) = Standing::Below(floor_at(point));
    }

    /// Records that the log is durable up to `last`, and returns whether the node is now an
    /// unrestricted member.
    pub(crate) fn record_durable(&self, last: Option<&LogIdOf<C>>) -> bool {
        let mut standing = lock(&self.standing);
        *standing = standing.clone().at(last);
        *standing == Standing::Whole
    }

    /// Lifts all restrictions if the node may be new, and a candidate whose log ends with `last`
    /// campaigns in the group's first election. Such a log has only the initial membership.
    fn meet_candidate(&self, last: Option<&LogIdOf<C>>) {
        let mut standing = lock(&self.standing);
        let is_first = last.is_some_and(|last| last.index() == 0);
        if self.may_be_new && is_first && *standing == Standing::Unknown {
            *standing = Standing::Whole;
        }
    }

    fn standing(&self) -> StandingOf<C> {
        let Some(restore) = &self.restore else {
            return lock(&self.standing).clone();
        };
        let phase = restore.node.phase_in(restore.group);
        if phase == RestorePhase::Normal {
            return Standing::Whole;
        }

        let standing = lock(&self.standing);
        let is_suspended = match *standing {
            Standing::Permitted(_) if phase != RestorePhase::Forced => true,
            Standing::Permitted(_) => lock(&restore.unasked).iter().any(Peer::is_linked),
            _ => false,
        };
        if is_suspended {
            Standing::Unknown
        } else {
            standing.clone()
        }
    }
}

fn floor_at<C: RaftTypeConfig>(point: &ReadLogId<C>) -> Floor<CommittedLeaderIdOf<C>, LogIdOf<C>> {
    Floor {
        leader: point.committed_leader_id().clone(),
        entry: point.log_id().clone(),
    }
}

/// Decodes the result of [`Returned::encode_floor`].
fn decode_floor<C: RaftTypeConfig>(text: &str) -> Option<ReadLogId<C>> {
    let bytes = hex::decode(text).ok()?;
    RaftCodec::decode(&bytes).ok()
}

/// Returns an `UnknownGroup` refusal with the message `text`.
///
/// A peer with an outdated membership then treats this node as having left the group. That is
/// accurate, because the member that the peer knew did leave.
fn refusal(text: &str) -> Refusal {
    Refusal::new(RefusalCode::UnknownGroup, text)
}

impl<C: RaftTypeConfig> RaftGuard<C> for Restrictions<C> {
    fn leader(&self, vote: &VoteOf<C>) -> Result<(), Refusal> {
        let leader = vote.leader_id().to_committed();
        let follows = self
            .in_effect()
            .all(|returned| returned.standing().follows(&leader));
        if !follows {
            return Err(refusal(
                "the node left the group or lost data, and that leader may be outdated",
            ));
        }
        Ok(())
    }

    fn candidate(&self, last_log_id: Option<&LogIdOf<C>>) -> Result<(), Refusal> {
        if let Some(rejoin) = &self.rejoin {
            rejoin.meet_candidate(last_log_id);
        }
        let votes = self
            .in_effect()
            .all(|returned| returned.standing().votes_for(last_log_id));
        if !votes {
            return Err(refusal(
                "the node left the group or lost data, and the candidate's log may be outdated",
            ));
        }
        Ok(())
    }
}
