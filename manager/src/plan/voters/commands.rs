//! Turns the planned changes of a group without a replication factor into commands. Such a group
//! has no recorded move: its record changes immediately, and its Raft membership is then changed to
//! match.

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

    let mut assignments = BTreeMap::new();
    for (name, changes) in changes {
        if let Some(commands) = commands(state, name, &changes, is_paused) {
            assignments.insert(name.clone(), commands);
        }
    }
    assignments
}

fn commands(
    state: &MetaState,
    name: &GroupName,
    changes: &[&Planned],
    is_paused: bool,
) -> Option<Vec<MetaCommand>> {
    let settings = match state.spread_settings(name) {
        Some(settings) if !is_paused => settings,
        _ => return Some(promotions(name, changes)),
    };

    let mut roles = Vec::new();
    for change in changes {
        if let Some(node) = change.to {
            roles.push((node, SpreadRole::Voter));
        }
        if let Some(node) = change.from
            && !state.is_vacating(node)
        {
            roles.push((node, SpreadRole::Standby));
        }
        let is_release = change.from.is_none() && change.to.is_none();
        if is_release
            && let Some(&node) = settings
                .standby
                .iter()
                .rfind(|&&node| !state.is_vacating(node))
        {
            roles.push((node, SpreadRole::Released));
        }
    }
    if roles.is_empty() {
        return None;
    }

    // Each command names the voters that it expects, so an outdated plan has no effect.
    let mut voters = state.groups.get(name)?.voters.clone();
    let mut commands = Vec::new();
    for (node, role) in roles {
        commands.push(MetaCommand::Zones(ZoneCommand::Assign {
            group: name.clone(),
            voters: voters.clone(),
            node,
            role,
        }));
        match role {
            SpreadRole::Voter => voters.insert(node),
            SpreadRole::Standby | SpreadRole::Released => voters.remove(&node),
        };
    }
    Some(commands)
}

/// Returns the commands that only add the new voters, for a group that is not being spread.
fn promotions(name: &GroupName, changes: &[&Planned]) -> Vec<MetaCommand> {
    changes
        .iter()
        .filter_map(|change| change.to)
        .map(|node| MetaCommand::Place {
            node,
            groups: GroupSelection::Some([name.clone()].into()),
            role: Some(GroupRole::Voter),
        })
        .collect()
}
