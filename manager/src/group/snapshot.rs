//! Opens an up-to-date snapshot of a running group, for a backup or for a replica that has lost
//! its state.
//!
//! The snapshot is built through openraft rather than directly on the state machine, because a
//! state machine may assume that only one snapshot is built at a time.

use std::io;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftMetrics;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig, ReadPolicy};
use quicraft_storage::Copies;
use quicraft_transport::openraft_010::SnapshotIo;
use tokio::time::{Instant, timeout_at};

use super::local_raft::first_metrics;
use super::{Group, LocalRaft};
use crate::data::backup::{GroupSnapshot, LEADER_WAIT, RaftHead, SNAPSHOT_RETRY};
use crate::{FactoryError, OperationError};

type Opening = BoxFuture<'static, Result<GroupSnapshot, OperationError>>;

/// The writes that a snapshot must contain.
#[derive(Clone, Copy, Debug)]
pub(super) enum Covers {
    /// All that have been acknowledged. This needs a majority.
    Acknowledged,
    /// All that this replica has applied. If a snapshot for a copy is being written or has not been
    /// read yet, the writes in that snapshot are enough.
    Applied,
}

/// A function that opens a snapshot of a group. It hides the type of the group's [`SnapshotIo`].
pub(super) type OpenSnapshot<C, SM> =
    Box<dyn Fn(Group<C, SM>, Covers, Instant) -> Opening + Send + Sync>;

/// Returns a function that opens a group's snapshots with `snapshots`.
pub(super) fn opener<C, SM, S>(snapshots: S) -> OpenSnapshot<C, SM>
where
    C: RaftTypeConfig,
    C::D: Clone,
    SM: RaftStateMachine<C>,
    S: SnapshotIo<Data = SM::SnapshotData> + Clone,
{
    Box::new(move |group, covers, deadline| {
        let snapshots = snapshots.clone();
        let started = Instant::now();
        async move {
            match timeout_at(deadline, open(&group, &snapshots, covers)).await {
                Ok(opened) => opened.map_err(|error| group.inner.client.origin.failed(error)),
                Err(_) => Err(group.inner.client.origin.timed_out(started.elapsed())),
            }
        }
        .boxed()
    })
}

/// Builds snapshots until one has the entry at the index `needed`.
pub(super) async fn build<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
    needed: Option<u64>,
) -> Result<(), FactoryError> {
    let is_built = move |metrics: &RaftMetrics<C>| metrics.snapshot.index() >= needed;
    let build = async {
        while !is_built(&raft.now.borrow_watched()) {
            raft.trigger().snapshot().await?;
            // If the Raft has stopped, the next request fails.
            let wait = raft.wait(Some(SNAPSHOT_RETRY));
            drop(wait.metrics(is_built, "a snapshot for a backup").await);
        }
        Ok(())
    };
    let built = raft.unless_snapshot_fails(build).await;
    Ok(built.map_err(|error| error.to_string())?)
}

async fn open<C, SM, S>(
    group: &Group<C, SM>,
    snapshots: &S,
    covers: Covers,
) -> Result<GroupSnapshot, FactoryError>
where
    C: RaftTypeConfig,
    C::D: Clone,
    SM: RaftStateMachine<C>,
    S: SnapshotIo<Data = SM::SnapshotData>,
{
    let raft = &group.inner.raft;
    // Fail immediately if the Raft has stopped. The read below would first wait for a leader,
    // although a stopped replica can never catch up.
    let running = raft.now.borrow_watched().running_state.clone();
    running.map_err(|error| error.to_string())?;

    let needed = match covers {
        Covers::Acknowledged => {
            let deadline = Instant::now() + LEADER_WAIT;
            Some(group.read(ReadPolicy::ReadIndex, deadline).await?)
        }
        Covers::Applied => {
            group.check_serving()?;
            let started = first_metrics(raft).await;
            started.map_err(|error| error.to_string())?;

            let metrics = raft.now.borrow_watched();
            // A caller that asks again gets the snapshot that its first request has caused.
            if raft.copies.as_ref().is_some_and(Copies::is_preparing) {
                metrics.snapshot.index()
            } else {
                metrics.last_applied.index()
            }
        }
    };
    build(raft, needed).await?;

    let open_current = || async {
        let snapshot = raft
            .get_snapshot()
            .await
            .map_err(|error| io::Error::other(error.to_string()))?
            .filter(|snapshot| snapshot.meta.last_log_id.index() >= needed)
            .ok_or_else(|| {
                io::Error::other("the state machine did not keep the snapshot that it built")
            })?;
        let term = raft.now.borrow_watched().current_term;
        let head = RaftHead::<C>::new(term, snapshot.meta);
        let opened = GroupSnapshot::of(group.name().clone(), group.id(), &head)?;
        opened.with_data(snapshots, snapshot.snapshot).await
    };
    // The caller's deadline bounds this loop.
    loop {
        match open_current().await {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            opened => return Ok(opened?),
        }
    }
}
