//! Keeps a peer's copy of this node's role in every group up to date.
//!
//! A node numbers the changes of its roles. A probe names the last change that the prober knows,
//! and the response lists the later ones. While no role changes, a probe therefore costs the same
//! for any number of groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::limits::{CLOSED_GROUPS_MAX, PEER_ROLES_MAX, ROLES_PER_RESPONSE_MAX};

/// A node's role in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Role {
    /// The node does not run the group.
    Absent,
    /// The node runs the group and is not its leader. `vote` is a hash of the node's vote.
    Member { vote: u64 },
    /// The node is the leader. `vote` is a hash of the vote with which it was elected.
    Leader { vote: u64 },
    /// The node is the leader but cannot commit, and asks its followers to replace it.
    Resigned { vote: u64 },
}

/// A position in a node's sequence of role changes. This is the body of a probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Identifies the sequence of changes. A new edition begins when the node restarts or forgets
    /// closed groups.
    edition: u64,
    /// The number of the last change.
    change: u64,
}

/// The response to a probe.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Changes {
    /// The position after these changes.
    cursor: Cursor,
    /// Whether there are no later changes.
    complete: bool,
    /// The current role in each group that has changed, by group ID.
    roles: Vec<(u64, Role)>,
}

/// This node's roles.
#[derive(Clone, Debug, Hash)]
pub(super) struct OwnRoles {
    last: Cursor,
    /// The latest change of each group, as a group ID and a role, keyed by change number.
    changes: BTreeMap<u64, (u64, Role)>,
    /// The number of the latest change, keyed by group ID.
    latest: BTreeMap<u64, u64>,
    closed: usize,
}

impl OwnRoles {
    /// Creates an empty table. `edition` must be random, so that it differs after a restart.
    pub(super) const fn new(edition: u64) -> Self {
        Self {
            last: Cursor { edition, change: 0 },
            changes: BTreeMap::new(),
            latest: BTreeMap::new(),
            closed: 0,
        }
    }

    /// Records this node's role in `group`. This counts as a change even if the role is the same.
    pub(super) fn set(&mut self, group: u64, role: Role) {
        self.last.change += 1;
        let previous_change = self.latest.insert(group, self.last.change);
        if let Some(previous_change) = previous_change {
            let replaced = self.changes.remove(&previous_change);
            if let Some((_, Role::Absent)) = replaced {
                self.closed -= 1;
            }
        }
        self.changes.insert(self.last.change, (group, role));
        if role == Role::Absent {
            self.closed += 1;
        }

        debug_assert_eq!(
            self.changes.len(),
            self.latest.len(),
            "only the latest change of each group is kept"
        );
        debug_assert!(
            self.closed <= self.latest.len(),
            "every closed group is listed"
        );

        let running = self.latest.len() - self.closed;
        if self.closed > running + CLOSED_GROUPS_MAX {
            self.forget_closed();
        }
    }

    /// Forgets the closed groups. A new edition makes peers fetch all roles again, and forget the
    /// groups that are no longer listed.
    fn forget_closed(&mut self) {
        self.changes.retain(|_, (_, role)| *role != Role::Absent);
        self.latest
            .retain(|_, change| self.changes.contains_key(change));
        self.last.edition = self.last.edition.wrapping_add(1);
        self.closed = 0;
    }

    #[cfg(test)]
    pub(super) const fn cursor(&self) -> Cursor {
        self.last
    }

    /// Returns the changes after `known`, or as many as fit in one response.
    pub(super) fn since(&self, known: Cursor) -> Changes {
        let is_current = known.edition == self.last.edition;
        let after = if is_current { known.change } else { 0 };
        let mut later = self.changes.range(after.saturating_add(1)..);
        let roles = later
            .by_ref()
            .take(ROLES_PER_RESPONSE_MAX)
            .map(|(_, role)| *role)
            .collect();
        let first_omitted = later.next().map(|(change, _)| *change);
        let last_covered = match first_omitted {
            Some(omitted) => omitted - 1,
            None => self.last.change,
        };
        Changes {
            cursor: Cursor {
                change: last_covered,
                ..self.last
            },
            complete: first_omitted.is_none(),
            roles,
        }
    }
}

/// This node's copy of a peer's roles.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PeerRoles {
    cursor: Cursor,
    /// The peer's role in each group that it runs, with the edition that last listed the role.
    roles: BTreeMap<u64, (u64, Role)>,
    /// Whether some roles may be from an earlier edition.
    has_outdated: bool,
}

impl PeerRoles {
    pub(super) const fn cursor(&self) -> Cursor {
        self.cursor
    }

    pub(super) fn get(&self, group: u64) -> Role {
        self.roles
            .get(&group)
            .map_or(Role::Absent, |&(_, role)| role)
    }

    /// Returns the groups that the peer leads.
    pub(super) fn led(&self) -> impl Iterator<Item = u64> {
        self.roles
            .iter()
            .filter(|(_, (_, role))| matches!(role, Role::Leader { .. }))
            .map(|(&group, _)| group)
    }

