//! Creates the slot of a named shard when it is first needed, and ends it when the shard is deleted.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quicraft_manager::GroupName;
use tokio::time::sleep;

use crate::shard::family::Family;
use crate::shard::host::Host;
use crate::shard::slot::{Local, Slot};

/// The pause after looking for deleted shards, which limits the cost while many are deleted.
const SCAN_PAUSE: Duration = Duration::from_millis(200);

impl Host {
    /// Returns the slot of the named shard `group` in `family`. It has already ended if the shard has
    /// been deleted or the node has stopped.
    pub(in crate::shard) fn named_slot(&self, family: &Family, group: &GroupName) -> Arc<Slot> {
        let slot = family.slot_or_new(group);
        // Check only now that the slot is listed, so that a concurrent scan cannot miss it.
        if let Some(reason) = self.stopped.get() {
            slot.set(Local::Ended(reason.clone()));
        } else {
            self.release_if_deleted(family, &slot);
        }
        slot
    }

    /// Ends and forgets `slot` if it belongs to a deleted named shard. A slot with data stays until that is deleted,
    /// because the deletion has to close the replica's files first.
    pub(in crate::shard) fn release_if_deleted(&self, family: &Family, slot: &Slot) {
        if slot.is_stored.load(Ordering::SeqCst) {
            return;
        }
        if let Err(error) = family.check_not_deleted(&self.meta.state(), &slot.name) {
            family.remove_slot(&slot.name);
            slot.set(Local::Ended(error));
        }
    }
}

/// Releases the slots of the deleted shards of which this node has no replica. The others are released
/// when their data has been deleted.
pub(crate) async fn release_deleted(host: Arc<Host>) {
    let mut changes = host.meta.changes();
    let mut deletions = 0;
    loop {
        match changes
            .wait_for(|cluster| cluster.named.deletions() != deletions)
            .await
        {
            Ok(cluster) => deletions = cluster.named.deletions(),
            Err(_) => return,
        }
        for family in host.families.iter() {
            let deleted = family.deleted_slots(&host.meta.state());
            for slot in deleted {
                host.release_if_deleted(family, &slot);
            }
        }
        sleep(SCAN_PAUSE).await;
    }
}
