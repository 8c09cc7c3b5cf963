//! Hides from the clients which state machine a node's named shards run.

use std::time::Duration;

use quicraft::{Error, NamedShards, Node, ShardEvent, ShardEvents, StreamingStateMachine};

use super::{AnyShard, InMemory, Ledger, OnDisk, REQUEST_TIMEOUT};
use crate::disk::Power;

/// A node's handle to a set of named shards. The methods are those of [`NamedShards`].
#[derive(Debug, Clone)]
pub(crate) enum AnySet {
    One(NamedShards<InMemory<false>>),
    Two(NamedShards<InMemory<true>>),
    OnDisk(NamedShards<OnDisk>),
}

/// The creations and deletions in an [`AnySet`].
#[derive(Debug)]
pub(crate) enum AnyEvents {
    One(ShardEvents<InMemory<false>>),
    Two(ShardEvents<InMemory<true>>),
    OnDisk(ShardEvents<OnDisk>),
}

/// Evaluates an expression on any variant, with `$wrap` as the matching variant of [`AnyShard`].
macro_rules! on_any {
    ($any:expr, $inner:ident, $wrap:pat => $does:expr) => {
        match $any {
            Self::One($inner) => {
                let $wrap = AnyShard::One;
                $does
            }
            Self::Two($inner) => {
                let $wrap = AnyShard::Two;
                $does
            }
            Self::OnDisk($inner) => {
                let $wrap = AnyShard::OnDisk;
                $does
            }
        }
    };
}

fn typed<S: StreamingStateMachine>(node: &Node, set: &str) -> Option<NamedShards<S>> {
    Some(node.named_shards(set).ok()?.with_timeout(REQUEST_TIMEOUT))
}

impl AnySet {
    /// Returns `set` if `node` declares it with a state that can read a ledger.
    pub(crate) fn of(node: &Node, set: &str) -> Option<Self> {
        let one = typed(node, set).map(Self::One);
        one.or_else(|| typed(node, set).map(Self::Two))
            .or_else(|| typed(node, set).map(Self::OnDisk))
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        match self {
            Self::One(set) => Self::One(set.with_timeout(timeout)),
            Self::Two(set) => Self::Two(set.with_timeout(timeout)),
            Self::OnDisk(set) => Self::OnDisk(set.with_timeout(timeout)),
        }
    }

    pub(crate) async fn create(&self, name: &str) -> Result<AnyShard, Error> {
        on_any!(self, set, wrap => set.create(name).await.map(wrap))
    }

    pub(crate) async fn create_from(
        &self,
        name: &str,
        ledger: Ledger,
        release: u64,
        power: &Power,
    ) -> Result<AnyShard, Error> {
        Ok(match self {
            Self::One(set) => AnyShard::One(set.create_from(name, ledger.into(), release).await?),
            Self::Two(set) => AnyShard::Two(set.create_from(name, ledger.into(), release).await?),
            Self::OnDisk(set) => {
                let state = OnDisk::detached(ledger, power);
                AnyShard::OnDisk(set.create_from(name, state, release).await?)
            }
        })
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<AnyShard>, Error> {
        on_any!(self, set, wrap => Ok(set.get(name).await?.map(wrap)))
    }

    pub(crate) async fn list(&self) -> Result<Vec<(String, AnyShard)>, Error> {
        on_any!(self, set, wrap => {
            let shards = set.list().await?.into_iter();
            Ok(shards.map(|(name, shard)| (name, wrap(shard))).collect())
        })
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<bool, Error> {
        on_any!(self, set, _ => set.delete(name).await)
    }

    pub(crate) fn events(&self) -> AnyEvents {
        match self {
            Self::One(set) => AnyEvents::One(set.events()),
            Self::Two(set) => AnyEvents::Two(set.events()),
            Self::OnDisk(set) => AnyEvents::OnDisk(set.events()),
        }
    }
}

impl AnyEvents {
    /// Returns the next name that has changed, with its shard unless that was deleted.
    pub(crate) async fn next(&mut self) -> Result<(String, Option<AnyShard>), Error> {
        on_any!(self, events, wrap => match events.next().await? {
            ShardEvent::Created { name, shard } => Ok((name, Some(wrap(shard)))),
            ShardEvent::Deleted { name } => Ok((name, None)),
            event => panic!("{event:?} is unknown"),
        })
    }
}
