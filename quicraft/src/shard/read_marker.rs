//! Lets the reads of a replica share the marker that fires their overdue timers.

use std::sync::{Mutex, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use openraft::ReadPolicy;
use quicraft_manager::{Group, RequestError};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::entry::{Response, Types};
use super::limits::TIMEOUT;
use super::releases::{Active, commit_marker};
use super::state::ShardMachine;

/// A marker that the local replica has applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marker {
    pub(super) proposed_at: Instant,
    /// The shard's time at the marker.
    pub(super) time: u64,
}

impl Marker {
    pub(super) async fn commit(
        group: &Group<Types, ShardMachine>,
        deadline: Instant,
    ) -> Result<Self, RequestError> {
        let proposed_at = Instant::now();
        let proposed = commit_marker(group, Active::NONE, deadline).await?;
        group.read(ReadPolicy::ReadIndex, deadline).await?;
        // The fencing token of a shard that has a time is that time.
        let time = match proposed.response {
            Response::Token(time) => time,
            _ => 0,
        };
        Ok(Self { proposed_at, time })
    }
}

/// A marker in flight, which resolves to `None` if it fails.
pub(super) type PendingMarker = Shared<BoxFuture<'static, Option<Marker>>>;

/// The latest marker that the reads of a replica have asked for.
#[derive(Debug, Default)]
pub(super) struct ReadMarker(Mutex<Option<PendingMarker>>);

impl ReadMarker {
    /// Returns the marker that is in flight, or starts one. It runs in its own task, so that it does
    /// not depend on any caller.
    pub(super) fn share(
        &self,
        group: &Group<Types, ShardMachine>,
        runtime: &Handle,
    ) -> PendingMarker {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pending) = latest.as_ref().filter(|marker| marker.peek().is_none()) {
            return pending.clone();
        }

        let group = group.clone();
        let commit = async move { Marker::commit(&group, Instant::now() + TIMEOUT).await.ok() };
        let task = AbortOnDropHandle::new(runtime.spawn(commit.boxed()));
        let pending = task.map(|result| result.ok().flatten()).boxed().shared();
        latest.insert(pending).clone()
    }
}
