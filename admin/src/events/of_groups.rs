//! Readable descriptions of group and cluster events.

use std::slice::from_ref;

use quicraft_manager::{Event, FormationStage};

use super::description::Weight::{Alarm, Detail, News, Warning};
use super::description::{Told, list};

pub(super) fn describe(event: &Event) -> Option<Told> {
    let told = match event {
        Event::GroupOpened { .. } => Told::new(Detail, "opened on this node"),
        Event::GroupClosed { .. } => Told::new(Detail, "closed on this node"),
        Event::GroupFailed { reason, .. } => {
            Told::new(Alarm, format!("failed on this node: {reason}"))
        }
        Event::LeaderChanged { from, to, .. } => {
            // Losing a leader is only a detail: either a new one is elected soon, or the page shows
            // the group as leaderless.
            let weight = if to.is_some() { News } else { Detail };
            Told::new(weight, leader(*from, *to))
        }
        Event::ElectionStarted { .. } => Told::new(Detail, "started an election"),
        Event::ElectionLost { .. } => Told::new(Detail, "failed to elect a leader and is retrying"),
        Event::MembershipChanged {
            voters, learners, ..
        } => {
            let learners = match learners.as_slice() {
                [] => String::new(),
                _ => format!("; learners: {}", list(learners)),
            };
            Told::new(News, format!("voters: {}{learners}", list(voters)))
        }
        Event::PeerDead { peer, groups, .. } => {
            return Some(Told::new(Warning, format!("node {peer} is not responding")).of(groups));
        }
        Event::PeerAlive { peer, groups } => {
            return Some(Told::new(News, format!("node {peer} is responding again")).of(groups));
        }
        Event::StandingChanged { node, to, .. } => Told::new(News, format!("node {node}: {to}")),
        Event::NodeAdded { node, took } => {
            let took = took.as_secs_f64();
            Told::new(News, format!("node {node} was added in {took:.1} s"))
        }
        Event::NodeRemoved { node, took } => {
            let took = took.as_secs_f64();
            Told::new(News, format!("node {node} was removed in {took:.1} s"))
        }
        Event::StepTaken { node, step, .. } => {
            let mut what = format!("membership change for node {node}:");
            // Spell a step such as `AddLearner` as "add learner".
            for letter in format!("{step:?}").chars() {
                if letter.is_ascii_uppercase() {
                    what.push(' ');
                }
                what.push(letter.to_ascii_lowercase());
            }
            Told::new(Detail, what)
        }
        Event::TimingUnsafe { warning } => {
            let peer = warning.peer;
            let millis = warning.round_trip.as_millis();
            let what = format!("node {peer} is {millis} ms away, too far for Raft's timeouts");
            Told::new(Warning, what)
        }
        Event::TimingSafe { peer, .. } => {
            let what = format!("node {peer} is close enough for Raft's timeouts again");
            Told::new(News, what)
        }
        Event::FormationProgress { stage, done, total } => {
            return formation(*stage, *done, *total);
        }
        Event::RemovedFromCluster => Told::new(Alarm, "the cluster has removed this node"),
        Event::HealthChanged { reasons } => match reasons.first() {
            Some(reason) => Told::new(Alarm, reason.to_string()),
            None => Told::new(News, "this node has recovered"),
        },
        // Events added in later versions are described by their name.
        other => Told::new(Detail, other.name().replace('_', " ")),
    };
    let groups = event.group().map(from_ref).unwrap_or_default();
    Some(told.of(groups))
}

fn leader(from: Option<u64>, to: Option<u64>) -> String {
    match (from, to) {
        (Some(from), Some(to)) => format!("node {to} took over as the leader from node {from}"),
        (None, Some(to)) => format!("node {to} became the leader"),
        (Some(from), None) => format!("node {from} is no longer the leader"),
        (None, None) => "no leader".to_owned(),
    }
}

/// Returns a description if cluster formation has succeeded or failed, and `None` while it is in
/// progress. The progress of individual nodes and groups is reported by other events.
fn formation(stage: FormationStage, done: usize, total: usize) -> Option<Told> {
    match stage {
        FormationStage::Formed => Some(Told::new(
            Detail,
            format!("all {total} nodes and groups are in their desired state"),
        )),
        FormationStage::Failed => Some(Told::new(
            Alarm,
            format!(
                "{} of {total} nodes and groups cannot reach their desired state",
                total - done
            ),
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quicraft_manager::GroupName;

    use super::*;

    #[test]
    fn the_same_event_has_the_same_text_in_every_group() {
        let changed = |group: &str| Event::LeaderChanged {
            group: GroupName::parse(group).unwrap(),
            from: Some(1),
            to: Some(2),
            term: "7".to_owned(),
        };
        let (one, two) = (describe(&changed("kv/1")), describe(&changed("kv/2")));
        let (one, two) = (one.unwrap(), two.unwrap());
        assert_eq!(one.what, "node 2 took over as the leader from node 1");
        assert_eq!((&one.what, one.weight), (&two.what, two.weight));
        assert_eq!(one.groups, [GroupName::parse("kv/1").unwrap()]);
    }

    #[test]
    fn formation_is_reported_only_when_it_succeeds_or_fails() {
        let formed = |stage| {
            let (done, total) = (3, 5);
            describe(&Event::FormationProgress { stage, done, total })
        };
        assert_eq!(formed(FormationStage::Forming), None);
        assert_eq!(formed(FormationStage::Formed).unwrap().weight, Detail);
        let failed = formed(FormationStage::Failed).unwrap();
        assert!(failed.what.starts_with("2 of 5"), "{failed:?}");
    }
}
