//! Converts the state of one group on one node into plain data for the checker.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::VoteOf;
use quicraft_checker::cluster::{EntryView, GroupView, LogId, LogView, Vote};
use quicraft_manager::GroupStatus;
use quicraft_transport::openraft_010::NodeIds;

use crate::cluster::HostedIn;
use crate::disk::DiskView;
use crate::kv::{EntryId, KvTypes, Release};

/// Returns the checker's view of a register group.
pub(super) fn group<C: Release>(hosted: &HostedIn<C>) -> GroupView {
    let (applied, digest) = hosted.machine.registers().applied();
    let seen = hosted.machine.disk().view();
    let saved = seen.committed.as_ref().map(log_id);
    let metrics = hosted.group.raft().metrics().borrow_watched().clone();
    let mut view = GroupView {
        group: hosted.group.id().get(),
        disk: hosted.machine.disk().number(),
        opening: hosted.opening,
        applied: applied.as_ref().map(log_id),
        digest: Some(digest),
        ..GroupView::default()
    };
    disk(&mut view, seen);
    view.voters = metrics.membership_config.voter_ids().collect();
    view.term = metrics.current_term;
    view.vote = Some(vote(&metrics.vote));
    view.leads = metrics.state == ServerState::Leader && metrics.current_leader == Some(metrics.id);
    // The metrics lag behind the state machine while the Raft core waits for the disk.
    let reported = metrics.local_committed.as_ref().map(log_id);
    view.committed = reported.max(saved).max(view.snapshot);
    by_certificate(&mut view, &hosted.ids);
    view
}

/// Returns the checker's view of a group on the node `me`, when only its status is known.
pub(super) fn status(me: u64, status: &GroupStatus) -> GroupView {
    let term = status.term.parse();
    let term = term.unwrap_or_else(|error| panic!("term {:?}: {error}", status.term));
    GroupView {
        group: status.id.get(),
        // A replica that is deleted and opened again starts over at term 0. Only the storage could
        // tell that from a lost term, so every term counts as a disk of its own.
        disk: term,
        term,
        leads: status.leader == Some(me),
        voters: status.voters.iter().copied().collect(),
        ..GroupView::default()
    }
}

/// Replaces openraft's node IDs with those in the certificates, which the checker uses.
fn by_certificate(view: &mut GroupView, ids: &NodeIds<u64>) {
    let marks = [
        &mut view.committed,
        &mut view.applied,
        &mut view.snapshot,
        &mut view.purged,
    ];
    let entries = view.log.iter_mut().flat_map(|log| &mut log.entries);
    let entries = entries.map(|entry| &mut entry.id);
    for id in marks.into_iter().flatten().chain(entries) {
        id.leader = ids.number(&id.leader);
    }
    for vote in [&mut view.vote, &mut view.saved_vote].into_iter().flatten() {
        vote.node = ids.number(&vote.node);
    }
    let voters = view.voters.iter().map(|node| ids.number(node));
    view.voters = voters.collect();
}

/// Fills in `view` from the contents of the group's disk.
pub(super) fn disk(view: &mut GroupView, disk: DiskView) {
    view.vote = disk.vote.as_ref().map(vote);
    view.saved_vote = disk.synced_vote.as_ref().map(vote);
    view.term = view.vote.map_or(0, |vote| vote.term);
    view.purged = disk.purged.as_ref().map(log_id);
    view.snapshot = disk.snapshot.as_ref().map(log_id);
    let entry = |(id, payload)| EntryView {
        id: log_id(&id),
        payload,
    };
    view.log = disk.changed.map(|(from, entries)| LogView {
        from,
        entries: entries.into_iter().map(entry).collect(),
    });
}

pub(super) fn hash(what: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

pub(super) fn log_id(id: &EntryId) -> LogId {
    let leader = id.committed_leader_id();
    LogId {
        term: leader.term,
        leader: leader.node_id,
        index: id.index,
    }
}

fn vote(vote: &VoteOf<KvTypes>) -> Vote {
    Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}
