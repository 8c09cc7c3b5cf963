//! Temporary impairments of a network path, such as loss and delay.

use std::time::Duration;

use quicraft_tests::switch::{Conditions, megabits};
use serde::{Deserialize, Serialize};

/// A temporary impairment of a network path. Several can apply at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Impairment {
    /// Drops this percentage of datagrams.
    Loss(u8),
    /// Adds this many milliseconds of delay.
    Delay(u16),
    /// Adds a random delay of up to this many milliseconds.
    Jitter(u16),
    /// Reorders this percentage of datagrams.
    Reordering(u8),
    /// Duplicates this percentage of datagrams.
    Duplication(u8),
    /// Corrupts one byte in this percentage of datagrams.
    Corruption(u8),
    /// Limits the bandwidth to this many Mbit/s, with the queue of a small router.
    Bandwidth(u8),
    /// Limits the queue to this many kilobytes. The bandwidth is 10 Mbit/s unless already limited.
    ShortQueue(u8),
    /// Sets the maximum datagram size in bytes.
    Mtu(u16),
    /// Drops every send that uses segmentation offload.
    LostBatches,
    /// Drops every datagram that has an ECN mark.
    LostMarks,
}

impl Impairment {
    /// Applies this impairment to `conditions`.
    pub fn change(self, conditions: &mut Conditions) {
        let percent = |percent: u8| f64::from(percent) / 100.0;
        match self {
            Self::Loss(lost) => conditions.loss = conditions.loss.max(percent(lost)),
            Self::Delay(more) => conditions.delay += Duration::from_millis(u64::from(more)),
            Self::Jitter(more) => {
                let more = Duration::from_millis(u64::from(more));
                conditions.jitter = conditions.jitter.max(more);
            }
            Self::Reordering(late) => {
                conditions.reordering = conditions.reordering.max(percent(late));
            }
            Self::Duplication(twice) => {
                conditions.duplication = conditions.duplication.max(percent(twice));
            }
            Self::Corruption(wrong) => {
                conditions.corruption = conditions.corruption.max(percent(wrong));
            }
            Self::Bandwidth(per_second) => {
                conditions.bandwidth = Some(megabits(u64::from(per_second)));
            }
            Self::ShortQueue(kilobytes) => {
                conditions.bandwidth = Some(conditions.bandwidth.unwrap_or(megabits(10)));
                conditions.queue_bytes = Some(u64::from(kilobytes) * 1_000);
            }
            Self::Mtu(bytes) => conditions.mtu = usize::from(bytes),
            Self::LostBatches => conditions.loses_batches = true,
            Self::LostMarks => conditions.loses_marked = true,
        }
    }
}
