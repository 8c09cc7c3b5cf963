//! Helpers that build cluster observations concisely.

use std::time::Duration;

use quicraft_checker::cluster::{
    ClusterChecker, EndView, EntryView, GroupView, Limits, LogId, LogView, NodeView, Observation,
    Violation, Vote,
};

/// The group that observations use by default.
pub(crate) const GROUP: u64 = 7;

/// Returns the log ID at `index` that `leader` proposed in `term`.
pub(crate) fn id(term: u64, leader: u64, index: u64) -> LogId {
    LogId {
        term,
        leader,
        index,
    }
}

/// Returns the entry for `id`, with a payload derived from the ID.
pub(crate) fn entry(id: LogId) -> EntryView {
    EntryView {
        id,
        payload: id.term * 1_000_000 + id.leader * 1_000 + id.index,
    }
}

/// Returns a log that consists of these entries.
pub(crate) fn log(ids: &[LogId]) -> Option<LogView> {
    let from = ids.first().map_or(0, |id| id.index);
    Some(LogView {
        from,
        entries: ids.iter().copied().map(entry).collect(),
    })
}

pub(crate) fn granted(term: u64, node: u64) -> Option<Vote> {
    Some(Vote {
        term,
        node,
        committed: true,
    })
}

/// Returns the view of a node that follows `leader` in `term` and has this log.
pub(crate) fn follower(term: u64, leader: u64, ids: &[LogId]) -> GroupView {
    GroupView {
        group: GROUP,
        term,
        vote: granted(term, leader),
        last_log: ids.last().copied(),
        log: log(ids),
        ..GroupView::default()
    }
}

/// Returns `node` and its view as the leader of `term` with this log.
pub(crate) fn leader(node: u64, term: u64, ids: &[LogId]) -> (u64, GroupView) {
    (
        node,
        GroupView {
            leads: true,
            ..follower(term, node, ids)
        },
    )
}

pub(crate) fn node(node: u64, groups: Vec<GroupView>) -> NodeView {
    NodeView {
        node,
        boot: u128::from(node),
        groups,
        ..NodeView::default()
    }
}

/// Returns an observation of nodes that host one group.
pub(crate) fn observation(views: impl IntoIterator<Item = (u64, GroupView)>) -> Observation {
    let nodes = views
        .into_iter()
        .map(|(id, view)| node(id, vec![view]))
        .collect();
    Observation {
        nodes,
        ..Observation::default()
    }
}

/// Returns a link end with this link ID. The peer's boot ID equals its node ID.
pub(crate) fn end(peer: u64, link: u128) -> EndView {
    EndView {
        peer,
        links: 1,
        link: Some(link),
        peer_boot: Some(u128::from(peer)),
        ..EndView::default()
    }
}

pub(crate) fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns the violations in the last observation, and asserts that earlier ones have none.
pub(crate) fn last_of(limits: Limits, observations: &[Observation]) -> Vec<Violation> {
    let mut checker = ClusterChecker::new(limits);
    let Some((last, before)) = observations.split_last() else {
        panic!("there are no observations")
    };
    for (number, observation) in before.iter().enumerate() {
        assert_eq!(checker.observe(observation), [], "observation {number}");
    }
    checker.observe(last)
}

/// Calls `last_of` with the default limits.
pub(crate) fn last(observations: &[Observation]) -> Vec<Violation> {
    last_of(Limits::default(), observations)
}
