//! Orders the copies of a group, whether each is a replica, an export or a backup.
//!
//! Raft orders logs by the ID of their last entry. That is correct as long as every leader has all
//! committed entries. A repair or a forced restore breaks that rule: it *forks* the history, and
//! abandons whatever only the missing nodes had. Two rules keep the order correct across forks:
//!
//! - A fork continues in a [term](term_after_fork) that the abandoned history cannot have reached.
//!   Its entries therefore outrank the abandoned ones, and never reuse their IDs.
//! - Copies whose IDs cannot belong to one history are [diverged](Recency::Diverged). This covers
//!   some of the forks that version 0.1.5 or earlier made, and some undetected restores.
//!
//! A recovery needs neither rule. It changes the cluster ID, so older files are refused.

use std::cmp::Ordering;

use openraft::RaftTypeConfig;
use openraft::type_config::alias::LogIdOf;

use crate::data::backup::RaftHead;

/// The minimum number of terms that a fork skips, and also the number of terms per second of Unix
/// time (see `term_after_fork`). No group holds a million elections in a second, or without a
/// working voter noticing.
pub(crate) const FORK_TERMS: u64 = 1_000_000;

/// A log ID together with its index. Entries are ordered by their log IDs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry<L> {
    pub(crate) id: L,
    pub(crate) index: u64,
}

impl<L: Ord> Entry<L> {
    /// Returns whether no log can contain both entries, because IDs rise together with indexes.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        let order_by_id = self.id.cmp(&other.id);
        let order_by_index = self.index.cmp(&other.index);
        order_by_id != order_by_index
    }
}

/// Returns the entry that has the log ID `id`.
pub(crate) fn entry_of<C: RaftTypeConfig>(id: LogIdOf<C>) -> Entry<LogIdOf<C>> {
    Entry {
        index: id.index(),
        id,
    }
}

/// The end of one copy's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History<L> {
    pub(crate) last: Option<Entry<L>>,
    /// The last entry that the copy knows to be committed.
    pub(crate) committed: Option<Entry<L>>,
}

/// The relation of one copy to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recency {
    Older,
    Same,
    Newer,
    /// Neither copy can continue the other without losing committed entries.
    Diverged,
}

impl<L: Ord> History<L> {
    /// Returns how recent this copy is, compared with `other`.
    pub(crate) fn compare(&self, other: &Self) -> Recency {
        match self.last.cmp(&other.last) {
            Ordering::Equal => Recency::Same,
            Ordering::Greater if self.can_continue(other) => Recency::Newer,
            Ordering::Less if other.can_continue(self) => Recency::Older,
            Ordering::Greater | Ordering::Less => Recency::Diverged,
        }
    }

    /// Returns whether this copy may contain everything that `older` has committed.
    fn can_continue(&self, older: &Self) -> bool {
        let Some(committed) = &older.committed else {
            return true;
        };
        let contradicts = |entry: &Entry<L>| entry.contradicts(committed);
        let has_contradiction = self.last.as_ref().is_some_and(contradicts)
            || self.committed.as_ref().is_some_and(contradicts);
        !has_contradiction
    }
}

impl<C: RaftTypeConfig> RaftHead<C> {
    /// Returns the end of the log that this head describes.
    pub(crate) fn history(&self) -> History<LogIdOf<C>> {
        let committed = self.committed.as_ref().or(self.snapshot.as_ref());
        History {
            last: self.last.clone().map(entry_of::<C>),
            committed: committed.cloned().map(entry_of::<C>),
        }
    }
}

/// A copy that a group could continue from.
#[derive(Clone, Debug)]
pub(crate) enum Source<L> {
    /// A node's replica, or its export.
    Replica(History<L>),
    Backup(History<L>),
}

/// Returns, for each of `sources`, how many of the others are less recent.
///
/// A backup that has diverged from a replica is ranked like an empty copy. The replica holds the
/// history that clients have seen last, and must not be displaced by a history that was abandoned.
pub(crate) fn rank<L: Ord>(sources: &[Source<L>]) -> Vec<usize> {
    let is_abandoned = |backup: &History<L>| {
        sources.iter().any(|source| match source {
            Source::Replica(replica) => backup.compare(replica) == Recency::Diverged,
            Source::Backup(_) => false,
        })
    };
    let ends: Vec<_> = sources
        .iter()
        .map(|source| match source {
            Source::Backup(backup) if is_abandoned(backup) => None,
            Source::Replica(history) | Source::Backup(history) => history.last.as_ref(),
        })
        .collect();

    let mut ranks = Vec::with_capacity(ends.len());
    for end in &ends {
        let older = ends.iter().filter(|&other| other < end).count();
        ranks.push(older);
    }
    ranks
}

