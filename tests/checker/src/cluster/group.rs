//! Tracks one group across all nodes: its leaders, each entry's predecessor, the committed entries
//! and the state digests.

use std::collections::BTreeMap;
use std::time::Duration;

use super::observation::{EntryView, GroupView, LogId, NodeView, Vote};
use super::replica::Replica;
use super::violation::{Settled, Violation};

/// An entry as it was first observed in a log.
#[derive(Debug)]
struct Shown {
    payload: u64,
    previous: Option<LogId>,
    by: u64,
}

/// The accumulated observations of one group.
#[derive(Debug, Default)]
pub(super) struct Group {
    replicas: BTreeMap<u64, Replica>,
    /// The boot ID of each observed leader, keyed by term and node.
    leaders: BTreeMap<(u64, u64), u128>,
    /// The greatest vote that a quorum is known to have granted.
    granted: Vote,
    shown: BTreeMap<LogId, Shown>,
    settled: BTreeMap<u64, Settled>,
    /// The first digest observed at each applied index.
    states: BTreeMap<u64, (LogId, u64, u64)>,
    /// When the group last had a leader, or `None` if it never had one.
    pub(super) led_at: Option<Duration>,
}

impl Group {
    /// Checks the current views of this group on all nodes.
    pub(super) fn observe(
        &mut self,
        views: &[(&NodeView, &GroupView)],
        found: &mut Vec<Violation>,
    ) {
        self.forget_lost_bootstrap(views);
        for (node, view) in views {
            self.leads(node, view, found);
        }
        for (node, view) in views {
            let replica = self
                .replicas
                .entry(node.node)
                .or_insert_with(|| Replica::new(node, view));
            replica.observe(node, view, found);
            let update = replica.take_log(node.node, view, found);
            for (entry, previous) in &update.entries {
                self.matches(view.group, node.node, entry, *previous, found);
            }
            self.keeps(node.node, view, update.changed_from, found);
            self.settle(node.node, view, found);
            self.states_agree(node.node, view, found);
        }
        // Check completeness last, once every node's committed entries have been recorded.
        for (node, view) in views {
            self.is_complete(node.node, view, found);
        }
    }

    /// Forgets the group's initial entry if the incarnation that wrote it has ended, and neither
    /// its vote nor a leader had been observed until then.
    ///
    /// The initial entry is the only one that is written without a stored vote. If a crash loses
    /// it, the node bootstraps the group again with the same log ID, and the members or their
    /// addresses may have changed by then. No other node can have received the lost entry.
    ///
    /// Only earlier observations count, because `views` may already show the leader that was
    /// elected after the second bootstrap.
    fn forget_lost_bootstrap(&mut self, views: &[(&NodeView, &GroupView)]) {
        if self.granted.term > 0 {
            return;
        }
        let may_be_lost = |writer: u64| {
            let now = views.iter().find(|(node, _)| node.node == writer);
            let boot = now.map(|(node, _)| node.boot);
            let replica = self.replicas.get(&writer);
            replica.is_some_and(|replica| replica.ended_without_vote(boot))
        };
        self.shown
            .retain(|id, shown| id.term > 0 || !may_be_lost(shown.by));
    }

    /// Records the greatest granted vote, and checks that a leader does not survive a restart.
    fn leads(&mut self, node: &NodeView, view: &GroupView, found: &mut Vec<Violation>) {
        self.granted = view
            .vote
            .filter(|vote| vote.committed)
            .unwrap_or_default()
            .max(self.granted);
        if !view.leads {
            return;
        }
        self.granted = self.granted.max(leading(node.node, view));
        let boot = self.leaders.entry((view.term, node.node));
        if *boot.or_insert(node.boot) != node.boot {
            found.push(Violation::LedOn {
                group: view.group,
                node: node.node,
                term: view.term,
            });
        }
    }

    /// Checks log matching: a log ID determines the payload and the predecessor, and so by
    /// induction the entire prefix.
    fn matches(
        &mut self,
        group: u64,
        node: u64,
        entry: &EntryView,
        previous: Option<LogId>,
        found: &mut Vec<Violation>,
    ) {
        let EntryView { id, payload } = *entry;
        let shown = self.shown.entry(id).or_insert(Shown {
            payload,
            previous,
            by: node,
        });
        let first = shown.by;
        if shown.payload != payload {
            found.push(Violation::EntryDiffers {
                group,
                id,
                first,
                second: node,
            });
        }
        match (shown.previous, previous) {
            (Some(was), Some(now)) if was != now => {
                found.push(Violation::PastDiffers {
                    group,
                    id,
                    first,
                    was,
                    second: node,
                    now,
                });
            }
            (None, known) => shown.previous = known,
            _ => {}
        }
    }

