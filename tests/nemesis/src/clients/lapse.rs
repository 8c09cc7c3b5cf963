//! Makes a client stop polling its request for a while, or drop it, as applications do.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::ledger::REQUEST_TIMEOUT;

/// A client's failure to see a request through.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lapse {
    /// The number of times that the request is polled before.
    polls: u32,
    /// For how long the request is not polled, or `None` if it is dropped.
    stall: Option<Duration>,
}

impl Lapse {
    /// Chooses a lapse for one request in 32. Some stalls outlast the requests of the other clients.
    pub(super) fn choose(rng: &mut SmallRng) -> Option<Self> {
        rng.random_ratio(1, 32).then(|| Self {
            polls: rng.random_range(1..=3),
            stall: rng
                .random_ratio(2, 3)
                .then(|| rng.random_range(Duration::ZERO..REQUEST_TIMEOUT * 3 / 2)),
        })
    }
}

/// Runs `request` with the given `lapse`. Returns `None` if the request is dropped.
pub(super) async fn with_lapse<T>(
    lapse: Option<Lapse>,
    request: impl Future<Output = T>,
) -> Option<T> {
    let mut request = pin!(request);
    if let Some(Lapse { mut polls, stall }) = lapse {
        let result = poll_fn(|context| {
            polls -= 1;
            match request.as_mut().poll(context) {
                Poll::Pending if polls == 0 => Poll::Ready(None),
                polled => polled.map(Some),
            }
        });
        if let Some(result) = result.await {
            return Some(result);
        }
        sleep(stall?).await;
    }
    Some(request.await)
}
