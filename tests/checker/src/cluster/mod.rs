//! Checks the invariants of a cluster.
//!
//! After every step, an adapter fills in an [`Observation`] and passes it to
//! [`ClusterChecker::observe`], which compares it with all earlier observations and returns any
//! violations.
//!
//! ```
//! use quicraft_checker::cluster::{
//!     ClusterChecker, GroupView, Limits, NodeView, Observation, Violation,
//! };
//!
//! let mut checker = ClusterChecker::new(Limits::default());
//! let holds = |node, digest| {
//!     let applied = Some(quicraft_checker::cluster::LogId { term: 1, leader: 1, index: 9 });
//!     let group = GroupView { group: 7, applied, digest: Some(digest), ..GroupView::default() };
//!     NodeView { node, groups: vec![group], ..NodeView::default() }
//! };
//! let nodes = vec![holds(1, 0xa), holds(2, 0xb)];
//! let found = checker.observe(&Observation { nodes, ..Observation::default() });
//! assert!(matches!(found.as_slice(), [Violation::StateDiffers { first: 1, second: 2, .. }]));
//! ```
//!
//! # Invariants
//!
//! Each invariant is followed by the [`Violation`] variants that report it.
//!
//! - A restarted node does not continue to lead in its previous term (`LedOn`).
//! - Log matching: a log ID determines the payload and the prefix, and a log is contiguous and
//!   ordered (`EntryDiffers`, `PastDiffers`, `LogUnordered`).
//! - Leader completeness: a leader has every entry committed under its vote or a smaller one
//!   (`LeaderLacks`).
//! - A committed or applied entry never changes, and a node that knows it is committed keeps it
//!   (`CommittedChanged`, `CommittedDropped`).
//! - Only committed entries are applied (`AppliedUncommitted`).
//! - Equal applied log IDs imply equal digests (`StateDiffers`).
//! - The term, vote and log positions never decrease within an incarnation, nor the saved vote on a
//!   disk (`TermWentBack`, `VoteWentBack`, `WentBack`).
//! - After a grace period, a pair has one link and both ends agree on it (`TwoLinks`,
//!   `LinksDiffer`).
//! - An end has links to one incarnation of a peer, and never to an earlier epoch
//!   (`TwoIncarnations`, `StaleEpoch`).
//! - No count exceeds its bound, or the stricter bound for a cluster at rest (`CountExceeded`).
//! - A group has a leader within a set time after healing (`NoLeader`).
//! - At the end, all nodes of a group have applied the same entries (`NotConverged`).
//!
//! # Allowed behaviour
//!
//! openraft or the link protocol allows the following, so the checker does not report it:
//!
//! - **Two simultaneous leaders in different terms.** A partitioned leader continues until it
//!   learns of a greater vote. It cannot commit, and its reads are refused once its lease expires.
//!   It therefore need not have entries that were committed under greater votes.
//! - **Two simultaneous leaders in one term.** openraft's default leader ID consists of the term
//!   *and* the node (`leader_id_adv`), so a vote for node 2 outranks a vote for node 1 in the same
//!   term. Only the greater leader can commit. A node may therefore vote twice in a term, for
//!   increasing node IDs.
//! - **Different entries with the same index and term**, from two such leaders, because log IDs
//!   include the leader. Uncommitted entries at the same index may also differ.
//! - **A log that shrinks** after its committed part. A new leader replaces the uncommitted suffix,
//!   and a power failure discards unsynced entries, but never acknowledged ones.
//! - **An in-memory vote that is lower after a restart.** A vote that was not saved was not sent to
//!   any peer either. A vote may also be granted on disk but only requested in memory: with
//!   `enable_leader_restore` off, that is how openraft steps down from a term that it led.
//! - **An applied mark that decreases across a restart**, if the state machine is not synced. The
//!   entries are applied again from the synced log.
//! - **A follower whose `applied` and `committed` lag behind the leader's**, for any length of
//!   time. Also allowed are a `cluster_committed` that is ahead of the log (use `local_committed`),
//!   and a committed entry that only a bare majority holds.
//! - **An earlier leader's entry that is committed late.** It is committed by a later leader's
//!   first entry, not by reaching a majority, and no node needs to have it before then.
//! - **A removed node that still considers itself a voter or the leader.** It need not be notified.
//! - **Two connections between a pair of nodes.** One may be draining, which [`EndView::links`]
//!   does not count, or only one end may have adopted the new one so far. Hence the grace period.
//! - **Two nodes with links to different incarnations of one peer.** No node sees the whole
//!   cluster, so a node admits a clone that it has not met before. A single node never has links to
//!   both.
//! - **A link whose peer is gone.** It lasts until the idle timeout, or longer if the node is paused.
//!
//! # Limitations
//!
//! The checker only knows what it observes, and avoids false positives when an observation is late.
//! It misses a committed entry that comes and goes between two observations.
//! [`history`](crate::history) checks that acknowledged writes survive.
//!
//! It assumes openraft's default leader IDs, and that `enable_leader_restore` is off.

mod checker;
mod group;
mod limits;
mod links;
mod observation;
mod replica;
mod violation;

pub use checker::ClusterChecker;
pub use limits::{CountBound, Limits};
pub use observation::{
    Count, EndView, EntryView, GroupView, LogId, LogView, NodeView, Observation, Vote,
};
pub use violation::{Mark, Settled, Violation};
