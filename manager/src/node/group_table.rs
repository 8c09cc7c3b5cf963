//! The table of a node's groups. A group reserves its name and ID before it starts.
//!
//! A running group is either *active* or *resting*. A resting group is asleep and healthy, so the
//! tasks that poll groups skip it, and it costs no CPU time.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;

use crate::group::GroupOperations;
use crate::requests::forward::GroupClient;
use crate::{GroupName, StartGroupError};

/// A running group, and the client that reaches its leader.
#[derive(Clone)]
pub(crate) struct Hosted {
    pub(crate) group: Arc<dyn GroupOperations>,
    pub(crate) client: GroupClient,
}

/// The groups that are starting or running on this node.
#[derive(Default)]
pub(crate) struct GroupTable(Mutex<Groups>);

#[derive(Default)]
struct Groups {
    by_name: BTreeMap<GroupName, Slot>,
    names: HashMap<GroupId, GroupName>,
    /// The running groups that are not resting.
    active: BTreeMap<GroupName, Arc<dyn GroupOperations>>,
    counts: GroupCounts,
    /// The number of running groups that have been removed.
    removals: u64,
    stopping: bool,
}

/// The numbers of running groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupCounts {
    pub(crate) all: usize,
    pub(crate) resting: usize,
    /// The resting groups that this node leads.
    pub(crate) resting_led: usize,
}

struct Slot {
    id: GroupId,
    /// `None` while the group is starting.
    hosted: Option<Hosted>,
    /// This node's role in the group while the group is resting.
    resting: Option<RestingAs>,
    has_rested: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RestingAs {
    Leader,
    Follower,
}

impl Groups {
    /// Checks the facts that every change to the table must preserve.
    fn debug_assert_consistent(&self) {
        debug_assert_eq!(
            self.names.len(),
            self.by_name.len(),
            "every slot has its own ID"
        );
        debug_assert!(
            self.counts.resting_led <= self.counts.resting,
            "the resting leaders are among the resting groups"
        );
    }

    /// Releases the name and the ID of a group that is starting or running.
    fn release(&mut self, name: &GroupName) {
        self.wake(name);
        self.active.remove(name);
        if let Some(slot) = self.by_name.remove(name) {
            if slot.hosted.is_some() {
                self.counts.all -= 1;
                self.removals += 1;
            }
            self.names.remove(&slot.id);
        }
        self.debug_assert_consistent();
    }

    /// Makes a resting group active.
    fn wake(&mut self, name: &GroupName) {
        if let Some(slot) = self.by_name.get_mut(name)
            && let Some(Hosted { group, .. }) = &slot.hosted
            && let Some(role) = slot.resting
        {
            slot.resting = None;
            self.counts.resting -= 1;
            if role == RestingAs::Leader {
                self.counts.resting_led -= 1;
            }
            self.active.insert(name.clone(), Arc::clone(group));
        }
    }
}

impl GroupTable {
    /// Reserves a name and an ID until the returned value is dropped or filled.
    pub(crate) fn reserve(
        &self,
        name: &GroupName,
        id: GroupId,
    ) -> Result<Reservation<'_>, StartGroupError> {
        let mut groups = self.groups();
        let group = name.clone();
        if groups.stopping {
            return Err(StartGroupError::ShuttingDown { group });
        }
        if groups.by_name.contains_key(name) {
            return Err(StartGroupError::NameTaken { group });
        }
        if let Some(holder) = groups.names.get(&id).cloned() {
            return Err(StartGroupError::IdTaken { group, id, holder });
        }

        groups.names.insert(id, name.clone());
        let slot = Slot {
            id,
            hosted: None,
            resting: None,
            has_rested: false,
        };
        groups.by_name.insert(group, slot);
        groups.debug_assert_consistent();
        Ok(Reservation {
            table: self,
            name: Some(name.clone()),
        })
    }

    /// Removes a running `group`, which releases its name and ID. Returns `false` if it has already
    /// been removed, in which case its name may belong to another group.
    pub(crate) fn remove(&self, group: &Arc<dyn GroupOperations>) -> bool {
        let mut groups = self.groups();
        let is_listed = groups
            .by_name
            .get(group.name())
            .and_then(|slot| slot.hosted.as_ref())
            .is_some_and(|hosted| Arc::ptr_eq(&hosted.group, group));
        if is_listed {
            groups.release(group.name());
        }
        is_listed
    }

    /// Prevents further groups from starting.
    pub(crate) fn stop(&self) {
        self.groups().stopping = true;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.groups().stopping
    }

