//! Hides from the clients which state machine a node runs.

use std::time::Duration;

use quicraft::{Error, Node, Shard, StreamingStateMachine};
use quicraft_manager::GroupName;

use super::{Action, Command, InMemory, Ledger, OnDisk, Outcome, Query};

/// The request timeout. It is longer than an election and shorter than many faults.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// A node's handle to a shard. The methods are those of [`Shard`].
#[derive(Debug, Clone)]
pub enum AnyShard {
    /// A shard in memory, in release 1.
    One(Shard<InMemory<false>>),
    /// A shard in memory, in release 2.
    Two(Shard<InMemory<true>>),
    /// A shard on disk.
    OnDisk(Shard<OnDisk>),
}

macro_rules! on_any {
    ($any:expr, $shard:ident => $does:expr) => {
        match $any {
            AnyShard::One($shard) => $does,
            AnyShard::Two($shard) => $does,
            AnyShard::OnDisk($shard) => $does,
        }
    };
}

fn typed<S: StreamingStateMachine>(node: &Node, name: &GroupName) -> Option<Shard<S>> {
    let shard = node.shards(name.family()).ok()?.get(name.shard()?)?;
    Some(shard.with_timeout(REQUEST_TIMEOUT))
}

impl AnyShard {
    /// Returns the numbered shard `name` if `node` declares it, whether or not the node has a replica.
    pub fn of(node: &Node, name: &GroupName) -> Option<Self> {
        let one = typed(node, name).map(Self::One);
        one.or_else(|| typed(node, name).map(Self::Two))
            .or_else(|| typed(node, name).map(Self::OnDisk))
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        match self {
            Self::One(shard) => Self::One(shard.with_timeout(timeout)),
            Self::Two(shard) => Self::Two(shard.with_timeout(timeout)),
            Self::OnDisk(shard) => Self::OnDisk(shard.with_timeout(timeout)),
        }
    }

    pub(crate) fn name(&self) -> &GroupName {
        on_any!(self, it => it.name())
    }

    pub(crate) async fn propose(&self, action: Action) -> Result<Outcome, Error> {
        Ok(on_any!(self, it => it.propose(Command::new(action)).await)?.outcome)
    }

    pub(crate) async fn propose_once(&self, id: u64, command: Command) -> Result<Outcome, Error> {
        let id = id.to_le_bytes();
        Ok(on_any!(self, it => it.propose_once(id, command).await)?.outcome)
    }

    pub(crate) fn acknowledged_index(&self) -> u64 {
        on_any!(self, it => it.acknowledged_index())
    }

    pub(crate) async fn query(&self, register: u64) -> Result<Option<u64>, Error> {
        on_any!(self, it => it.query(Query::Register(register)).await)
    }

    /// Returns how many timers of all backlogs have fired.
    pub(crate) async fn fired_in_backlogs(&self) -> Result<u64, Error> {
        Ok(on_any!(self, it => it.query(Query::Backlogs).await)?.unwrap_or(0))
    }

    pub(crate) async fn count_records(&self) -> Result<usize, Error> {
        let count = on_any!(self, it => it.query(Query::Records).await)?;
        Ok(count.unwrap_or(0) as usize)
    }

    pub(crate) async fn wait_for_answer(&self, query: Query) -> Result<Option<u64>, Error> {
        on_any!(self, it => it.wait_for_answer(query).await)
    }

    pub(crate) async fn read<T>(&self, read: impl FnOnce(&Ledger) -> T) -> Result<T, Error> {
        on_any!(self, it => it.read(|state| read(state.as_ref())).await)
    }

    pub(crate) async fn read_local<T>(
        &self,
        index: u64,
        read: impl FnOnce(&Ledger) -> T,
    ) -> Result<(T, u64), Error> {
        on_any!(self, it => it.read_local(index, |state| read(state.as_ref())).await)
    }

    pub(crate) async fn wait_for(
        &self,
        holds: impl Fn(&Ledger) -> bool + Send + 'static,
    ) -> Result<(), Error> {
        on_any!(self, it => it.wait_for(move |state| holds(state.as_ref()).then_some(())).await)
    }

    pub(crate) async fn while_leading<F: Future>(
        &self,
        work: impl FnMut(u64) -> F,
    ) -> Result<F::Output, Error> {
        on_any!(self, it => it.while_leading(work).await)
    }
}
