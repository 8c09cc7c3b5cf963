//! Reports the named shards that have been created and deleted.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::marker::PhantomData;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_manager::{GroupName, MetaState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::Set;
use crate::{Error, Shard};

/// The pause after a comparison, for each shard that it has examined. It keeps the comparisons to a small
/// share of the CPU time while many shards are deleted.
const PAUSE_PER_SHARD: Duration = Duration::from_micros(20);

/// A change to a set of [named shards](super::NamedShards).
#[non_exhaustive]
pub enum ShardEvent<S> {
    /// A shard exists.
    Created {
        /// The shard's name.
        name: String,
        /// A handle to the shard.
        shard: Shard<S>,
    },
    /// The shard that was last reported under this name has been deleted.
    Deleted {
        /// The shard's name.
        name: String,
    },
}

impl<S> fmt::Debug for ShardEvent<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Created { name, shard } => {
                f.debug_tuple("Created").field(name).field(shard).finish()
            }
            Self::Deleted { name } => f.debug_tuple("Deleted").field(name).finish(),
        }
    }
}

/// The changes to a set of named shards, from [`NamedShards::events`](super::NamedShards::events).
///
/// A reader that falls behind misses only the shards that were both created and deleted meanwhile. If a
/// name is used again, the deletion is reported before the creation. After a deletion or a failed creation,
/// the next events are delayed by up to 0.2 s for every 10,000 shards.
///
/// ```
/// use quicraft::{Error, NamedShards, ShardEvent};
///
/// # async fn send_invoices(_tenant: String, _token: u64) {}
/// /// Runs one task for each tenant, on the node that leads the tenant's shard.
/// async fn invoice_all<S: 'static>(tenants: NamedShards<S>) -> Result<(), Error> {
///     let mut events = tenants.events();
///     loop {
///         if let ShardEvent::Created { name, shard } = events.next().await? {
///             // The task ends with an error once the shard is deleted.
///             tokio::spawn(async move {
///                 shard.while_leading(|token| send_invoices(name.clone(), token)).await
///             });
///         }
///     }
/// }
/// ```
pub struct ShardEvents<S> {
    follower: Follower,
    state: PhantomData<fn() -> S>,
}

impl<S> ShardEvents<S> {
    pub(super) fn new(set: Set) -> Self {
        let follower = Follower {
            cluster: set.node.host().meta.changes(),
            set,
            known: BTreeMap::new(),
            counts: Counts::default(),
            lowest_publishable: 0,
            unreported: VecDeque::new(),
            paused_until: Instant::now(),
        };
        Self {
            follower,
            state: PhantomData,
        }
    }

    /// Waits for the next change. No timeout applies.
    ///
    /// # Errors
    ///
    /// Returns an error once the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Result<ShardEvent<S>, Error> {
        Ok(match self.follower.next().await? {
            Difference::Created(name, group) => ShardEvent::Created {
                name,
                shard: self.follower.set.shard(&group),
            },
            Difference::Deleted(name) => ShardEvent::Deleted { name },
        })
    }
}

impl<S> fmt::Debug for ShardEvents<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ShardEvents")
            .field(&self.follower.set.name())
            .finish()
    }
}

/// A [`ShardEvent`] without the handle.
enum Difference {
    Created(String, GroupName),
    Deleted(String),
}

/// Compares each cluster state with the previous one.
struct Follower {
    set: Set,
    cluster: watch::Receiver<Arc<MetaState>>,
    /// The name of each shard in the previous state, by number.
    known: BTreeMap<u32, String>,
    counts: Counts,
    /// The lowest number that a new shard can have.
    lowest_publishable: u32,
    /// The differences between the last two states.
    unreported: VecDeque<Difference>,
    paused_until: Instant,
}

impl Follower {
    fn next(&mut self) -> BoxFuture<'_, Result<Difference, Error>> {
        async move {
            loop {
                if let Some(difference) = self.unreported.pop_front() {
                    return Ok(difference);
                }
                sleep_until(self.paused_until).await;
                let has_changed = |cluster: &Arc<MetaState>| Counts::of(cluster) != self.counts;
                let cluster = tokio::select! {
                    biased;
                    reason = self.set.node.host().stopped.wait() => return Err(reason.clone()),
                    // The sender belongs to the node, so the channel cannot close.
                    Ok(cluster) = self.cluster.wait_for(has_changed) => Arc::clone(&cluster),
                };
                self.compare(&cluster);
            }
        }
        .boxed()
    }

    fn compare(&mut self, cluster: &MetaState) {
        let previous = mem::replace(&mut self.counts, Counts::of(cluster));
        let first_new = mem::replace(
            &mut self.lowest_publishable,
            cluster.named.lowest_publishable(),
        );
        let mut examined = 0;

        if self.counts.deleted != previous.deleted {
            self.known.retain(|&number, name| {
                examined += 1;
                let exists = cluster.named.name(number).is_some();
                if !exists {
                    self.unreported.push_back(Difference::Deleted(name.clone()));
                }
                exists
            });
        }

        let mut created = BTreeMap::new();
        for (group, _) in cluster.named_from(first_new) {
            examined += 1;
            if group.family() == self.set.name()
                && let Some(number) = group.shard()
                && let Some(name) = cluster.named.name(number)
                && self.known.insert(number, name.to_owned()).is_none()
            {
                created.insert(name, Difference::Created(name.to_owned(), group.clone()));
            }
        }
        self.unreported.extend(created.into_values());
        self.paused_until = Instant::now() + PAUSE_PER_SHARD * examined;
    }
}

/// The numbers of named shards in a cluster state. Two states with the same numbers have the same shards.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Counts {
    existing: usize,
    deleted: u64,
}

impl Counts {
    fn of(cluster: &MetaState) -> Self {
        Self {
            existing: cluster.named.count(),
            deleted: cluster.named.deletions(),
        }
    }
}
