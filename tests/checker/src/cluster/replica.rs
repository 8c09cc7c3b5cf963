//! Tracks one group on one node. Checks that involve several nodes are in [`super::group`].

use std::collections::BTreeMap;

use super::observation::{EntryView, GroupView, LogId, NodeView, Vote};
use super::violation::{Mark, Violation};

/// The accumulated observations of one group on one node.
#[derive(Debug, Default)]
pub(super) struct Replica {
    boot: u128,
    /// The disk numbers of the node and of the group.
    disk: (u64, u64),
    /// The previous observation of this incarnation.
    before: GroupView,
    /// The last vote observed on the disk, in any incarnation.
    saved_vote: Option<Vote>,
    /// The log entries that have been observed and not purged.
    pub(super) log: BTreeMap<u64, EntryView>,
    /// The first known log index, or `None` if this incarnation has not reported its log.
    pub(super) known_from: Option<u64>,
    /// The index up to which this incarnation's log was seen to hold the committed entries.
    pub(super) held_to: Option<u64>,
    /// The term in which this incarnation was seen leading, and the index up to which leader
    /// completeness has been checked.
    pub(super) led: Option<(u64, Option<u64>)>,
}

impl Replica {
    /// Creates the record of a newly observed node.
    pub(super) fn new(node: &NodeView, view: &GroupView) -> Self {
        Self {
            boot: node.boot,
            disk: (node.disk, view.disk),
            ..Self::default()
        }
    }

    /// Returns whether the last observed incarnation has ended, and no incarnation was seen to store
    /// a vote. `boot` identifies the incarnation that runs the group now, if any does.
    pub(super) fn ended_without_vote(&self, boot: Option<u128>) -> bool {
        boot != Some(self.boot) && self.saved_vote.is_none_or(|vote| vote.term == 0)
    }

    /// Compares `view` with the previous observation and records it, except for the log.
    pub(super) fn observe(
        &mut self,
        node: &NodeView,
        view: &GroupView,
        found: &mut Vec<Violation>,
    ) {
        let at = (view.group, node.node);
        if self.disk != (node.disk, view.disk) {
            *self = Self::new(node, view);
        } else if self.boot != node.boot {
            let saved_vote = self.saved_vote;
            *self = Self {
                saved_vote,
                ..Self::new(node, view)
            };
        } else {
            self.check_monotonic(at, view, found);
        }
        if let (Some(was), now) = (self.saved_vote, view.saved_vote)
            && now.is_some_and(|now| now < was)
        {
            found.push(Violation::VoteWentBack {
                group: at.0,
                node: at.1,
                saved: true,
                was,
                now,
            });
        }
        self.saved_vote = view.saved_vote.or(self.saved_vote);
        self.before = GroupView {
            log: None,
            ..view.clone()
        };
    }

    /// Checks the values that must not decrease within an incarnation.
    fn check_monotonic(
        &self,
        (group, node): (u64, u64),
        view: &GroupView,
        found: &mut Vec<Violation>,
    ) {
        let was = &self.before;
        let is_same_raft = view.opening == was.opening;
        if is_same_raft && view.term < was.term {
            let (was, now) = (was.term, view.term);
            found.push(Violation::TermWentBack {
                group,
                node,
                was,
                now,
            });
        }
        if let Some(vote) = was.vote.filter(|_| is_same_raft)
            && view.vote.is_none_or(|now| now < vote)
        {
            let (was, now) = (vote, view.vote);
            found.push(Violation::VoteWentBack {
                group,
                node,
                saved: false,
                was,
                now,
            });
        }
        let marks = [
            (Mark::Committed, was.committed, view.committed),
            (Mark::Applied, was.applied, view.applied),
            (Mark::Snapshot, was.snapshot, view.snapshot),
            (Mark::Purged, was.purged, view.purged),
        ];
        for (mark, was, now) in marks {
            if let Some(was) = was
                && now.is_none_or(|now| now.index < was.index)
            {
                found.push(Violation::WentBack {
                    group,
                    node,
                    mark,
                    was,
                    now,
                });
            }
        }
    }

    /// Merges the log changes in `view` into the recorded log.
    pub(super) fn take_log(
        &mut self,
        node: u64,
        view: &GroupView,
        found: &mut Vec<Violation>,
    ) -> LogUpdate {
        let mut update = LogUpdate::default();
        if let Some(log) = &view.log {
            let known = |entry: &&EntryView| self.log.get(&entry.id.index) == Some(*entry);
            let (old, new) = log
                .entries
                .split_at(log.entries.iter().take_while(known).count());
            let from = old.last().map_or(log.from, |entry| entry.id.index + 1);
            self.log.split_off(&from);
            // The purged ID may come from a snapshot that replaced a different entry at that index.
            let mut previous = from.checked_sub(1).and_then(|before| {
                let kept = self.log.get(&before).map(|entry| entry.id);
                view.purged.filter(|purged| purged.index == before).or(kept)
            });
            for entry in new {
                let id = entry.id;
                if let Some(previous) = previous
                    && (id.index != previous.index + 1
                        || (id.term, id.leader) < (previous.term, previous.leader))
                {
                    let group = view.group;
                    found.push(Violation::LogUnordered {
                        group,
                        node,
                        previous,
                        id,
                    });
                }
                update.entries.push((*entry, previous));
                self.log.insert(id.index, *entry);
                previous = Some(id);
            }
            update.changed_from = Some(from);
            self.known_from = Some(
                self.known_from
                    .map_or(log.from, |known| known.min(log.from)),
            );
        }
        if let Some(purged) = view.purged {
            self.log = self.log.split_off(&(purged.index + 1));
        }
        update
    }
}

/// The log changes found in one observation.
#[derive(Debug, Default)]
pub(super) struct LogUpdate {
    /// The new entries, each with its predecessor's ID if that is known.
    pub(super) entries: Vec<(EntryView, Option<LogId>)>,
    /// The first index at which the log may have changed.
    pub(super) changed_from: Option<u64>,
}
