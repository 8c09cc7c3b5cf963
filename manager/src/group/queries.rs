//! Serves the application's encoded queries on the leader, for nodes that have no replica.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::metrics::Metric;
use openraft::storage::RaftStateMachine;
use openraft::{RaftTypeConfig, ReadPolicy};
use tokio::time::Instant;

use super::LocalRaft;
use super::reads::Reader;
use crate::requests::forward::MemberError;

type Respond = dyn Fn(Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync;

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
    /// a response that says so.
    pub fn new<F>(respond: impl Fn(Bytes) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Bytes, String>> + Send + 'static,
    {
        Self(Arc::new(move |query| respond(query).boxed()))
    }

    /// Protocol rule M12: responds to `query`, if this node is the leader.
    pub(super) async fn serve<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
        &self,
        raft: &LocalRaft<C, SM>,
        reader: &Reader<C, SM>,
        query: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, MemberError> {
        let not_now = |error: &dyn fmt::Display| MemberError::NotNow(error.to_string());
        raft.timers.record_request();
        let point = reader.read_point(ReadPolicy::ReadIndex).await?;
        let respond = async {
            let wait = raft.wait(Some(deadline.saturating_duration_since(Instant::now())));
            let applied = Metric::Applied(Some(point.log_id().clone()));
            let applied = wait.ge(applied, "a query").await;
            applied.map_err(|_| not_now(&"its state machine has not caught up"))?;
            (self.0)(query).await.map_err(MemberError::NotNow)
        };
        // The state machine may be stuck, and a caller without a replica sees no election.
        let response = tokio::select! {
            biased;
            response = respond => response?,
            leader = raft.until_replaced() => return Err(MemberError::NotLeader(Some(leader))),
        };
        // A replica that has stopped may have lost its files during the query.
        match raft.origin.is_closed() {
            true => Err(not_now(&raft.origin.stopped())),
            false => raft.origin.accepts().map_err(|error| not_now(&error)),
        }?;
        Ok(response)
    }
}