    /// Returns the group with this name, if it is running.
    pub(crate) fn get(&self, name: &GroupName) -> Option<Hosted> {
        self.groups().by_name.get(name)?.hosted.clone()
    }

    /// Returns the running groups, sorted by name.
    pub(crate) fn running(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.groups()
            .by_name
            .values()
            .filter_map(|slot| slot.hosted.as_ref())
            .map(|hosted| Arc::clone(&hosted.group))
            .collect()
    }

    /// Returns the running groups that are not resting, sorted by name.
    pub(crate) fn active(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.groups().active.values().cloned().collect()
    }

    /// Returns the active groups, and those among `ids` in which this node is a resting follower,
    /// sorted by name.
    pub(crate) fn active_and(
        &self,
        ids: impl Iterator<Item = GroupId>,
    ) -> Vec<Arc<dyn GroupOperations>> {
        let groups = self.groups();
        let mut chosen: BTreeMap<_, _> = groups.active.iter().collect();
        for id in ids {
            if let Some(name) = groups.names.get(&id)
                && let Some(slot) = groups.by_name.get(name)
                && let Some(Hosted { group, .. }) = &slot.hosted
                && slot.resting == Some(RestingAs::Follower)
            {
                chosen.insert(name, group);
            }
        }
        chosen.into_values().cloned().collect()
    }

    /// Returns the resting groups, sorted by name.
    pub(crate) fn resting(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.groups()
            .by_name
            .values()
            .filter(|slot| slot.resting.is_some())
            .filter_map(|slot| slot.hosted.as_ref())
            .map(|hosted| Arc::clone(&hosted.group))
            .collect()
    }

    pub(crate) fn is_running(&self, name: &GroupName) -> bool {
        self.groups()
            .by_name
            .get(name)
            .is_some_and(|slot| slot.hosted.is_some())
    }

    /// Returns a number that rises whenever a running group is removed.
    pub(crate) fn removals(&self) -> u64 {
        self.groups().removals
    }

    pub(crate) fn counts(&self) -> GroupCounts {
        self.groups().counts
    }

    /// Lets an active group rest until [`Self::wake`] is called. `leads` is whether this node is the
    /// group's leader.
    pub(crate) fn rest(&self, group: &Arc<dyn GroupOperations>, leads: bool) {
        let mut groups = self.groups();
        let name = group.name();
        // Another group may have taken the name since the caller sampled this one.
        let is_active = groups
            .active
            .get(name)
            .is_some_and(|active| Arc::ptr_eq(active, group));
        if !is_active {
            return;
        }
        let Some(slot) = groups.by_name.get_mut(name) else {
            return;
        };

        slot.resting = Some(if leads {
            RestingAs::Leader
        } else {
            RestingAs::Follower
        });
        slot.has_rested = true;
        groups.active.remove(name);
        groups.counts.resting += 1;
        if leads {
            groups.counts.resting_led += 1;
        }
        groups.debug_assert_consistent();
    }

    /// Makes a resting group active again.
    pub(crate) fn wake(&self, name: &GroupName) {
        self.groups().wake(name);
    }

    pub(crate) fn is_resting(&self, name: &GroupName) -> bool {
        self.groups()
            .by_name
            .get(name)
            .is_some_and(|slot| slot.resting.is_some())
    }

    /// Returns whether the group has rested at any time since it was started.
    pub(crate) fn has_rested(&self, name: &GroupName) -> bool {
        self.groups()
            .by_name
            .get(name)
            .is_some_and(|slot| slot.has_rested)
    }

    fn groups(&self) -> MutexGuard<'_, Groups> {
        lock(&self.0)
    }
}

/// The name and ID of a group that is starting. Dropping this value releases them.
pub(crate) struct Reservation<'a> {
    table: &'a GroupTable,
    name: Option<GroupName>,
}

impl Reservation<'_> {
    /// Records that the group is running, unless the manager has begun to shut down.
    pub(crate) fn fill(mut self, hosted: Hosted) -> Result<(), StartGroupError> {
        let group = &hosted.group;
        let mut groups = self.table.groups();
        if groups.stopping {
            drop(groups);
            return Err(StartGroupError::ShuttingDown {
                group: group.name().clone(),
            });
        }
        if let Some(name) = self.name.take()
            && let Some(slot) = groups.by_name.get_mut(&name)
        {
            let group = Arc::clone(group);
            slot.hosted = Some(hosted);
            groups.active.insert(name, group);
            groups.counts.all += 1;
        }
        Ok(())
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            self.table.groups().release(name);
        }
    }
}
