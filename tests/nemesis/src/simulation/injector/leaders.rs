//! Operator requests that affect groups and their leaders. The observer checks their effects.

use std::time::Duration;

use quicraft_manager::GroupAction;
use tokio::time::Instant;

use super::Injector;
use crate::cluster::Node;
use crate::simulation::schedule::Step;

/// The timeout for a leadership change.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl Injector {
    /// Returns a node that considers itself the leader of `group`, if any.
    pub(super) fn leader(&self, group: u32) -> Option<u64> {
        let name = self.groups.get(group as usize)?;
        let leads = |node: &&Node| node.opened.get(name).is_some_and(|it| it.leads(node.id));
        self.cluster.nodes().find(leads).map(|node| node.id)
    }

    /// Sends a leadership or snapshot request to a manager, and ignores the result.
    pub(super) fn lead(&mut self, step: Step) {
        let deadline = Instant::now() + LEADER_CHANGE_TIMEOUT;
        let group_name = |group: u32| self.groups.get(group as usize).cloned();
        match step {
            Step::Transfer(group, to) => {
                let Some(group) = group_name(group) else {
                    return;
                };
                // Any member will do, because it forwards the request to the leader.
                self.call(1, move |manager| async move {
                    drop(manager.transfer(&group, to, deadline).await);
                });
            }
            Step::Drain(id) if self.cluster.running(id).is_some() => {
                self.call(id, move |manager| async move {
                    drop(manager.drain_node(id, id % 2 == 1, deadline).await);
                });
            }
            Step::Snapshot(group, id) | Step::Elect(group, id) => {
                let action = match step {
                    Step::Snapshot(..) => GroupAction::Snapshot,
                    _ => GroupAction::Elect,
                };
                let Some(group) = group_name(group) else {
                    return;
                };
                let Some(node) = self.cluster.running(id) else {
                    return;
                };
                node.run(move |manager| async move {
                    if let Ok(operations) = manager.operations(&group) {
                        drop(operations.act(action, deadline).await);
                    }
                });
            }
            _ => {}
        }
    }
}
