//! Limits the number of client connections, and closes the connections that are idle.
//!
//! Without a limit, clients could use all of the process's file descriptors, and the store would
//! fail. At the limit, the longest-idle connection is closed to make room for a new one, so that
//! forgotten connections cannot lock out other clients or the health probes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, Request};
use axum::http::Extensions;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use quicraft_manager::health::client_descriptors_max;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::kv::lock::lock;

/// How long a connection must have been idle before it is closed to make room for another. A client
/// that has just connected, or is between two requests, keeps its connection.
const EVICTION_IDLE_MIN: Duration = Duration::from_secs(5);

/// How long a new connection waits for an evicted connection to release its file descriptor. This
/// normally takes microseconds.
const EVICTION_WAIT: Duration = Duration::from_secs(1);

/// The limits on client connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionLimits {
    /// The maximum number of open connections. Defaults to 10,000. The limit is lower if the
    /// process has too few file descriptors.
    pub connections_max: usize,
    /// How long a connection may stay open with no request in flight. Defaults to 120 s, which is
    /// longer than most clients keep an unused connection in their pool.
    pub idle_timeout: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
            idle_timeout: Duration::from_secs(120),
        }
    }
}

/// The open client connections.
pub(super) struct Connections {
    limits: ConnectionLimits,
    open: Arc<Open>,
    next: u64,
}

#[derive(Default)]
struct Open {
    by_number: Mutex<BTreeMap<u64, Connection>>,
    released: Notify,
}

/// A handle to the state of one connection, which its stream and its requests share.
#[derive(Clone)]
pub(super) struct Connection(Arc<Mutex<Activity>>);

struct Activity {
    requests: usize,
    /// When a request last ended or a response was last written. Reads do not count, so a client
    /// cannot keep a connection by sending its headers slowly.
    at: Instant,
    is_closed: bool,
    /// Wakes the task that serves the connection.
    waker: Option<Waker>,
}

/// A connection's slot under the limit. Dropping the value releases the slot.
pub(super) struct Slot {
    pub(super) connection: Connection,
    number: u64,
    open: Arc<Open>,
}

/// A request in flight. Its connection is not idle until this value is dropped.
pub(super) struct InFlight {
    connection: Connection,
}

impl Connections {
    pub(super) fn new(limits: ConnectionLimits) -> Self {
        Self {
            limits,
            open: Arc::default(),
            next: 0,
        }
    }

    /// Returns the current limit on the number of connections.
    pub(super) fn limit(&self) -> usize {
        let descriptors = client_descriptors_max().unwrap_or(usize::MAX);
        self.limits.connections_max.min(descriptors)
    }

    /// Returns a slot for a new connection, or `None` if all slots hold active connections.
    pub(super) async fn admit(&mut self) -> Option<Slot> {
        let limit = self.limit();
        while lock(&self.open.by_number).len() >= limit {
            let released = self.open.released.notified();
            self.longest_idle()?.close();
            let has_timed_out = timeout(EVICTION_WAIT, released).await.is_err();
            if has_timed_out {
                return None;
            }
        }
        let connection = Connection(Arc::new(Mutex::new(Activity {
            requests: 0,
            at: Instant::now(),
            is_closed: false,
            waker: None,
        })));
        self.next += 1;
        lock(&self.open.by_number).insert(self.next, connection.clone());
        Some(Slot {
            connection,
            number: self.next,
            open: Arc::clone(&self.open),
        })
    }

    fn longest_idle(&self) -> Option<Connection> {
        let open = lock(&self.open.by_number);
        let now = Instant::now();
        let (idle, connection) = open
            .values()
            .map(|connection| (connection.idle_for(now), connection))
            .max_by_key(|&(idle, _)| idle)?;
        if idle < EVICTION_IDLE_MIN {
            return None;
        }
        Some(connection.clone())
    }

    /// Closes the connections that have exceeded the idle timeout.
    pub(super) fn close_idle(&self) {
        let open = lock(&self.open.by_number);
        let now = Instant::now();
        for connection in open.values() {
            if connection.idle_for(now) >= self.limits.idle_timeout {
                connection.close();
            }
        }
    }
}

