//! Reports the start, progress and outcome of a snapshot transfer as events and metrics.

use std::sync::Arc;

use quicraft_identity::NodeId;
use tokio::io::AsyncRead;
use tokio::time::Instant;
use tokio_util::io::InspectReader;

use crate::raft_limits::SNAPSHOT_TOLD_INTERVAL;
use crate::{Event, GroupId, SnapshotDirection};

/// A callback that receives events.
pub(crate) type EventSink = Arc<dyn Fn(Event) + Send + Sync>;

/// Describes the snapshot transfer that is being reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransferInfo {
    pub(super) peer: NodeId,
    pub(super) group: GroupId,
    pub(super) direction: SnapshotDirection,
    /// The number of bytes that the receiver kept from an earlier attempt.
    pub(super) offset: u64,
    /// The size of the whole snapshot in bytes.
    pub(super) length: u64,
}

/// Reports the progress and outcome of one snapshot transfer. Dropping this value before the
/// transfer has succeeded reports a failure.
pub(super) struct SnapshotWatch {
    info: TransferInfo,
    raise: EventSink,
    started_at: Instant,
    /// Bytes transferred, including any kept from an earlier attempt.
    bytes: u64,
    last_report: Instant,
    /// The failure reason to report on drop, or `None` after success.
    failure: Option<String>,
}

impl SnapshotWatch {
    /// Reports the start of a transfer.
    pub(super) fn begin(info: TransferInfo, raise: EventSink) -> Self {
        let TransferInfo {
            peer,
            group,
            direction,
            offset,
            length,
        } = info;
        if offset > 0 {
            raise(Event::SnapshotResumed {
                peer,
                group,
                offset,
                length,
            });
        }
        raise(Event::SnapshotBegun {
            peer,
            group,
            direction,
            offset,
            length,
        });
        metrics::gauge!("quicraft_snapshots_under_way", "direction" => direction.name())
            .increment(1.0);

        let now = Instant::now();
        Self {
            info,
            raise,
            started_at: now,
            bytes: offset,
            last_report: now,
            failure: Some("the transfer was cancelled".to_owned()),
        }
    }

    /// Wraps `source` to count the bytes read from it. Bytes after the end of the snapshot are not
    /// counted.
    pub(super) fn count_reads<R: AsyncRead>(
        &mut self,
        source: R,
    ) -> InspectReader<R, impl FnMut(&[u8])> {
        InspectReader::new(source, |bytes| self.add_bytes(bytes.len() as u64))
    }

    /// Adds `bytes` to the count of transferred bytes. Raises a progress event if the reporting
    /// interval has passed since the previous event.
    pub(super) fn add_bytes(&mut self, bytes: u64) {
        let length = self.info.length;
        self.bytes = length.min(self.bytes + bytes);
        if self.last_report.elapsed() < SNAPSHOT_TOLD_INTERVAL {
            return;
        }

        self.last_report = Instant::now();
        (self.raise)(Event::SnapshotProgress {
            peer: self.info.peer,
            group: self.info.group,
            direction: self.info.direction,
            bytes: self.bytes,
            length,
        });
    }

    /// Reports the outcome of a transfer whose data has all arrived. If `installed` is `false`, the
    /// receiver rejected the snapshot because it has seen a higher vote, and the transfer is
    /// reported as failed.
    pub(super) fn finished(mut self, installed: bool) {
        if !installed {
            self.failed(&"the receiver has seen a higher vote and did not install it");
            return;
        }
        self.failure = None;

        let raise = Arc::clone(&self.raise);
        let elapsed = self.started_at.elapsed();
        let TransferInfo {
            peer,
            group,
            direction,
            length: bytes,
            ..
        } = self.info;
        metrics::histogram!("quicraft_snapshot_seconds", "direction" => direction.name())
            .record(elapsed.as_secs_f64());

        // Lower the gauge of running transfers before the event is raised.
        drop(self);
        raise(match direction {
            SnapshotDirection::Sent => Event::SnapshotSent { peer, group, bytes },
            SnapshotDirection::Received => Event::SnapshotReceived { peer, group, bytes },
        });
    }

    /// Reports that the transfer failed with `reason`.
    pub(super) fn failed(mut self, reason: &dyn std::fmt::Display) {
        self.failure = Some(reason.to_string());
    }
}

impl Drop for SnapshotWatch {
    fn drop(&mut self) {
        if let Some(reason) = self.failure.take() {
            (self.raise)(Event::SnapshotFailed {
                peer: self.info.peer,
                group: self.info.group,
                direction: self.info.direction,
                bytes: self.bytes,
                length: self.info.length,
                reason,
            });
        }
        let direction = self.info.direction.name();
        metrics::gauge!("quicraft_snapshots_under_way", "direction" => direction).decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::io::AsyncReadExt;
    use tokio::time::advance;

    use super::*;

    fn watch(seen: &Arc<Mutex<Vec<Event>>>, offset: u64, length: u64) -> SnapshotWatch {
        let seen = Arc::clone(seen);
        let info = TransferInfo {
            peer: NodeId::new(2).unwrap(),
            group: GroupId::new(1),
            direction: SnapshotDirection::Sent,
            offset,
            length,
        };
        let raise = Arc::new(move |event| seen.lock().unwrap().push(event));
        SnapshotWatch::begin(info, raise)
    }

    #[tokio::test(start_paused = true)]
    async fn progress_is_reported_once_per_interval() {
        let seen = Arc::default();
        let mut watch = watch(&seen, 100, 140);
        let bytes = [7; 72];
        let mut reader = watch.count_reads(&bytes[..]);
        let mut part = [0; 10];
        for _ in 0..7 {
            reader.read_exact(&mut part).await.unwrap();
            advance(SNAPSHOT_TOLD_INTERVAL / 2).await;
        }
        drop(reader);
        assert!(watch.started_at.elapsed() >= SNAPSHOT_TOLD_INTERVAL * 3);
        watch.finished(true);
        let seen = seen.lock().unwrap();
        let far: Vec<_> = seen
            .iter()
            .filter_map(|event| match event {
                Event::SnapshotProgress { bytes, length, .. } => Some((*bytes, *length)),
                _ => None,
            })
            .collect();
        // Progress never exceeds the snapshot's length, even if more bytes follow.
        assert_eq!(far, [(130, 140), (140, 140), (140, 140)]);
        let [
            Event::SnapshotResumed {
                offset: 100,
                length: 140,
                ..
            },
            Event::SnapshotBegun {
                offset: 100,
                length: 140,
                ..
            },
            _,
            _,
            _,
            Event::SnapshotSent { bytes: 140, .. },
        ] = &seen[..]
        else {
            panic!("{seen:?}");
        };
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_or_failed_transfer_reports_one_failure() {
        for dropped in [true, false] {
            let seen = Arc::default();
            let mut watch = watch(&seen, 0, 9);
            let mut part = [0; 4];
            let mut reader = watch.count_reads(&[1; 9][..]);
            reader.read_exact(&mut part).await.unwrap();
            drop(reader);
            if dropped {
                drop(watch);
            } else {
                watch.failed(&"a disk is full");
            }
            let seen = seen.lock().unwrap();
            let [
                Event::SnapshotBegun { .. },
                Event::SnapshotFailed {
                    bytes: 4,
                    length: 9,
                    reason,
                    ..
                },
            ] = &seen[..]
            else {
                panic!("{seen:?}");
            };
            assert_eq!(reason == "a disk is full", !dropped);
        }
    }
}
