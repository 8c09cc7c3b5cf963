//! Measures the progress of the snapshots that are being saved, sent, received or loaded.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::limits::PROGRESS_DELAY;

/// A stage in the copy of a state. The stages are ordered as they occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CopyStage {
    /// The state is being written to a snapshot.
    Saving,
    /// A snapshot is being read for another node or for a backup.
    Sending,
    /// A snapshot is being received.
    Receiving,
    /// The state is being rebuilt from a snapshot.
    Loading,
}

impl CopyStage {
    /// All stages, in order.
    pub const ALL: &[Self] = &[Self::Saving, Self::Sending, Self::Receiving, Self::Loading];

    /// Returns a short, stable name for use in metrics and messages.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Saving => "saving",
            Self::Sending => "sending",
            Self::Receiving => "receiving",
            Self::Loading => "loading",
        }
    }
}

/// The progress of one stage of a copy, from [`DiskWatch::copies`](crate::DiskWatch::copies).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopyProgress {
    /// The ID of the group.
    pub group: u64,
    /// The stage that is running.
    pub stage: CopyStage,
    /// The number of bytes that are done.
    pub bytes: u64,
    /// The total number of bytes. This is an estimate while a state is being saved.
    pub total: u64,
    /// The time since the stage began.
    pub elapsed: Duration,
}

impl CopyProgress {
    /// Describes a stage that has done `bytes` of `total` bytes in the time `elapsed`.
    pub const fn new(
        group: u64,
        stage: CopyStage,
        (bytes, total): (u64, u64),
        elapsed: Duration,
    ) -> Self {
        Self {
            group,
            stage,
            bytes,
            total,
            elapsed,
        }
    }

    /// Estimates how much longer the stage takes at its average rate. Returns `None` before the first
    /// byte, and after the expected last one.
    pub fn remaining(&self) -> Option<Duration> {
        let rest = self.total.checked_sub(self.bytes)?;
        if rest == 0 {
            return None;
        }
        // Before the first byte, this divides by zero, and the conversion below fails.
        let seconds = self.elapsed.as_secs_f64() * rest as f64 / self.bytes as f64;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

/// The stages that are running on one disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meters(Arc<Mutex<BTreeMap<u64, Arc<Stage>>>>);

#[derive(Debug)]
struct Stage {
    group: GroupId,
    stage: CopyStage,
    bytes: AtomicU64,
    total: u64,
    began: Instant,
}

impl Stage {
    fn progress(&self) -> CopyProgress {
        let bytes = self.bytes.load(Ordering::Relaxed);
        CopyProgress {
            group: self.group.get(),
            stage: self.stage,
            bytes,
            total: self.total.max(bytes),
            elapsed: self.began.elapsed(),
        }
    }
}

impl Meters {
    /// Records the start of a stage, which ends when the meter is dropped.
    pub(crate) fn begin(&self, group: GroupId, stage: CopyStage, total: u64) -> Meter {
        let stage = Arc::new(Stage {
            group,
            stage,
            bytes: AtomicU64::new(0),
            total,
            began: Instant::now(),
        });
        let mut running = lock(&self.0);
        let number = running.last_key_value().map_or(0, |(last, _)| last + 1);
        running.insert(number, Arc::clone(&stage));
        Meter {
            meters: self.clone(),
            number,
            stage,
        }
    }

    pub(crate) fn read(&self) -> Vec<CopyProgress> {
        lock(&self.0)
            .values()
            .map(|stage| stage.progress())
            .filter(|progress| progress.elapsed >= PROGRESS_DELAY)
            .collect()
    }
}

/// Counts the bytes of one stage.
#[derive(Debug)]
pub(crate) struct Meter {
    meters: Meters,
    number: u64,
    stage: Arc<Stage>,
}

impl Meter {
    pub(crate) fn add(&self, bytes: usize) {
        self.stage.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Wraps a reader or a writer, so that its bytes are counted.
    pub(crate) const fn wrap<T>(&self, inner: T) -> Metered<'_, T> {
        Metered { meter: self, inner }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        lock(&self.meters.0).remove(&self.number);
    }
}

/// A reader or writer whose bytes are added to a [`Meter`].
pub(crate) struct Metered<'a, T> {
    meter: &'a Meter,
    inner: T,
}

impl<T: Read> Read for Metered<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.meter.add(count);
        Ok(count)
    }
}

impl<T: Write> Write for Metered<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.meter.add(count);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_stage_is_listed_with_an_estimate_until_it_ends() {
        let meters = Meters::default();
        let meter = meters.begin(GroupId::new(7), CopyStage::Saving, 100);
        assert_eq!(meters.read(), []);
        sleep(Duration::from_secs(10)).await;
        let estimates = [0, 20, 200].map(|bytes| {
            meter.wrap(io::sink()).write_all(&vec![0; bytes]).unwrap();
            let progress = meters.read()[0];
            (
                progress.total,
                progress.remaining().map(|time| time.as_secs()),
            )
        });
        assert_eq!(estimates, [(100, None), (100, Some(40)), (220, None)]);
        drop(meter);
        assert_eq!(meters.read(), []);
    }
}
