//! Turns the planned changes of a group without a replication factor into commands. Such a group
//! has no recorded move: its record changes at once, and its membership follows.

use std::collections::BTreeMap;

use super::Planned;
use crate::GroupName;
use crate::data::meta::{GroupRole, GroupSelection, MetaCommand, MetaState};
use crate::data::zones::{SpreadRole, ZoneCommand};

/// Returns the commands that record the `planned` changes of each group without a factor.
pub(crate) fn assignments(
    state: &MetaState,
    planned: &[Planned],
) -> BTreeMap<GroupName, Vec<MetaCommand>> {
    let mut changes = BTreeMap::<_, Vec<_>>::new();
    for change in planned {
        if state.replication_factor(&change.group).is_none() {
            changes.entry(&change.group).or_default().push(change);
        }
    }
    let is_paused = !changes.is_empty() && super::paused(state).next().is_some();
    let groups = changes.into_iter().filter_map(|(name, changes)| {
        let commands = commands(state, name, &changes, is_paused)?;
        Some((name.clone(), commands))
    });
    groups.collect()
}

fn commands(
    state: &MetaState,
    name: &GroupName,
    changes: &[&Planned],
    is_paused: bool,
) -> Option<Vec<MetaCommand>> {
    let Some(settings) = state.spread_settings(name).filter(|_| !is_paused) else {
        let place = |node| MetaCommand::Place {
            node,
            groups: GroupSelection::Some([name.clone()].into()),
            role: Some(GroupRole::Voter),
        };
        return Some(changes.iter().filter_map(|it| it.to).map(place).collect());
    };
    let stays = |node: &u64| !state.is_vacating(*node);
    let roles = changes.iter().flat_map(|change| {
        let is_release = change.from.is_none() && change.to.is_none();
        let released = settings.standby.iter().copied().rfind(stays);
        [
            (change.to, SpreadRole::Voter),
            (change.from.filter(stays), SpreadRole::Standby),
            (released.filter(|_| is_release), SpreadRole::Released),
        ]
    });
    // Each command names the voters that it expects, so an outdated plan has no effect.
    let mut voters = state.groups.get(name)?.voters.clone();
    let commands = roles.filter_map(|(node, role)| {
        let assign = ZoneCommand::Assign {
            group: name.clone(),
            voters: voters.clone(),
            node: node?,
            role,
        };
        match role {
            SpreadRole::Voter => voters.insert(node?),
            SpreadRole::Standby | SpreadRole::Released => voters.remove(&node?),
        };
        Some(MetaCommand::Zones(assign))
    });
    Some(Vec::from_iter(commands)).filter(|it| !it.is_empty())
}
