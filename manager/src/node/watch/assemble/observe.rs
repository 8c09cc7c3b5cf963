//! Adds the facts in the nodes' reports to the table of observations. The periodic probes provide
//! neither the actual members of a group nor the leader's view of them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Reports;
use crate::MetaState;
use crate::data::health::{SymptomKind, Vitals};
use crate::node::watch::{GroupView, LinkStanding, Liveness, MemberView, NodeReport};
use crate::observation::peers::{Link, Table, Trouble};

/// The observations of the node that builds the status, apart from the nodes' reports.
#[derive(Default)]
pub(crate) struct Observations {
    pub(crate) table: Table,
    pub(crate) vitals: BTreeMap<u64, Vitals>,
    /// The time by which a working follower may lag behind its leader, if there is a limit.
    pub(crate) lag_max: Option<Duration>,
}

impl Observations {
    /// Records which nodes are alive, and the links between them.
    pub(super) fn add_nodes(
        &mut self,
        reports: &BTreeMap<u64, Result<NodeReport, String>>,
        meta: &MetaState,
    ) {
        let table = &mut self.table;
        for (&node, report) in reports {
            let reported = match report {
                Ok(report) => report.links.as_slice(),
                Err(_) => &[],
            };
            let links = reported
                .iter()
                .filter_map(|link| match link.standing {
                    LinkStanding::Up => Some((link.peer, Some(link.since))),
                    LinkStanding::Down(_) | LinkStanding::Parked(_) => Some((link.peer, None)),
                    _ => None,
                })
                .collect();
            table.links.insert(node, links);
        }

        for &node in meta.nodes.keys() {
            let has_responded = reports.get(&node).is_some_and(Result::is_ok);
            // A node that this node cannot reach still counts as alive if any node has a link to
            // it.
            let is_linked = table
                .links
                .values()
                .any(|links| links.get(&node).is_some_and(Option::is_some));
            let is_alive = has_responded || is_linked;
            table.rows.entry(node).or_default().link = if is_alive { Link::Up } else { Link::Down };
        }
    }

    /// Records the trouble of a `member` of `group`. `has_responded` is whether the member's node has
    /// sent a report.
    pub(super) fn add_replica(
        &mut self,
        group: &GroupView,
        replicas: &Reports<'_>,
        member: &MemberView,
        has_responded: bool,
    ) {
        let vitals = self.vitals.get(&member.node);
        let has_data = replicas.get(&member.node).is_some_and(|replica| {
            replica.status.last_log_index.is_some() || replica.status.applied_index.is_some()
        });
        let has_leader = group.leader.is_some() && member.liveness != Liveness::Dead;
        // Without a leader, rely on the member's health report. It allows time for an election,
        // which a single sample of the metrics cannot do.
        let is_serving = has_leader
            || replicas.is_empty()
            || vitals.is_some_and(|vitals| vitals.serves(&group.name));
        let keeps_up = || {
            self.lag_max
                .is_none_or(|lag_max| member.lag <= Some(lag_max))
        };
        let is_restored = || vitals.is_some_and(|vitals| vitals.has_symptom(SymptomKind::Restored));
        let is_current =
            has_responded && member.liveness != Liveness::Dead && keeps_up() && !is_restored();

        let is_empty = has_responded && !has_data;
        let trouble = if member.failure.is_some() || is_empty {
            Trouble::Failed
        } else if !is_serving {
            Trouble::Stuck
        } else if !is_current {
            Trouble::Behind
        } else {
            return;
        };
        self.table.add_trouble(member.node, group.id, trouble);
    }
}
