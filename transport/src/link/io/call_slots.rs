//! Limits the outgoing calls in flight on a link's Call lane.
//!
//! One group may use at most three quarters of the slots, so that a group whose calls hang cannot
//! fill the lane. To avoid a lock, groups are hashed into buckets, and groups in the same bucket
//! share that limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::budget::BudgetShare;
use crate::GroupId;
use crate::limits::{CALLS_IN_FLIGHT_MAX, GROUP_CALLS_MAX};

/// The number of buckets for the groups' counts. They take 2 KiB per link.
const GROUP_BUCKETS: usize = 256;

/// The multiplier for Fibonacci hashing, which is 2^64 divided by the golden ratio.
const HASH_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

/// The numbers of calls in flight.
#[derive(Debug)]
pub(crate) struct CallSlots {
    total: AtomicUsize,
    of_groups: [AtomicUsize; GROUP_BUCKETS],
}

/// Counts one call as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct CallSlot {
    slots: Arc<CallSlots>,
    bucket: u8,
    /// The call's part of the lane's byte budget.
    pub(crate) share: Option<BudgetShare>,
}

/// The error returned when there is no slot for a call.
#[derive(Debug)]
pub(crate) struct LimitReached {
    pub(crate) limit: usize,
    pub(crate) unit: &'static str,
}

impl CallSlots {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            total: AtomicUsize::new(0),
            of_groups: [const { AtomicUsize::new(0) }; GROUP_BUCKETS],
        })
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns a slot for a call of `group`, or the limit that has been reached.
    pub(crate) fn acquire(self: &Arc<Self>, group: GroupId) -> Result<CallSlot, LimitReached> {
        // Any 144 consecutive IDs get different buckets.
        let hash = group.get().wrapping_mul(HASH_MULTIPLIER);
        let [bucket, ..] = hash.to_be_bytes();

        let total = self.total.fetch_add(1, Ordering::AcqRel);
        let of_group = self.of_groups[usize::from(bucket)].fetch_add(1, Ordering::AcqRel);
        // If a limit has been reached, dropping the slot undoes the increments.
        let slot = CallSlot {
            slots: Arc::clone(self),
            bucket,
            share: None,
        };

        if total >= CALLS_IN_FLIGHT_MAX {
            Err(LimitReached {
                limit: CALLS_IN_FLIGHT_MAX,
                unit: "calls",
            })
        } else if of_group >= GROUP_CALLS_MAX {
            Err(LimitReached {
                limit: GROUP_CALLS_MAX,
                unit: "calls of one group",
            })
        } else {
            Ok(slot)
        }
    }
}

impl Drop for CallSlot {
    fn drop(&mut self) {
        self.slots.of_groups[usize::from(self.bucket)].fetch_sub(1, Ordering::AcqRel);
        self.slots.total.fetch_sub(1, Ordering::AcqRel);
    }
}
