//! A send buffer that periodically fills up, as when a process sends faster than its network card.

use std::io;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::UdpPoller;
use tokio::time::{Instant, Sleep, sleep_until};

/// How long a full buffer rejects sends: one timer tick.
const DRAIN: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(crate) struct SendBuffer {
    /// The number of sends that fill the buffer. With `None`, it never fills.
    sends_max: Option<NonZeroU32>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    sends: u32,
    full_until: Option<Instant>,
}

impl SendBuffer {
    pub(crate) fn new(sends_max: Option<NonZeroU32>) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { sends_max, state })
    }

    /// Counts a send. Returns `WouldBlock` while the buffer is full.
    pub(crate) fn take(&self) -> io::Result<()> {
        let Some(sends_max) = self.sends_max else {
            return Ok(());
        };
        if self.full_until().is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut state = self.state();
        state.sends = (state.sends + 1) % sends_max;
        state.full_until = (state.sends == 0).then(|| Instant::now() + DRAIN);
        Ok(())
    }

    pub(crate) fn poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller {
            buffer: self,
            drained: None,
        })
    }

    fn full_until(&self) -> Option<Instant> {
        let until = self.state().full_until;
        until.filter(|&until| Instant::now() < until)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct Poller {
    buffer: Arc<SendBuffer>,
    /// Wakes the task when the buffer has space again.
    drained: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(until) = self.buffer.full_until() {
            let drained = self.drained.insert(Box::pin(sleep_until(until)));
            ready!(drained.as_mut().poll(cx));
        }
        Poll::Ready(Ok(()))
    }
}
