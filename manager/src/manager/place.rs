//! Reserves a group's name and ID while the group is starting.

use std::sync::Arc;

use super::{RaftManager, Slot};
use crate::forward::GroupClient;
use crate::group::GroupOperations;
use crate::{GroupName, StartGroupError};

/// A guard that reserves a group's name and ID while the group is starting. Dropping the guard
/// releases the reservation.
pub(super) struct Place<'a> {
    pub(super) manager: &'a RaftManager,
    pub(super) name: Option<GroupName>,
}

impl Place<'_> {
    pub(super) fn fill(
        mut self,
        group: Arc<dyn GroupOperations>,
        client: GroupClient,
    ) -> Result<(), StartGroupError> {
        let mut groups = self.manager.shared.groups();
        let stopping = groups.stopping;
        let Some(name) = self.name.take() else {
            return Ok(());
        };
        if stopping {
            groups.by_name.remove(&name);
            return Err(StartGroupError::ShuttingDown { group: name });
        }
        groups.by_name.insert(name, Slot::Running(group, client));
        Ok(())
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if let Some(name) = self.name.take() {
            self.manager.shared.groups().by_name.remove(&name);
        }
    }
}
