//! Sets of shards that the application creates and deletes by name, while the cluster runs.

mod events;
mod seed;
mod slots;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_manager::internal::{Creation, Seed};
use quicraft_manager::{ClusterError, GroupName, MetaState};
use quicraft_transport::internal::limits::WAIT_MAX;
use tokio::time::Instant;

pub use self::events::{ShardEvent, ShardEvents};
pub(super) use self::seed::SEED_INDEX;
pub(crate) use self::slots::release_deleted;
use super::Shard;
use super::client::{Client, Owner, Scope};
use super::family::Family;
use super::limits::TIMEOUT;
use crate::error::Problem;
use crate::{Error, ErrorKind, StreamingStateMachine};

/// A set of shards that are created and deleted by name, such as one for each tenant. It comes from
/// [`Node::named_shards`](crate::Node::named_shards), and may be cloned cheaply.
///
/// ```
/// use quicraft::{Error, Node, StateMachine};
///
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Tenant(u64);
/// # impl StateMachine for Tenant {
/// #     type Command = u64;
/// #     type Response = ();
/// #     fn apply(&mut self, amount: u64) { self.0 += amount }
/// # }
/// async fn serve_briefly(node: &Node) -> Result<(), Error> {
///     let tenants = node.named_shards::<Tenant>("tenants")?;
///     let acme = tenants.create("acme").await?;
///     acme.propose(5).await?;
///     tenants.delete("acme").await?;
///     Ok(())
/// }
/// ```
///
/// A name has 1 to 255 bytes and no control characters. Names are compared byte by byte, so `Acme` and
/// `acme` are different shards. A cluster can have up to 65,536 named shards, in all sets together.
///
/// Each shard is an ordinary [`Shard`], whose [group](Shard::name) has a number that is never reused,
/// such as `tenants/17`. Paths, metrics and logs show only that group. A handle belongs to one shard:
/// once that is deleted, its calls fail with [`ShardDeleted`](crate::ErrorKind::ShardDeleted), even if
/// the name has been used again.
///
/// All methods work on any node. They need a majority of the cluster's `meta` group, but the handles
/// that they have returned do not.
pub struct NamedShards<S> {
    set: Set,
    state: PhantomData<fn() -> S>,
}

impl<S> NamedShards<S> {
    pub(crate) fn new(node: Arc<dyn Owner>, family: Arc<Family>) -> Self {
        Self {
            set: Set {
                node,
                family,
                timeout: TIMEOUT,
            },
            state: PhantomData,
        }
    }

    /// Returns the shard called `name`, after creating an empty one if there is none. Once this has
    /// returned, every node finds the shard. Concurrent calls on any nodes return the same shard.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`Rejected`](crate::ErrorKind::Rejected) if the name is invalid, if
    /// the cluster has reached its limit, or if the set is empty and a node that is up does not declare it.
    /// The kind is [`Unavailable`](crate::ErrorKind::Unavailable) if too many nodes are down or low on disk
    /// space. After [`OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown) or
    /// [`Stopped`](crate::ErrorKind::Stopped), the shard may exist. The call can always be repeated.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shard is either created completely or not at all.
    pub async fn create(&self, name: &str) -> Result<Shard<S>, Error> {
        let creation = self.set.create(name, None).await?;
        Ok(self.set.shard(&creation.group))
    }

    /// Returns the shard called `name`, or `None` if there is none. The result reflects every creation
    /// and deletion that has returned on any node, which costs as much as a linearizable read.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`Unavailable`](crate::ErrorKind::Unavailable) if this node does not
    /// reach a majority in time.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn get(&self, name: &str) -> Result<Option<Shard<S>>, Error> {
        let cluster = self.set.current_state().await?;
        let group = cluster.named_shard(self.set.name(), name);
        Ok(group.map(|group| self.set.shard(&group)))
    }

    /// Returns all shards with their names, in the order of the names. The result is as current as that
    /// of [`get`](Self::get).
    ///
    /// # Errors
    ///
    /// See [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn list(&self) -> Result<Vec<(String, Shard<S>)>, Error> {
        let cluster = self.set.current_state().await?;
        let shards = cluster.named_shards(self.set.name());
        Ok(shards
            .map(|(name, group)| (name.to_owned(), self.set.shard(&group)))
            .collect())
    }

    /// **Permanently deletes** the shard called `name`, and returns whether there was one when the call
    /// began. Concurrent calls may therefore all return `true`.
    ///
    /// Once this has returned, no node finds the shard. If it has returned `true`, the nodes that this one
    /// reaches also no longer commit its commands. Each node then releases the shard's memory and erases
    /// its data, or does so when it returns. `docs/shards.md` gives the time that this takes.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`Unavailable`](crate::ErrorKind::Unavailable) if this node does not
    /// reach a majority in time. After [`OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown) or
    /// [`Stopped`](crate::ErrorKind::Stopped), the shard may have been deleted. The call can always be
    /// repeated.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shard is either deleted completely or not at all.
    pub async fn delete(&self, name: &str) -> Result<bool, Error> {
        self.set.delete(name).await
    }

    /// Returns the creations and deletions in this set, as this node learns of them. The shards that
    /// already exist are reported first.
    pub fn events(&self) -> ShardEvents<S> {
        ShardEvents::new(self.set.clone())
    }

    /// Sets the timeout of the calls that are made through this handle, and through the shards that it
    /// returns. Defaults to 10 s, and is capped at one day.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.set.timeout = timeout.min(WAIT_MAX);
        self
    }
}

