//! Derives node events from the difference between two states of the `meta` group.

use super::event::Event;
use crate::{MetaState, NodeStanding};

/// Returns an event for each node whose membership state differs between the meta states `before`
/// and `now`, sorted by node ID.
///
/// If the local node `me` was removed, a final `RemovedFromCluster` event follows.
pub(crate) fn standing_changes(before: &MetaState, now: &MetaState, me: u64) -> Vec<Event> {
    let mut events = Vec::new();
    for (&node, entry) in &now.nodes {
        let from = before.standing(node);
        if from != Some(entry.standing) {
            events.push(Event::StandingChanged {
                node,
                from,
                to: entry.standing,
            });
        }
    }

    let removed = |state: &MetaState| state.standing(me) == Some(NodeStanding::Removed);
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
        let empty = meta.state();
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
        let founded = meta.state();
        let changed = |node, from, to| Event::StandingChanged { node, from, to };
        let (joining, member) = (NodeStanding::Joining, NodeStanding::Member);
        assert_eq!(
            standing_changes(&empty, &founded, 2),
            [changed(1, None, member), changed(2, None, joining)]
        );
        assert_eq!(standing_changes(&founded, &founded, 2), []);
        let mut gone = MetaState::clone(&founded);
        gone.nodes.get_mut(&2).unwrap().standing = NodeStanding::Removed;
        let removed = changed(2, Some(joining), NodeStanding::Removed);
        let events = standing_changes(&founded, &gone, 2);
        assert_eq!(events, [removed.clone(), Event::RemovedFromCluster]);
        assert_eq!(standing_changes(&founded, &gone, 1), [removed]);
    }
}