    /// Records the entries that the node knows to be committed, and compares them with earlier
    /// records.
    fn settle(&mut self, node: u64, view: &GroupView, found: &mut Vec<Violation>) {
        let group = view.group;
        if let (Some(applied), Some(committed)) = (view.applied, view.committed)
            && applied.index > committed.index
        {
            found.push(Violation::AppliedUncommitted {
                group,
                node,
                applied,
                committed,
            });
        }
        let marks = [view.committed, view.applied, view.snapshot];
        let Some(known) = marks.into_iter().flatten().max_by_key(|id| id.index) else {
            return;
        };
        let proposed = Vote {
            term: known.term,
            node: known.leader,
            committed: true,
        };
        let under = view
            .vote
            .unwrap_or_default()
            .max(self.granted)
            .max(proposed);
        for id in marks.into_iter().flatten() {
            record_committed(
                &mut self.settled,
                group,
                Settled {
                    id,
                    payload: None,
                    by: node,
                    under,
                },
                found,
            );
        }
        let Some(replica) = self.replicas.get_mut(&node) else {
            return;
        };
        // The log may lag behind what the node knows. If it has that entry, it also has the right
        // prefix.
        if replica
            .log
            .get(&known.index)
            .is_some_and(|entry| entry.id == known)
        {
            let from = replica.held_to.map_or(0, |held| held + 1);
            if from <= known.index {
                for entry in replica
                    .log
                    .range(from..=known.index)
                    .map(|(_, entry)| entry)
                {
                    let (id, payload) = (entry.id, Some(entry.payload));
                    record_committed(
                        &mut self.settled,
                        group,
                        Settled {
                            id,
                            payload,
                            by: node,
                            under,
                        },
                        found,
                    );
                }
                replica.held_to = Some(known.index);
            }
        }
    }

    /// Checks that the changed part of the log still has the entries that the node knew to be
    /// committed.
    fn keeps(
        &self,
        node: u64,
        view: &GroupView,
        changed_from: Option<u64>,
        found: &mut Vec<Violation>,
    ) {
        let Some(replica) = self.replicas.get(&node) else {
            return;
        };
        let (Some(from), Some(held_to)) = (changed_from, replica.held_to) else {
            return;
        };
        let from = from.max(view.purged.map_or(0, |purged| purged.index + 1));
        if from > held_to {
            return;
        }
        for (index, was) in self.settled.range(from..=held_to) {
            let now = replica.log.get(index).map(|entry| entry.id);
            if now != Some(was.id) {
                let (group, was) = (view.group, *was);
                found.push(Violation::CommittedDropped {
                    group,
                    node,
                    was,
                    now,
                });
            }
        }
    }

    /// Checks that state machines at the same log ID have the same digest.
    fn states_agree(&mut self, node: u64, view: &GroupView, found: &mut Vec<Violation>) {
        let (Some(applied), Some(digest)) = (view.applied, view.digest) else {
            return;
        };
        let state = self
            .states
            .entry(applied.index)
            .or_insert((applied, digest, node));
        let &mut (id, was, first) = state;
        // A different ID at this index is a separate violation, which has already been reported.
        if id == applied && was != digest {
            let (group, second) = (view.group, node);
            found.push(Violation::StateDiffers {
                group,
                applied,
                first,
                second,
            });
        }
    }

    /// Checks leader completeness.
    fn is_complete(&mut self, node: u64, view: &GroupView, found: &mut Vec<Violation>) {
        let Some(replica) = self.replicas.get_mut(&node) else {
            return;
        };
        if !view.leads {
            return;
        }
        let checked = replica
            .led
            .filter(|(term, _)| *term == view.term)
            .and_then(|(_, to)| to);
        let from = checked.map_or(0, |to| to + 1);
        let gone = view
            .purged
            .max(view.snapshot)
            .map_or(0, |gone| gone.index + 1);
        for (index, settled) in self.settled.range(from.max(gone)..) {
            if settled.under > leading(node, view) {
                continue;
            }
            let holds = match (replica.log.get(index), view.last_log) {
                (Some(entry), _) => Some(entry.id),
                // The log reaches past this index, but the entry was not observed.
                (None, Some(last)) if last.index > *index => continue,
                (None, Some(last)) => Some(last),
                (None, None) if replica.known_from.is_none_or(|from| *index < from) => continue,
                (None, None) => replica.log.last_key_value().map(|(_, entry)| entry.id),
            };
            if holds != Some(settled.id) {
                let (group, term, settled) = (view.group, view.term, *settled);
                found.push(Violation::LeaderLacks {
                    group,
                    node,
                    term,
                    settled,
                    holds,
                });
                break;
            }
        }
        let last = self.settled.last_key_value().map(|(index, _)| *index);
        replica.led = Some((view.term, last));
    }
}

/// Returns the vote under which `node` leads.
fn leading(node: u64, view: &GroupView) -> Vote {
    Vote {
        term: view.term,
        node,
        committed: true,
    }
}

/// Records `now` as committed, or reports that a different entry was committed at its index.
fn record_committed(
    settled: &mut BTreeMap<u64, Settled>,
    group: u64,
    now: Settled,
    found: &mut Vec<Violation>,
) {
    let was = settled.entry(now.id.index).or_insert(now);
    if was.id != now.id {
        let (node, was, now) = (now.by, *was, now.id);
        let changed = Violation::CommittedChanged {
            group,
            node,
            was,
            now,
        };
        // The log and a mark in the same observation can both reveal this conflict. Report it once.
        if found.last() != Some(&changed) {
            found.push(changed);
        }
        return;
    }
    // A different payload is reported by the log matching check.
    was.payload = was.payload.or(now.payload);
}
