//! Ensures that the shared stream of small calls gets enough bandwidth on a saturated path.
//!
//! Streams of equal priority take turns packet by packet. Each group has its own append stream, but
//! the small calls of all groups share one. Competing with a hundred busy groups, those calls would
//! get a hundredth of the bandwidth, and forwarded requests would time out. A permanently higher
//! priority would let calls starve the log instead. The shared stream therefore has the higher
//! priority for half of the time (rule L1).

use std::pin::pin;
use std::time::Duration;

use quinn::SendStream;
use tokio::time::{Instant, timeout_at};

use crate::frame::SHARED_CALLS_PRIORITY;

/// With at most this many append streams, calls get enough bandwidth without a higher priority.
pub(crate) const APPEND_STREAMS_FEW: usize = 16;

/// The length of a turn, during which the stream's priority stays the same. quinn applies a new
/// priority only after the stream's next packet, so a turn should last long enough for every stream
/// to send one packet.
const TURN: Duration = Duration::from_millis(100);

/// The priority that quinn gives to a new stream.
const DEFAULT_PRIORITY: i32 = 0;

/// Raises and lowers the priority of one stream.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    is_raised: bool,
    /// The end of the current turn, or `None` while the link is not crowded.
    until: Option<Instant>,
}

impl Turns {
    /// Runs `future`. Meanwhile, if `is_crowded` returns `true`, the priority of `stream` is raised
    /// for every other turn.
    ///
    /// This method is cancel safe if `future` is.
    pub(crate) async fn during<T>(
        &mut self,
        stream: &SendStream,
        is_crowded: impl Fn() -> bool,
        future: impl Future<Output = T>,
    ) -> T {
        let mut future = pin!(future);
        loop {
            let is_over = self.until.is_none_or(|until| until <= Instant::now());
            if is_over && (self.is_raised || is_crowded()) {
                self.is_raised = !self.is_raised;
                self.until = Some(Instant::now() + TURN);
                let priority = if self.is_raised {
                    SHARED_CALLS_PRIORITY
                } else {
                    DEFAULT_PRIORITY
                };
                // If the stream has ended, the next write reports that.
                drop(stream.set_priority(priority));
            } else if is_over {
                self.until = None;
            }

            let Some(until) = self.until else {
                return future.await;
            };
            if let Ok(output) = timeout_at(until, &mut future).await {
                return output;
            }
        }
    }
}
