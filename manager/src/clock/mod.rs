//! A wall clock that follows the majority of the nodes, and the time stamps that leaders take from
//! it.

mod agreement;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quicraft_identity::WallClock;
use quicraft_transport::TransportHandle;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use self::agreement::{Agreement, Sample};
use crate::control::{self, at_most, method};
use crate::lock::lock;

/// The pause between two comparisons of the nodes' clocks.
const INTERVAL: Duration = Duration::from_secs(10);

/// The first pause after a comparison that has not reached a majority. It doubles each time.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Writes the time into a group's commands, on the leader. See
/// [`RaftManager::start_stamped_group`](crate::RaftManager::start_stamped_group).
pub trait Stamper<D>: Send + Sync + 'static {
    /// Returns whether `command` needs the time. Return `false` for as long as some node cannot
    /// read a stamp, or uses a protocol version below 6.
    fn wants_time(&self, command: &D) -> bool;

    /// Returns `command` with the time `now` in it, and at most 24 bytes larger.
    ///
    /// `now` may be earlier than a previous stamp, for example after a failover. The state machine
    /// should therefore use the latest time that it has seen.
    fn stamp(&self, command: D, now: SystemTime) -> D;
}

/// A group's stamper and the clock that it reads.
pub(crate) struct Stamping<D> {
    pub(crate) stamper: Box<dyn Stamper<D>>,
    pub(crate) clock: Arc<ClusterClock>,
}

/// The response to `CLOCK`, in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) wall: u64,
    pub(crate) agreed: Option<u64>,
}

type Source = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// The time that a majority of the cluster's nodes agrees on, from
/// [`RaftManager::clock`](crate::RaftManager::clock).
///
/// The time advances with this node's monotonic clock. Every 10 s, it is corrected as far as the
/// system clocks of a majority demand. A minority of wrong clocks, including this node's, has no
/// effect. The time may be behind the correct clocks by the delay of the network.
pub struct ClusterClock {
    transport: TransportHandle,
    ask_timeout: Duration,
    /// Returns the cluster's admitted nodes, or none if there is no cluster.
    nodes: Box<dyn Fn() -> BTreeSet<u64> + Send + Sync>,
    source: Mutex<Source>,
    started: Instant,
    /// The agreed time at `started`, in microseconds since 1970.
    offset: watch::Sender<Option<u64>>,
    /// Held by the one proposal that asks for the time on behalf of all others.
    turn: tokio::sync::Mutex<()>,
    following: Once,
}

impl fmt::Debug for ClusterClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterClock").field(&self.now()).finish()
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl ClusterClock {
    pub(crate) fn new(
        transport: TransportHandle,
        ask_timeout: Duration,
        nodes: impl Fn() -> BTreeSet<u64> + Send + Sync + 'static,
    ) -> Self {
        Self {
            transport,
            ask_timeout,
            nodes: Box::new(nodes),
            source: Mutex::new(Arc::new(WallClock::system_time)),
            started: Instant::now(),
            offset: watch::Sender::new(None),
            turn: tokio::sync::Mutex::default(),
            following: Once::new(),
        }
    }

    /// Returns the current time, or `None` until a majority of the nodes has responded. Nodes
    /// compare their clocks only once a [stamped
    /// group](crate::RaftManager::start_stamped_group) has started, or on
    /// [request](Self::synchronize).
    pub fn now(&self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(self.agreed()?))
    }

    /// Returns a future that completes when the time is next corrected, or first becomes known.
    pub fn corrected(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut offset = self.offset.subscribe();
        async move {
            if offset.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Replaces this node's system clock with `source`, for tests and simulations.
    pub fn set_source(&self, source: impl Fn() -> SystemTime + Send + Sync + 'static) {
        *lock(&self.source) = Arc::new(source);
    }

    /// Compares the nodes' clocks now, and returns whether a majority has responded by `deadline`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn synchronize(&self, deadline: Instant) -> bool {
        self.compare((self.nodes)(), deadline).await
    }

    pub(crate) fn reading(&self) -> Reading {
        let source = Arc::clone(&lock(&self.source));
        let wall = source().duration_since(SystemTime::UNIX_EPOCH);
        Reading {
            wall: micros(wall.unwrap_or_default()),
            agreed: self.agreed(),
        }
    }

    /// Passes `spawn` the task that compares the clocks periodically, unless that task already runs.
    pub(crate) fn follow(self: &Arc<Self>, spawn: impl FnOnce(BoxFuture<'static, ()>)) {
        let (clock, timeout) = (Arc::downgrade(self), self.ask_timeout);
        let follow = async move {
            let mut retry = RETRY_PAUSE;
            while let Some(clock) = clock.upgrade() {
                let pause = match clock.synchronize(Instant::now() + timeout).await {
                    true => {
                        retry = RETRY_PAUSE;
                        INTERVAL
                    }
                    false => {
                        retry = INTERVAL.min(2 * retry);
                        retry / 2
                    }
                };
                drop(clock);
                sleep(pause).await;
            }
        };
        self.following.call_once(|| spawn(Box::pin(follow)));
    }

    /// Finds out the time for a leader that does not know it yet. If the cluster has no majority,
    /// one of the group's `voters` is enough, so that every group that can commit gets a time.
    pub(crate) async fn establish(
        &self,
        voters: BTreeSet<u64>,
        deadline: Instant,
    ) -> Option<SystemTime> {
        let _turn = timeout_at(deadline, self.turn.lock()).await.ok()?;
        let soon = at_most(deadline, self.ask_timeout / 2);
        if self.agreed().is_none() && !self.synchronize(soon).await {
            self.compare(voters, deadline).await;
        }
        self.now()
    }

    fn agreed(&self) -> Option<u64> {
        let offset = (*self.offset.borrow())?;
        Some(offset.saturating_add(self.elapsed()))
    }

    fn elapsed(&self) -> u64 {
        micros(self.started.elapsed())
    }

    async fn compare(&self, nodes: BTreeSet<u64>, deadline: Instant) -> bool {
        let asked = nodes.iter().map(|&node| self.sample(node, deadline));
        let mut asked: FuturesUnordered<_> = asked.collect();
        let (mut samples, mut agreement) = (Vec::new(), None::<Agreement>);
        while !agreement.is_some_and(|it| it.is_close())
            && let Some(sample) = asked.next().await
        {
            samples.extend(sample);
            agreement = Agreement::of(&samples, nodes.len());
        }
        let Some(agreement) = agreement else {
            return false;
        };
        self.offset.send_if_modified(|offset| {
            let corrected = agreement.correct(*offset);
            offset.replace(corrected) != Some(corrected)
        });
        true
    }

    /// Protocol rule M10: reads the clock of `node`.
    async fn sample(&self, node: u64, deadline: Instant) -> Option<Sample> {
        let sent = self.elapsed();
        let reading: Reading = if node == self.transport.node_id().get() {
            self.reading()
        } else {
            let asked = control::ask(&self.transport, node, method::CLOCK, &(), deadline);
            asked.await.ok()?
        };
        let received = self.elapsed();
        Some(Sample {
            earliest: reading.wall.saturating_sub(received),
            latest: reading.wall.saturating_sub(sent),
            agreed: reading.agreed.map(|it| it.saturating_sub(received)),
        })
    }
}
