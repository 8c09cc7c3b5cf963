//! Serves the application's encoded queries on the leader, for nodes that have no replica.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use openraft::metrics::Metric;
use openraft::storage::RaftStateMachine;
use openraft::{RaftTypeConfig, ReadPolicy};
use quicraft_transport::GroupId;
use tokio::time::{Instant, timeout_at};

use super::LocalRaft;
use super::outputs::{OutputRoom, Outputs, QueryOutput, Reserved};
use super::reads::Reader;
use crate::requests::forward::MemberError;

type Responding = BoxFuture<'static, Result<QueryOutput, NotServed>>;
type Respond = dyn Fn(Bytes, Instant, OutputRoom) -> Responding + Send + Sync;

/// The leader gives up on a query shortly before its deadline. The margin is the remaining time
/// divided by this value, and at most [`MARGIN_MAX`]. The caller then learns in time that the
/// leader works, and does not look for another leader.
const MARGIN_DIVISOR: u32 = 10;
const MARGIN_MAX: Duration = Duration::from_millis(200);

/// The reason why a query has no response.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "only Quicraft's crates use it")]
pub enum NotServed {
    /// The query cannot finish before its deadline.
    Overloaded,
    /// The caller should repeat the query, for this reason.
    NotNow(String),
}

/// A query that has reached this node.
pub(super) struct Incoming<'a> {
    pub(super) query: Bytes,
    pub(super) from: u64,
    pub(super) deadline: Instant,
    pub(super) outputs: &'a Outputs,
}

/// A function that responds to [queries](crate::GroupClient::query) from a group's local state
/// machine. Set it as [`GroupSpec::queries`](crate::GroupSpec::queries).
#[derive(Clone)]
pub struct Queries(Arc<Respond>);

impl fmt::Debug for Queries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Queries").finish_non_exhaustive()
    }
}

impl Queries {
    /// Wraps `respond`, which is called once the state machine reflects every write that was
    /// acknowledged before the query. The bytes come from a peer, so they may be invalid.
    ///
    /// After an error, the caller repeats the query until its deadline. To refuse a query, return
    /// a response that says so. The function may also be called twice for one query, if a large response
    /// has had to wait for the link.
    pub fn new<F>(respond: impl Fn(Bytes) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Bytes, String>> + Send + 'static,
    {
        Self::with_limits(move |query, _deadline, room| {
            respond(query)
                .map_ok(|output| room.admit(output))
                .map_err(NotServed::NotNow)
        })
    }

    /// Works like [`Queries::new`], for a function that also receives the query's deadline, and the
    /// room for its output.
    #[doc(hidden)]
    pub fn with_limits<F>(
        respond: impl Fn(Bytes, Instant, OutputRoom) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<QueryOutput, NotServed>> + Send + 'static,
    {
        Self(Arc::new(move |query, deadline, room| {
            respond(query, deadline, room).boxed()
        }))
    }

    /// Calls the function, and gives up shortly before the deadline.
    async fn respond(
        &self,
        group: GroupId,
        incoming: &Incoming<'_>,
    ) -> Result<(Bytes, Reserved), MemberError> {
        let left = incoming.deadline.saturating_duration_since(Instant::now());
        let deadline = incoming.deadline - MARGIN_MAX.min(left / MARGIN_DIVISOR);
        let run = |room| (self.0)(incoming.query.clone(), deadline, room);
        let output = incoming.outputs.produce(incoming.from, group, run);
        match timeout_at(deadline, output).await {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(NotServed::NotNow(reason))) => Err(MemberError::NotNow(reason)),
            Ok(Err(NotServed::Overloaded)) | Err(_) => Err(MemberError::Busy),
        }
    }

    /// Protocol rule M12: responds to a query, if this node is the leader.
    pub(super) async fn serve<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
        &self,
        raft: &LocalRaft<C, SM>,
        reader: &Reader<C, SM>,
        incoming: Incoming<'_>,
    ) -> Result<(Bytes, Reserved), MemberError> {
        let deadline = incoming.deadline;
        raft.timers.record_request();
        let point = reader.read_point(ReadPolicy::ReadIndex).await?;

        let respond = async {
            let wait = raft.wait(Some(deadline.saturating_duration_since(Instant::now())));
            let applied = Metric::Applied(Some(point.log_id().clone()));
            if wait.ge(applied, "a query").await.is_err() {
                let text = "its state machine has not caught up";
                return Err(MemberError::NotNow(text.to_owned()));
            }
            self.respond(raft.origin.id, &incoming).await
        };
        // Stop waiting if another node becomes the leader, because the state machine may be stuck,
        // and a caller without a replica does not notice the election.
        let response = tokio::select! {
            biased;
            response = respond => response?,
            leader = raft.until_replaced() => return Err(MemberError::NotLeader(Some(leader))),
        };

        // A replica that has stopped may have lost its files during the query.
        if raft.origin.is_closed() {
            return Err(MemberError::NotNow(raft.origin.stopped().to_string()));
        }
        raft.origin
            .accepts()
            .map_err(|error| MemberError::NotNow(error.to_string()))?;
        Ok(response)
    }
}