/// Returns the term in which a group continues after a fork from a copy that has reached `term`.
///
/// The margin puts the fork above every history that has grown from this copy by elections alone.
/// The copy may also have missed an earlier fork. No stored value can show that, because all of a
/// node's data may be old. The term is therefore also derived from the clock, so that a later fork
/// gets a higher term.
pub(crate) fn term_after_fork(term: u64, unix_seconds: u64) -> u64 {
    let by_clock = unix_seconds.checked_mul(FORK_TERMS).unwrap_or(0);
    term.saturating_add(FORK_TERMS).max(by_clock)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::MetaTypes;
    use crate::data::backup::decode;

    /// A term and an index.
    pub(crate) type Id = (u64, u64);

    fn entry(id: Id) -> Option<Entry<Id>> {
        Some(Entry { id, index: id.1 })
    }

    /// Returns a copy that has committed its whole log.
    pub(crate) fn committed(last: Id) -> History<Id> {
        History {
            last: entry(last),
            committed: entry(last),
        }
    }

    #[test]
    fn higher_term_replaces_only_uncommitted_entries() {
        let longer = History {
            last: entry((2, 69)),
            committed: entry((2, 18)),
        };
        assert_eq!(committed((3, 19)).compare(&longer), Recency::Newer);
        assert_eq!(longer.compare(&committed((3, 19))), Recency::Older);
        for last in [(2, 19), (2, 69)] {
            let order = committed((3, 19)).compare(&committed(last));
            assert_eq!(order, Recency::Diverged);
        }
    }

    #[test]
    fn diverged_backup_ranks_below_every_replica() {
        let replica = |last| Source::Replica(committed(last));
        let backup = |last| Source::Backup(committed(last));
        let abandoned = [replica((4, 69)), replica((4, 10)), backup((12, 19))];
        assert_eq!(rank(&abandoned), [2, 1, 0]);
        let recent = [replica((4, 18)), replica((4, 18)), backup((12, 19))];
        assert_eq!(rank(&recent), [0, 0, 2]);
    }

    /// A repair by 0.1.5 raised the term only by one, so the abandoned history may have a higher term.
    #[test]
    fn backup_that_a_fork_of_0_1_5_abandoned_ranks_below_the_replica() {
        // The heads in the layout of 0.1.5. The backup's snapshot ends at index 19 in term 12, and the
        // replica's at index 69 in term 4.
        const BACKUP: &[u8] = b"\x00\x84\xa4term\x0c\
            \xa8snapshot\x82\xa9leader_id\x82\xa4term\x0c\xa7node_id\x01\xa5index\x13\
            \xaamembership\x82\xa6log_id\xc0\xaamembership\x82\xa7configs\x90\xa5nodes\x80\
            \xa4last\x82\xa9leader_id\x82\xa4term\x0c\xa7node_id\x01\xa5index\x13";
        const REPLICA: &[u8] = b"\x00\x84\xa4term\x04\
            \xa8snapshot\x82\xa9leader_id\x82\xa4term\x04\xa7node_id\x03\xa5index\x45\
            \xaamembership\x82\xa6log_id\xc0\xaamembership\x82\xa7configs\x90\xa5nodes\x80\
            \xa4last\x82\xa9leader_id\x82\xa4term\x04\xa7node_id\x03\xa5index\x45";

        let history = |bytes| decode::<RaftHead<MetaTypes>>(bytes).unwrap().history();
        let sources = [
            Source::Replica(history(REPLICA)),
            Source::Backup(history(BACKUP)),
        ];
        assert_eq!(rank(&sources), [1, 0]);
    }

    #[test]
    fn fork_outranks_the_histories_that_its_source_has_missed() {
        let now = 1_800_000_000;
        let first = term_after_fork(3, now);
        assert!(term_after_fork(3, now + 1) > first + 1_000);
        // A clock that is far behind does not matter if the source has seen the first fork.
        assert!(term_after_fork(first, 0) > first + 1_000);
        assert_eq!(term_after_fork(3, u64::MAX), 3 + FORK_TERMS);
    }

    proptest! {
        #[test]
        fn copies_of_one_log_are_ordered_by_their_length(
            elections in prop::collection::vec(0..3_u64, 1..20),
            lengths in any::<[(prop::sample::Index, prop::sample::Index); 2]>(),
        ) {
            let terms = elections.iter().scan(1, |term, skipped| {
                *term += skipped;
                Some(*term)
            });
            let log: Vec<Id> = terms.zip(0..).collect();
            let [one, other] = lengths.map(|(last, committed)| {
                let last = last.index(log.len());
                History {
                    last: entry(log[last]),
                    committed: entry(log[committed.index(last + 1)]),
                }
            });
            let index = |copy: &History<Id>| copy.last.as_ref().unwrap().index;
            let expected = match index(&one).cmp(&index(&other)) {
                Ordering::Less => Recency::Older,
                Ordering::Equal => Recency::Same,
                Ordering::Greater => Recency::Newer,
            };
            prop_assert_eq!(one.compare(&other), expected);
        }
    }
}
