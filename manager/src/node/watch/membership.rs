//! Derives node events from the difference between two states of the `meta` group.

use std::collections::BTreeMap;

use super::event::Event;
use crate::{MetaState, NodeStanding};

/// The membership state of each node.
pub(crate) type Standings = BTreeMap<u64, NodeStanding>;

pub(crate) fn standings(state: &MetaState) -> Standings {
    let nodes = state.nodes.iter();
    nodes.map(|(&node, entry)| (node, entry.standing)).collect()
}

/// Returns an event for each node whose membership state differs between `before` and `now`, sorted by
/// node ID.
///
/// If the local node `me` was removed, a final `RemovedFromCluster` event follows.
pub(crate) fn standing_changes(before: &Standings, now: &Standings, me: u64) -> Vec<Event> {
    let mut events = Vec::new();
    for (&node, &to) in now {
        let from = before.get(&node).copied();
        if from != Some(to) {
            events.push(Event::StandingChanged { node, from, to });
        }
    }

    let removed = |standings: &Standings| standings.get(&me) == Some(&NodeStanding::Removed);
    if removed(now) && !removed(before) {
        events.push(Event::RemovedFromCluster);
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GroupName, Meta, MetaCommand, MetaReply, NewGroup, NodeRecord};

    #[test]
    fn each_change_emits_one_event_with_own_removal_last() {
        let meta = Meta::new();
        let empty = standings(&meta.state());
        let node = |id: u64| NodeRecord::new(id, [format!("10.0.0.{id}:4000")]);
        let name = GroupName::parse("meta").unwrap();
        let found = MetaCommand::Found {
            uid: 7,
            founder: node(1),
            joining: vec![node(2)],
            meta: NewGroup::new(name, [1]),
            groups: Vec::new(),
        };
        assert_eq!(meta.apply(&found), MetaReply::Done);
        let founded = standings(&meta.state());
        let changed = |node, from, to| Event::StandingChanged { node, from, to };
        let (joining, member) = (NodeStanding::Joining, NodeStanding::Member);
        assert_eq!(
            standing_changes(&empty, &founded, 2),
            [changed(1, None, member), changed(2, None, joining)]
        );
        assert_eq!(standing_changes(&founded, &founded, 2), []);
        let mut gone = founded.clone();
        gone.insert(2, NodeStanding::Removed);
        let removed = changed(2, Some(joining), NodeStanding::Removed);
        let events = standing_changes(&founded, &gone, 2);
        assert_eq!(events, [removed.clone(), Event::RemovedFromCluster]);
        assert_eq!(standing_changes(&founded, &gone, 1), [removed]);
    }
}
