//! Reports the size of a group's entries from the in-memory index.

use std::ops::Range;
use std::sync::Weak;

use super::shared::{Group, lock};
use crate::{DiskWatch, LogSizes};

/// The sizes of one group's log. It does not keep the log's index or cache in memory.
#[derive(Debug)]
pub(super) struct GroupLogSizes {
    pub(super) group: Weak<Group>,
    pub(super) disk: DiskWatch,
}

impl LogSizes for GroupLogSizes {
    fn bytes(&self, indexes: Range<u64>) -> u64 {
        let group = self.group.upgrade();
        group.map_or(0, |group| lock(&group.state).written.places.bytes(indexes))
    }

    fn disk(&self) -> &DiskWatch {
        &self.disk
    }
}
