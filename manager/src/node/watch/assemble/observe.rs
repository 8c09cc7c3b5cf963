//! Adds the facts in the nodes' reports to the table of observations. The periodic probes provide
//! neither the actual members of a group nor the leader's view of them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Reports;
use crate::data::health::Vitals;
use crate::node::watch::{LinkStanding, Liveness, MemberView, NodeReport};
use crate::observation::peers::{Link, Table, Trouble};
use crate::{GroupName, MetaState};

/// Everything that the node with the status knows, apart from the reports.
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
            let links = report.iter().flat_map(|it| &it.links);
            let links = links.filter_map(|it| match it.standing {
                LinkStanding::Up => Some((it.peer, Some(it.since))),
                LinkStanding::Down(_) | LinkStanding::Parked(_) => Some((it.peer, None)),
                _ => None,
            });
            table.links.insert(node, links.collect());
        }
        for &node in meta.nodes.keys() {
            // A node that only this one cannot reach still counts for the others.
            let mut links = table.links.values().filter_map(|it| it.get(&node));
            let has_responded = reports.get(&node).is_some_and(Result::is_ok);
            let is_alive = has_responded || links.any(Option::is_some);
            table.rows.entry(node).or_default().link = if is_alive { Link::Up } else { Link::Down };
        }
    }

    /// Records the trouble of a group's `member`. `has_responded` is whether its node has sent a
    /// report, and `is_led` whether some replica in `replicas` is the leader.
    pub(super) fn add_replica(
        &mut self,
        (name, id): (&GroupName, u64),
        (replicas, is_led): (&Reports<'_>, bool),
        member: &MemberView,
        has_responded: bool,
    ) {
        let (status, vitals) = (replicas.get(&member.node), self.vitals.get(&member.node));
        let status = status.map(|it| &it.status);
        let has_data = status.is_some_and(|it| it.last_log_index.or(it.applied_index).is_some());
        let has_leader = is_led && member.liveness != Liveness::Dead;
        // A health report allows time for an election, which one instant of the metrics cannot.
        let is_serving =
            has_leader || replicas.is_empty() || vitals.is_some_and(|it| it.serves(name));
        let is_current = has_responded
            && member.liveness != Liveness::Dead
            && self.lag_max.is_none_or(|it| member.lag <= Some(it))
            && !vitals.is_some_and(|it| it.has_symptom("restored"));
        let trouble = if member.failure.is_some() || has_responded && !has_data {
            Trouble::Failed
        } else if !is_serving {
            Trouble::Stuck
        } else if !is_current {
            Trouble::Behind
        } else {
            return;
        };
        self.table.add_trouble(member.node, id, trouble);
    }
}
