//! Estimates the size of a group's next snapshot, and the disk space that a copy needs.

use std::time::Duration;

use tokio::time::Instant;

/// The shortest time between two measurements of a state whose copy is refused.
const MEASURE_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The time between two measurements is at least their duration times this value.
const MEASURE_FACTOR: u32 = 100;

/// The known sizes of one group's state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StateSize {
    /// The size of the files of a durable state, or of the latest snapshot of any other state.
    pub(crate) bytes: u64,
    pub(crate) is_durable: bool,
    /// Whether the state is kept in memory, and is copied there while it is saved.
    pub(crate) is_in_memory: bool,
    /// The latest known size of a durable state's snapshot.
    sample: Option<Sample>,
    /// The time before which the state is not measured again.
    measure_at: Option<Instant>,
    /// Whether the latest snapshot for a copy was refused, because the disk lacks the space.
    pub(crate) is_refused: bool,
    /// The size of an incoming snapshot that was refused, until the state changes. Otherwise 0.
    pub(crate) refused_incoming: u64,
}

/// The sizes of a snapshot and of the state's files at the same time.
#[derive(Clone, Copy, Debug)]
struct Sample {
    snapshot: u64,
    files: u64,
}

impl StateSize {
    /// Records the size of the files of a durable state, which has just changed.
    pub(crate) const fn set_files(&mut self, bytes: u64) {
        self.bytes = bytes;
        self.refused_incoming = 0;
    }

    /// Records the size of a snapshot that has been written from the state.
    pub(crate) fn set_written(&mut self, snapshot: u64) {
        if self.is_durable {
            self.sample = Some(Sample {
                snapshot,
                files: self.bytes,
            });
            return;
        }
        self.bytes = snapshot;
    }

    /// Records the size of a snapshot that has replaced the state.
    pub(crate) const fn set_loaded(&mut self, snapshot: u64) {
        self.bytes = snapshot;
        self.sample = None;
        self.refused_incoming = 0;
    }

    /// Records the result of a measurement that has just ended. `took` is its duration.
    pub(crate) fn set_measured(&mut self, snapshot: u64, took: Duration) {
        let interval = MEASURE_INTERVAL_MIN.max(took.saturating_mul(MEASURE_FACTOR));
        self.measure_at = Some(Instant::now() + interval);
        self.set_written(snapshot);
    }

    /// Returns whether the state may be read in full, only to measure it.
    pub(crate) fn may_measure(&self) -> bool {
        self.measure_at.is_none_or(|due| due <= Instant::now())
    }

    /// Returns the expected size of the next snapshot.
    pub(crate) fn of_snapshot(&self) -> u64 {
        let Some(sample) = self.sample else {
            return self.bytes;
        };
        // Assume that the snapshot has grown or shrunk by as much as the files.
        sample
            .snapshot
            .saturating_add(self.bytes)
            .saturating_sub(sample.files)
    }

    /// Returns the disk space that is needed to receive and load a snapshot of `length` bytes.
    pub(crate) const fn space_to_receive(&self, length: u64) -> u64 {
        if self.is_durable {
            let growth_of_files = length.saturating_sub(self.bytes);
            length.saturating_add(growth_of_files)
        } else {
            length
        }
    }

    /// Returns the disk space that the next copy needs, in either direction.
    pub(crate) fn space_to_copy(&self) -> u64 {
        self.of_snapshot()
            .max(self.space_to_receive(self.refused_incoming))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn durable(bytes: u64) -> StateSize {
        StateSize {
            bytes,
            is_durable: true,
            ..StateSize::default()
        }
    }

    #[test]
    fn only_a_durable_state_needs_space_to_load_a_snapshot() {
        let mut in_memory = StateSize::default();
        in_memory.set_written(30);
        assert_eq!(in_memory.space_to_receive(100), 100);
        assert_eq!(
            [10, 100].map(|length| durable(30).space_to_receive(length)),
            [10, 170]
        );
    }

    #[test]
    fn expected_snapshot_follows_the_files_from_its_latest_known_size() {
        let mut size = durable(100);
        assert_eq!(size.of_snapshot(), 100);
        size.set_written(20);
        for (files, expected) in [(100, 20), (130, 50), (90, 10), (10, 0)] {
            size.set_files(files);
            assert_eq!(size.of_snapshot(), expected);
        }
    }

    #[test]
    fn refused_incoming_snapshot_counts_until_the_state_changes() {
        let mut size = durable(30);
        size.refused_incoming = 100;
        assert_eq!(size.space_to_copy(), 170);
        size.set_files(40);
        assert_eq!(size.space_to_copy(), 40);
    }

    #[tokio::test(start_paused = true)]
    async fn measuring_takes_at_most_a_hundredth_of_the_time() {
        let mut size = durable(100);
        for (took, interval) in [(0, 60), (2, 200)] {
            assert!(size.may_measure());
            size.set_measured(100, Duration::from_secs(took));
            tokio::time::advance(Duration::from_secs(interval - 1)).await;
            assert!(!size.may_measure());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }
}