    /// Applies the response to a probe, and returns the groups that it affects.
    ///
    /// Roles from an earlier edition are kept until all roles of the new edition have arrived, so
    /// that a leader does not seem to vanish while a long list arrives in parts.
    pub(super) fn apply(&mut self, changes: Changes) -> Vec<u64> {
        let edition = changes.cursor.edition;
        if edition != self.cursor.edition {
            self.has_outdated = true;
        }
        self.cursor = changes.cursor;

        let mut changed = Vec::with_capacity(changes.roles.len());
        for (group, role) in changes.roles {
            changed.push(group);
            self.roles.remove(&group);
            if role != Role::Absent && self.roles.len() < PEER_ROLES_MAX {
                self.roles.insert(group, (edition, role));
            }
        }

        if changes.complete && self.has_outdated {
            self.has_outdated = false;
            self.roles.retain(|&group, (listed_in, _)| {
                let is_current = *listed_in == edition;
                if !is_current {
                    changed.push(group);
                }
                is_current
            });
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quicraft_transport::internal::limits::CONTROL_BODY_BYTES_MAX;

    use super::*;
    use crate::requests::forward::encoded;

    const LEADER: Role = Role::Leader { vote: u64::MAX };

    fn with_groups(count: usize) -> OwnRoles {
        let mut own = OwnRoles::new(7);
        (0..count as u64).for_each(|group| own.set(u64::MAX - group, LEADER));
        own
    }

    #[test]
    fn response_is_empty_while_no_role_changes() {
        let (own, mut copy) = (with_groups(100), PeerRoles::default());
        assert_eq!(copy.apply(own.since(copy.cursor())).len(), 100);
        assert_eq!(own.since(copy.cursor()).roles, []);
    }

    #[test]
    fn full_response_fits_a_frame_and_the_rest_follows() {
        let full = with_groups(ROLES_PER_RESPONSE_MAX).since(Cursor::default());
        assert!(full.complete);
        assert!(encoded(&full).unwrap().len() <= CONTROL_BODY_BYTES_MAX);
        let own = with_groups(ROLES_PER_RESPONSE_MAX + 1);
        let first = own.since(Cursor::default());
        let rest = own.since(first.cursor);
        assert_eq!((first.complete, rest.complete), (false, true));
        assert_eq!(rest.roles.len(), 1);
    }

    #[test]
    fn closed_groups_are_forgotten_and_peers_still_learn_of_them() {
        let (mut own, mut copy) = (OwnRoles::new(7), PeerRoles::default());
        own.set(0, LEADER);
        copy.apply(own.since(copy.cursor()));
        (0..CLOSED_GROUPS_MAX as u64).for_each(|group| own.set(group, Role::Absent));
        assert_eq!(own.changes.len(), CLOSED_GROUPS_MAX);
        own.set(u64::MAX, Role::Absent);
        assert_eq!((own.changes.len(), own.latest.len()), (0, 0));
        assert_eq!(copy.apply(own.since(copy.cursor())), [0]);
        assert_eq!(copy.get(0), Role::Absent);
    }

    #[test]
    fn roles_beyond_the_limit_count_as_absent() {
        let known = (1..PEER_ROLES_MAX as u64).map(|group| (group, (0, LEADER)));
        let mut copy = PeerRoles {
            roles: known.collect(),
            ..PeerRoles::default()
        };
        let (cursor, complete) = (Cursor::default(), true);
        let roles = vec![(0, LEADER), (u64::MAX, LEADER)];
        copy.apply(Changes {
            cursor,
            complete,
            roles,
        });
        assert_eq!((copy.get(0), copy.get(u64::MAX)), (LEADER, Role::Absent));
    }

    /// Protocol rule M7: the bytes of a probe and of its response.
    #[test]
    fn encoding_is_stable() {
        let mut own = OwnRoles::new(7);
        own.set(1, Role::Absent);
        own.set(2, Role::Member { vote: 12 });
        own.set(3, Role::Leader { vote: 13 });
        own.set(4, Role::Resigned { vote: 14 });
        let changes = own.since(Cursor::default());
        assert_eq!(encoded(&changes.cursor).unwrap()[..], [7, 4]);
        let expected = [7, 4, 1, 4, 1, 0, 2, 1, 12, 3, 2, 13, 4, 3, 14];
        assert_eq!(encoded(&changes).unwrap()[..], expected);
    }

    proptest! {
        /// Each step sets a role, restarts the node, or delivers one response.
        #[test]
        fn copy_matches_and_every_difference_is_reported(
            steps in prop::collection::vec((0..8_u8, 0..4_u64, 0..3_u64), 0..60),
        ) {
            let (mut own, mut copy) = (OwnRoles::new(1), PeerRoles::default());
            let mut actual = [Role::Absent; 4];
            for (kind, group, vote) in steps {
                let role = match kind {
                    0 => Role::Absent,
                    1 | 2 => Role::Member { vote },
                    3 | 4 => Role::Leader { vote },
                    5 => {
                        (own, actual) = (OwnRoles::new(own.last.edition + 1), [Role::Absent; 4]);
                        continue;
                    }
                    _ => {
                        let before = copy.clone();
                        let changed = copy.apply(own.since(copy.cursor()));
                        for (group, role) in (0..).zip(actual) {
                            prop_assert_eq!(copy.get(group), role);
                            prop_assert!(before.get(group) == role || changed.contains(&group));
                        }
                        continue;
                    }
                };
                own.set(group, role);
                actual[usize::try_from(group).unwrap()] = role;
            }
        }
    }
}
