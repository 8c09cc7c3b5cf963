//! Decides when to report progress to the sender while a large append request arrives in pieces.
//!
//! quinn does not expose per-stream delivery progress to a sender, so the receiver reports it. A
//! request that arrives quickly is never reported, because its response is enough. Only a `Part`
//! frame is reported immediately, because the report releases the byte budget that the sender needs
//! for the next part.

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::limits::REPORT_INTERVAL;

/// The receive progress of one append stream.
#[derive(Clone, Copy, Debug, Default)]
struct Arrived {
    /// The total number of bytes read from the stream, as of the most recently received chunk.
    taken: u64,
    /// The time at which the current request started arriving, or `None` between requests.
    since: Option<Instant>,
    /// The value of `taken` when the latest `Part` frame was complete.
    part_end: u64,
}

/// The recording half of a progress tracker. The code that reads an append stream uses it to record
/// each chunk that arrives.
#[derive(Debug)]
pub(crate) struct ReceiveProgress(watch::Sender<Arrived>);

/// The reporting half of a progress tracker. The code that writes responses uses it to find out
/// when to send a progress report.
#[derive(Debug)]
pub(crate) struct Reports {
    arrived: watch::Receiver<Arrived>,
    reported: u64,
    /// The time of the next check, or `None` while no request is partly received.
    next: Option<Instant>,
    /// Whether the current request is arriving slowly enough to need progress reports. If so, a
    /// report is also sent when the request is complete.
    slow: bool,
}

/// Creates both halves of the progress tracker for one stream.
pub(crate) fn arrival() -> (ReceiveProgress, Reports) {
    let (sender, receiver) = watch::channel(Arrived::default());
    let reports = Reports {
        arrived: receiver,
        reported: 0,
        next: None,
        slow: false,
    };
    (ReceiveProgress(sender), reports)
}

impl ReceiveProgress {
    /// Records another piece of an incomplete request. `taken` is the total number of bytes read
    /// from the stream.
    pub(crate) fn piece(&self, taken: u64) {
        self.0.send_modify(|arrived| {
            arrived.taken = taken;
            arrived.since.get_or_insert_with(Instant::now);
        });
    }

    /// Records that a `Part` frame is complete.
    pub(crate) fn part(&self, taken: u64) {
        self.0.send_replace(Arrived {
            taken,
            since: None,
            part_end: taken,
        });
    }

    /// Records that a request is complete. This is cheap for a request that arrived in one piece.
    pub(crate) fn complete(&self, taken: u64) {
        self.0.send_if_modified(|arrived| {
            if arrived.since.is_some() {
                arrived.since = None;
                arrived.taken = taken;
            }
            // No wakeup is needed, because the next scheduled check sees the change.
            false
        });
    }
}

impl Reports {
    /// Waits until a progress report should be sent, and returns the total number of bytes read
    /// from the stream.
    ///
    /// A report is due after a `Part` frame, or when three conditions hold. The current request has
    /// been arriving for at least [`REPORT_INTERVAL`], the previous report is at least that old, and
    /// more bytes have arrived since that report.
    ///
    /// This method is cancel safe.
    pub(crate) async fn due(&mut self) -> u64 {
        loop {
            match self.next {
                Some(next) => tokio::select! {
                    biased;
                    () = sleep_until(next) => {}
                    () = self.wait_for_part() => {}
                },
                None => {
                    if self.arrived.changed().await.is_err() {
                        // The reader is gone, so nothing more will arrive.
                        std::future::pending::<()>().await;
                    }
                }
            }
            if let Some(taken) = self.check() {
                return taken;
            }
        }
    }

    /// Waits for a complete `Part` frame that has not been reported. Never returns if the reader is
    /// gone and no such frame remains.
    async fn wait_for_part(&mut self) {
        let reported = self.reported;
        let has_new_part = |arrived: &Arrived| arrived.part_end > reported;
        let is_reader_gone = self.arrived.wait_for(has_new_part).await.is_err();
        if is_reader_gone {
            std::future::pending::<()>().await;
        }
    }

    /// Records that a response was written, which makes a report for the completed request
    /// redundant.
    pub(crate) fn answered(&mut self) {
        if self.arrived.borrow().since.is_none() {
            self.slow = false;
        }
    }

    /// Returns the offset to report now, if any, and schedules the next check.
    fn check(&mut self) -> Option<u64> {
        let Arrived {
            taken,
            since,
            part_end,
        } = *self.arrived.borrow_and_update();
        let now = Instant::now();
        let is_slow = since.is_some_and(|since| since + REPORT_INTERVAL <= now);
        let was_slow = self.slow;
        let has_new_part = part_end > self.reported;
        // Also report the completion of a slow request, so that its handler gets the full stall
        // limit.
        let due = is_slow || was_slow || has_new_part;
        self.slow = is_slow;
        self.next = match since {
            Some(_) if due => Some(now + REPORT_INTERVAL),
            Some(since) => Some(since + REPORT_INTERVAL),
            None => None,
        };

        if !due || taken <= self.reported {
            return None;
        }
        self.reported = taken;
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use futures_util::FutureExt;
    use tokio::time::advance;

    const MS: Duration = Duration::from_millis(1);

    /// Protocol rule L7: progress is reported at most every 500 ms, and only if it has advanced.
    #[tokio::test(start_paused = true)]
    async fn slow_request_is_reported_periodically_and_on_completion() {
        let (arrival, mut reports) = arrival();
        let start = Instant::now();
        let reading = async {
            for piece in 1..=12 {
                arrival.piece(piece * 10);
                tokio::time::sleep(100 * MS).await;
            }
            // Nothing arrives for a while.
            tokio::time::sleep(2_000 * MS).await;
            arrival.complete(130);
            std::future::pending::<()>().await;
        };
        let mut seen = Vec::new();
        let reporting = async {
            for _ in 0..4 {
                let taken = reports.due().await;
                seen.push((start.elapsed().as_millis(), taken));
            }
            tokio::time::timeout(10_000 * MS, reports.due()).await
        };
        let after = tokio::select! {
            after = reporting => after,
            () = reading => unreachable!("it never ends"),
        };
        assert!(after.is_err(), "{after:?}");
        let [first, second, third, end] = seen[..] else {
            panic!("{seen:?}")
        };
        assert_eq!((first.0, second.0, third.0), (500, 1_000, 1_500));
        assert!((50..=60).contains(&first.1) && (100..=110).contains(&second.1));
        assert_eq!(third.1, 120);
        assert_eq!(end, (3_500, 130));
    }

    /// Protocol rule L7: a request that arrives quickly is not reported.
    #[tokio::test(start_paused = true)]
    async fn requests_completed_within_the_interval_are_not_reported() {
        let (arrival, mut reports) = arrival();
        arrival.complete(10);
        assert!(reports.due().now_or_never().is_none());
        for request in 1..=20 {
            arrival.piece(request * 100);
            assert!(reports.due().now_or_never().is_none());
            advance(REPORT_INTERVAL - MS).await;
            assert!(reports.due().now_or_never().is_none());
            arrival.complete(request * 100 + 50);
        }
        advance(REPORT_INTERVAL * 4).await;
        assert!(reports.due().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn response_suppresses_the_final_report() {
        let (arrival, mut reports) = arrival();
        arrival.piece(10);
        assert_eq!(reports.due().await, 10);
        arrival.complete(20);
        reports.answered();
        let after = tokio::time::timeout(REPORT_INTERVAL * 4, reports.due()).await;
        assert!(after.is_err(), "{after:?}");
    }
}