impl Connection {
    /// Returns how long the connection has been idle, which is zero if it is busy or closed.
    fn idle_for(&self, now: Instant) -> Duration {
        let activity = lock(&self.0);
        if activity.requests == 0 && !activity.is_closed {
            now - activity.at
        } else {
            Duration::ZERO
        }
    }

    fn close(&self) {
        let mut activity = lock(&self.0);
        activity.is_closed = true;
        if let Some(waker) = activity.waker.take() {
            waker.wake();
        }
    }

    /// Fails if the connection was closed. Otherwise arranges for the task of `cx` to be woken when
    /// it is closed.
    pub(super) fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        let mut activity = lock(&self.0);
        if activity.is_closed {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match &mut activity.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            None => activity.waker = Some(cx.waker().clone()),
        }
        Ok(())
    }

    pub(super) fn mark_active(&self) {
        lock(&self.0).at = Instant::now();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let removed = lock(&self.open.by_number).remove(&self.number);
        debug_assert!(removed.is_some(), "only its slot removes a connection");
        self.open.released.notify_waiters();
    }
}

impl InFlight {
    /// Marks the connection of a request as busy. Returns `None` if the router is served without
    /// connection limits.
    pub(super) fn begin(request: &Extensions) -> Option<Self> {
        let ConnectInfo(connection) = request.get::<ConnectInfo<Connection>>()?;
        lock(&connection.0).requests += 1;
        Some(Self {
            connection: connection.clone(),
        })
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut activity = lock(&self.connection.0);
        activity.requests -= 1;
        activity.at = Instant::now();
    }
}

/// A middleware that keeps a connection open until its request's response is complete.
pub(super) async fn keep_open(request: Request, next: Next) -> Response {
    let in_flight = InFlight::begin(request.extensions());
    next.run(request).await.map(|body| {
        if body.size_hint().exact().is_some() {
            return body;
        }
        // A streamed response may pause for longer than the idle timeout. The closure owns
        // `in_flight`, so the connection stays busy until the body is dropped.
        Body::from_stream(body.into_data_stream().inspect(move |_| {
            let _held = &in_flight;
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn connections(connections_max: usize) -> Connections {
        Connections::new(ConnectionLimits {
            connections_max,
            ..ConnectionLimits::default()
        })
    }

    fn age(slot: &Slot, by: Duration) {
        lock(&slot.connection.0).at -= by;
    }

    fn is_closed(slot: &Slot) -> bool {
        let cx = Context::from_waker(Waker::noop());
        slot.connection.check(&cx).is_err()
    }

    fn request_on(slot: &Slot) -> InFlight {
        let mut request = Extensions::new();
        request.insert(ConnectInfo(slot.connection.clone()));
        InFlight::begin(&request).unwrap()
    }

    #[tokio::test]
    async fn at_the_limit_only_the_longest_idle_connection_makes_room() {
        let mut all = connections(3);
        let mut admit = async || all.admit().await.unwrap();
        let (busy, idle, recent) = (admit().await, admit().await, admit().await);
        assert!(all.admit().await.is_none());
        let _request = request_on(&busy);
        age(&busy, EVICTION_IDLE_MIN * 3);
        age(&idle, EVICTION_IDLE_MIN * 2);
        age(&recent, EVICTION_IDLE_MIN);
        let serve = async move {
            assert!(is_closed(&idle));
            drop(idle);
        };
        let (admitted, ()) = tokio::join!(biased; all.admit(), serve);
        assert!(admitted.is_some());
        assert!(!is_closed(&busy) && !is_closed(&recent));
    }

    #[tokio::test]
    async fn idle_timeout_starts_when_the_last_request_ends() {
        let mut all = connections(1);
        let (slot, limit) = (all.admit().await.unwrap(), all.limits.idle_timeout);
        let request = request_on(&slot);
        age(&slot, limit + MS);
        all.close_idle();
        drop(request);
        all.close_idle();
        assert!(!is_closed(&slot));
        age(&slot, limit);
        all.close_idle();
        assert!(is_closed(&slot));
    }
}
