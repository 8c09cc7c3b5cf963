//! A wall clock that follows the majority of the nodes, and the time stamps that leaders take from
//! it.
//!
//! A node compares the system clocks of all nodes periodically, and whenever it has become a
//! leader. In between, it counts with its monotonic clock. It corrects its time only as far as a
//! majority of the system clocks demands.

mod agreement;
mod stamper;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quicraft_identity::WallClock;
use quicraft_transport::TransportHandle;
use quicraft_transport::internal::task::OwnedTask;
use quicraft_transport::internal::{chance, lock};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use self::agreement::{Range, Sample};
pub use self::stamper::{ClockReading, Stamper};
use crate::data::config::ASK_TIMEOUT;
use crate::data::health::Reason;
use crate::requests::control::{self, at_most, method};

/// The pause between two comparisons of the nodes' clocks.
const INTERVAL: Duration = Duration::from_secs(10);

/// The first pause after a comparison that has not reached a majority. It doubles each time.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How long after its start a node waits for a majority of the cluster, before it settles for the
/// clocks of one group's voters. The nodes of a cluster rarely start at the same instant.
const STARTUP_GRACE: Duration = Duration::from_secs(5);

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

/// The time at which this node's clock started, in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Offset {
    range: Range,
    /// See [`ClockReading::is_agreed`].
    is_agreed: bool,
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
    /// Returns the nodes whose clocks count, or none if there is no cluster.
    nodes: Box<dyn Fn() -> BTreeSet<u64> + Send + Sync>,
    source: Mutex<Source>,
    started: Instant,
    id: u64,
    offset: watch::Sender<Option<Offset>>,
    /// The start of the latest comparison that has ended.
    compared: Mutex<Option<Instant>>,
    /// The [error](Range::error) of this node's system clock in that comparison.
    error: Mutex<Option<i64>>,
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
        nodes: impl Fn() -> BTreeSet<u64> + Send + Sync + 'static,
    ) -> Self {
        Self {
            transport,
            nodes: Box::new(nodes),
            source: Mutex::new(Arc::new(WallClock::system_time)),
            started: Instant::now(),
            id: chance::random(),
            offset: watch::Sender::new(None),
            compared: Mutex::default(),
            error: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            following: Once::new(),
        }
    }

    /// Returns the current time, or `None` until a majority of the nodes has responded. Nodes
    /// compare their clocks only once a group that stamps its commands with the time has started,
    /// or on [request](Self::synchronize).
    pub fn now(&self) -> Option<SystemTime> {
        self.read().map(|reading| reading.time)
    }

    /// Returns the current time like [`now`](Self::now), together with its limits.
    pub fn read(&self) -> Option<ClockReading> {
        let Offset { range, is_agreed } = (*self.offset.borrow())?;
        let uptime = self.started.elapsed();
        let time = Duration::from_micros(range.earliest.saturating_add(micros(uptime)));
        Some(ClockReading {
            time: SystemTime::UNIX_EPOCH.checked_add(time)?,
            uncertainty: Duration::from_micros(range.width()),
            is_agreed,
            clock_id: self.id,
            uptime,
        })
    }

    /// Returns the [ID](ClockReading::clock_id) that all readings of this clock have.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Returns a future that completes when the time is next corrected, or first becomes known.
    #[doc(hidden)]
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
        let nodes = (self.nodes)();
        let began = Instant::now();
        let before = self.own_offset();
        let samples = self.sample_all(&nodes, deadline).await;
        // The machine may have been suspended, or its clock set, while it waited for responses.
        let own = before.spanning(self.own_offset());
        *lock(&self.error) = own.error(&samples, nodes.len());

        self.offset.send_if_modified(|offset| {
            let previous = *offset;
            let current = previous
                .filter(|offset| offset.is_agreed)
                .map(|offset| offset.range);
            match agreement::correct(current, &samples, nodes.len()) {
                Some(range) => {
                    if range.is_doubtful() && !current.is_some_and(Range::is_doubtful) {
                        self.warn_of_doubt(&samples, nodes.len());
                    }
                    *offset = Some(Offset {
                        range,
                        is_agreed: true,
                    });
                }
                // Keep the offset so that the time keeps advancing, but mark it as not agreed.
                None => {
                    if let Some(offset) = offset {
                        offset.is_agreed = false;
                    }
                }
            }
            *offset != previous
        });

        let mut compared = lock(&self.compared);
        *compared = compared.max(Some(began));
        samples.len() > nodes.len() / 2
    }

    /// Returns the reason for the health report, if the latest comparison has shown that this node's
    /// system clock is wrong.
    pub(crate) fn reason(&self) -> Option<Reason> {
        lock(&self.error).map(|error| Reason::WrongClock {
            difference: Duration::from_micros(error.unsigned_abs()),
            is_ahead: error > 0,
        })
    }

    /// Returns the current offset of this node's system clock.
    fn own_offset(&self) -> Range {
        let before = self.elapsed();
        let wall = self.reading().wall;
        Range {
            earliest: wall.saturating_sub(self.elapsed()),
            latest: wall.saturating_sub(before),
        }
    }

    pub(crate) fn reading(&self) -> Reading {
        let source = Arc::clone(&lock(&self.source));
        let wall = source().duration_since(SystemTime::UNIX_EPOCH);
        let offset = self.offset.borrow().filter(|offset| offset.is_agreed);
        Reading {
            wall: micros(wall.unwrap_or_default()),
            agreed: offset.map(|offset| offset.range.earliest.saturating_add(self.elapsed())),
        }
    }

    /// Passes `spawn` the task that compares the clocks periodically, unless that task already runs.
    pub(crate) fn follow(self: &Arc<Self>, spawn: impl FnOnce(OwnedTask)) {
        let clock = Arc::downgrade(self);
        let follow = async move {
            let mut retry = RETRY_PAUSE;
            while let Some(clock) = clock.upgrade() {
                let has_majority = clock.synchronize(Instant::now() + ASK_TIMEOUT).await;
                let pause = if has_majority {
                    retry = RETRY_PAUSE;
                    INTERVAL
                } else {
                    // The pause doubles from `RETRY_PAUSE` up to half of the interval.
                    retry = INTERVAL.min(2 * retry);
                    retry / 2
                };
                drop(clock);
                sleep(pause).await;
            }
        };
        self.following
            .call_once(|| spawn(self.transport.task_owner().own(follow)));
    }

    /// Returns a reading if this node knows the time, and has completed a comparison of the clocks
    /// that began no earlier than `after`.
    pub(crate) fn read_if_compared(&self, after: Instant) -> Option<ClockReading> {
        let is_recent = *lock(&self.compared) >= Some(after);
        if !is_recent {
            return None;
        }
        self.read()
    }

    /// Compares the clocks for a leader that [has no reading](Self::read_if_compared). If the cluster
    /// has no majority, a majority of the group's `voters` is enough, so that every group that can
    /// commit gets a time.
    pub(crate) async fn establish(
        &self,
        voters: BTreeSet<u64>,
        after: Instant,
        deadline: Instant,
    ) -> Option<ClockReading> {
        let _turn = timeout_at(deadline, self.turn.lock()).await.ok()?;
        if let Some(reading) = self.read_if_compared(after) {
            return Some(reading);
        }
        loop {
            let soon = at_most(deadline, ASK_TIMEOUT / 2);
            self.synchronize(soon).await;
            if let Some(reading) = self.read() {
                return Some(reading);
            }
            if self.started.elapsed() >= STARTUP_GRACE {
                break;
            }
            timeout_at(deadline, sleep(RETRY_PAUSE)).await.ok()?;
        }

        let samples = self.sample_all(&voters, deadline).await;
        let range = Range::of_majority(&samples, voters.len())?;
        self.offset.send_modify(|offset| {
            if offset.is_none() {
                *offset = Some(Offset {
                    range,
                    is_agreed: false,
                });
            }
        });
        self.read()
    }

    fn elapsed(&self) -> u64 {
        micros(self.started.elapsed())
    }

    /// Reads the clocks of `nodes`, until further responses would make no difference.
    async fn sample_all(&self, nodes: &BTreeSet<u64>, deadline: Instant) -> Vec<Sample> {
        let mut asked: FuturesUnordered<_> = nodes
            .iter()
            .map(|&node| self.sample(node, deadline))
            .collect();
        let mut samples = Vec::new();
        while !agreement::are_enough(&samples, nodes.len())
            && let Some(response) = asked.next().await
        {
            if let Some(sample) = response {
                samples.push(sample);
            }
        }
        samples
    }

    /// Logs that the clocks disagree, unless only a slow network or a missing majority is to blame.
    fn warn_of_doubt(&self, samples: &[Sample], nodes: usize) {
        if let Some(range) = Range::of_majority(samples, nodes)
            && !agreement::are_enough(samples, nodes)
        {
            tracing::warn!(
                target: "quicraft::cluster", node = self.transport.node_id().get(),
                "the nodes' clocks differ by {} s and no majority agrees, so timers may be that \
                 late; correct the clocks, or start the other nodes",
                Duration::from_micros(range.width()).as_secs()
            );
        }
    }

    /// Protocol rule M10: reads the clock of `node`.
    async fn sample(&self, node: u64, deadline: Instant) -> Option<Sample> {
        let sent = self.elapsed();
        let reading: Reading = if node == self.transport.node_id().get() {
            self.reading()
        } else {
            control::ask(&self.transport, node, method::CLOCK, &(), deadline)
                .await
                .ok()?
        };
        let received = self.elapsed();
        Some(Sample {
            clock: Range {
                earliest: reading.wall.saturating_sub(received),
                latest: reading.wall.saturating_sub(sent),
            },
            agreed: reading.agreed.map(|agreed| agreed.saturating_sub(received)),
        })
    }
}