impl<S: StreamingStateMachine> NamedShards<S> {
    /// Creates the shard `name` with `state` as its first state, for example to restore one tenant from
    /// a backup. No client sees the shard before a majority of its replicas has the whole state.
    ///
    /// `release` is the application's [release](crate::NodeBuilder::release) to which `state` has been
    /// migrated. A backup records it, and for a state that the program has built, it is the program's own.
    /// The shard calls [`upgrade`](crate::StateMachine::upgrade) for the later releases.
    ///
    /// The state may have any size, and the timeout does not apply while it is being copied. The new shard
    /// remembers no request IDs.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`ShardExists`](crate::ErrorKind::ShardExists) if the name is taken,
    /// which may be due to an earlier call whose outcome is unknown. The call is refused on a read replica,
    /// and until both `release` and this node's release are [active](crate::Node::active_release). Otherwise
    /// see [`create`](Self::create).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shard is either created with the whole state or not at all.
    pub async fn create_from(&self, name: &str, state: S, release: u64) -> Result<Shard<S>, Error> {
        let seed = seed::of(&self.set.node, state, release)?;
        let Creation { group, is_new, .. } = self.set.create(name, Some(seed)).await?;
        if !is_new {
            return Err(Problem::ShardExists { shard: group }.into());
        }
        Ok(self.set.shard(&group))
    }
}

impl<S> Clone for NamedShards<S> {
    fn clone(&self) -> Self {
        Self {
            set: self.set.clone(),
            state: PhantomData,
        }
    }
}

impl<S> fmt::Debug for NamedShards<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NamedShards")
            .field(&self.set.name())
            .finish()
    }
}

/// The part of [`NamedShards`] that does not depend on the type of the state.
#[derive(Clone)]
struct Set {
    node: Arc<dyn Owner>,
    family: Arc<Family>,
    timeout: Duration,
}

impl Set {
    fn name(&self) -> &str {
        &self.family.name
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    fn shard<S>(&self, group: &GroupName) -> Shard<S> {
        Shard::new(self.client(group))
    }

    fn client(&self, group: &GroupName) -> Client {
        let scope = Scope {
            node: Arc::clone(&self.node),
            family: Arc::clone(&self.family),
            named: Some(self.node.host().named_slot(&self.family, group)),
        };
        Client {
            scope: Arc::new(scope),
            number: 0,
            timeout: self.timeout,
            requires_leader: false,
        }
    }

    fn current_state(&self) -> BoxFuture<'_, Result<Arc<MetaState>, Error>> {
        let state = self.node.manager().current_cluster_state(self.deadline());
        async move {
            let cluster = state.await.map_err(|error| self.explain(error))?;
            self.family.check_count(&cluster)?;
            Ok(cluster)
        }
        .boxed()
    }

    fn create<'a>(
        &'a self,
        name: &'a str,
        seed: Option<Seed>,
    ) -> BoxFuture<'a, Result<Creation, Error>> {
        async move {
            let manager = self.node.manager();
            let cluster = self.node.host().meta.state();
            // The shard has no members yet, so judge by those of the `meta` group.
            if cluster.named_shard(self.name(), name).is_none() {
                manager.check_space(&GroupName::meta())?;
            }
            drop(cluster);
            let created = manager.create_named(self.name(), name, seed, self.deadline());
            created.await.map_err(|error| self.explain_change(error))
        }
        .boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, Error>> {
        async move {
            let deadline = self.deadline();
            let found = self.current_state().await?.named_shard(self.name(), name);
            let Some(group) = found else {
                return Ok(false);
            };
            let deleted = self.node.manager().delete_named(&group, deadline).await;
            deleted.map_err(|error| match error {
                // The deletion is recorded, but the replicas have not stopped yet.
                ClusterError::Factory { .. } => Error::new(ErrorKind::OutcomeUnknown, error),
                _ => self.explain_change(error),
            })?;
            Ok(true)
        }
        .boxed()
    }

    /// Converts the error of a creation or deletion, which the cluster may have recorded nevertheless.
    fn explain_change(&self, error: ClusterError) -> Error {
        match &error {
            ClusterError::Meta(request) if request.is_unknown() => {
                Error::new(ErrorKind::OutcomeUnknown, error)
            }
            ClusterError::NotApplied { .. } => Error::new(ErrorKind::OutcomeUnknown, error),
            _ => self.explain(error),
        }
    }

    /// Converts `error`, unless it is only a consequence of this node's shutdown.
    fn explain(&self, error: ClusterError) -> Error {
        match self.node.host().stopped.get() {
            Some(reason) => reason.clone(),
            None => error.into(),
        }
    }
}
