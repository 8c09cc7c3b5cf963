//! An untyped client that queues requests for a group's leader, and waits for their results.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quicraft_transport::GroupId;
use quicraft_transport::internal::{Codec as _, RaftCodec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::group_queue::GroupQueue;
use super::pending::{Pending, Question, Response, Served};
use super::{Guide, MemberError, Origin, encoded, method};
use crate::data::change::{Changed, GroupGoal, GroupStep, JointChange};
use crate::requests::trace::Trace;
use crate::{GroupName, GroupProgress, GroupRefusal, OperationError, RequestError, Transferred};

/// Includes a request in the metrics, whatever its response is.
pub(super) const ALWAYS_MEASURED: fn(&[u8]) -> bool = |_| true;

/// Leaves a request out of the metrics, unless it fails.
const NEVER_MEASURED: fn(&[u8]) -> bool = |_| false;

/// An untyped handle for administering a group from any node, including nodes that do not host it.
///
/// May be cloned to obtain another handle to the same group. All clones share one
/// [`RaftManagerConfig::requests_max`](crate::RaftManagerConfig::requests_max) limit and one cached
/// leader. Dropping a handle does not stop anything.
#[derive(Clone)]
pub struct GroupClient {
    pub(crate) origin: Arc<Origin>,
    pub(super) guide: Arc<dyn Guide>,
    /// Whether this client finds the leader through the local Raft. If so, a failure of the local
    /// Raft is returned to the caller, and the request is not retried on another member.
    pub(super) is_hosted: bool,
}

impl fmt::Debug for GroupClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupClient")
            .field("name", self.name())
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

impl GroupClient {
    pub(crate) fn new(
        origin: impl Into<Arc<Origin>>,
        guide: Arc<dyn Guide>,
        is_hosted: bool,
    ) -> Self {
        Self {
            origin: origin.into(),
            guide,
            is_hosted,
        }
    }

    /// Returns the group's name.
    pub fn name(&self) -> &GroupName {
        &self.origin.name
    }

    /// Returns the group ID used on the wire.
    pub fn id(&self) -> GroupId {
        self.origin.id
    }

    /// Returns the node to which this node sends the group's requests, because it believes that node to
    /// be the leader. This makes no request, so the result may be outdated.
    ///
    /// Returns `None` while no leader is known. A node without a replica knows the leader only after one of
    /// its requests has been served.
    pub fn leader(&self) -> Option<u64> {
        self.guide.leader()
    }

    /// Asks the group's leader to take one step towards `goal`. See
    /// [`GroupOperations::change`](crate::GroupOperations::change).
    ///
    /// # Errors
    ///
    /// Returns an [`OperationError`]. Use [`OperationError::is_retryable`] to decide whether to
    /// retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the step may or may not be taken. It is safe to call again.
    pub async fn change(
        &self,
        goal: GroupGoal,
        deadline: Instant,
    ) -> Result<Changed, OperationError> {
        if let Err(source) = goal.node.validate() {
            return Err(OperationError::InvalidNode {
                group: self.name().clone(),
                source,
            });
        }
        // Measure only the requests that had something to change. Adding a node checks every group,
        // and that must not create a metrics time series for each idle group.
        let is_step = |result: &[u8]| {
            let result = RaftCodec::decode::<Result<Changed, GroupRefusal>>(result);
            !matches!(result, Ok(Ok(changed)) if changed.step == GroupStep::Done)
        };
        let (leader, response) = self
            .request(method::CHANGE, &goal, deadline, is_step)
            .await?;
        self.unless_refused(leader, response)
    }

    /// Asks the group's leader to take one step towards `goal`, unless that step changes a vote.
    pub(crate) async fn prepare(
        &self,
        goal: &GroupGoal,
        deadline: Instant,
    ) -> Result<Changed, OperationError> {
        let (leader, response) = self
            .request(method::PREPARE, goal, deadline, ALWAYS_MEASURED)
            .await?;
        self.unless_refused(leader, response)
    }

    /// Asks the group's leader to take one step of a joint change.
    pub(crate) async fn set_voters(
        &self,
        change: &JointChange,
        deadline: Instant,
    ) -> Result<GroupStep, OperationError> {
        let (leader, response) = self
            .request(method::SET_VOTERS, change, deadline, ALWAYS_MEASURED)
            .await?;
        self.unless_refused(leader, response)
    }

    /// Returns the group's membership and replication progress, as seen by its leader. See
    /// [`GroupOperations::progress`](crate::GroupOperations::progress).
    ///
    /// # Errors
    ///
    /// Returns an [`OperationError`]. Use [`OperationError::is_retryable`] to decide whether to
    /// retry.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn progress(&self, deadline: Instant) -> Result<GroupProgress, OperationError> {
        let (_leader, progress) = self
            .request(method::PROGRESS, &(), deadline, ALWAYS_MEASURED)
            .await?;
        Ok(progress)
    }

    /// Transfers leadership to the voter `to`. See
    /// [`GroupOperations::transfer`](crate::GroupOperations::transfer).
    ///
    /// # Errors
    ///
    /// Returns an [`OperationError`]. Use [`OperationError::is_retryable`] to decide whether to
    /// retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, leadership may or may not be transferred.
    pub async fn transfer(
        &self,
        to: u64,
        deadline: Instant,
    ) -> Result<Transferred, OperationError> {
        let (leader, response) = self
            .request(method::TRANSFER, &to, deadline, ALWAYS_MEASURED)
            .await?;
        self.unless_refused(leader, response)
    }

    /// Makes a linearizable read on the leader, whose [`Queries`](crate::Queries) function receives
    /// `query` and provides the response. Each must fit in a
    /// [frame](quicraft_transport::TransportConfig::frame_bytes_max).
    ///
    /// # Errors
    ///
    /// Returns a [`RequestError`]. A query has no side effects, so it is always safe to retry. A
    /// leader without such a function refuses the query until the deadline.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn query(&self, query: Bytes, deadline: Instant) -> Result<Bytes, RequestError> {
        let question = Question::encoded(method::QUERY, query, deadline, ALWAYS_MEASURED);
        let served = self.ask(&self.origin.queries, question).await?;
        let (_leader, output) = self.decode(served)?;
        Ok(output)
    }

    /// Works like [`GroupClient::query`], for a query whose response the leader holds back on purpose.
    /// Its duration is left out of the metrics.
    ///
    /// # Errors
    ///
    /// See [`GroupClient::query`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn long_poll(&self, query: Bytes, deadline: Instant) -> Result<Bytes, RequestError> {
        let question = Question::encoded(method::QUERY, query, deadline, NEVER_MEASURED);
        let served = self.ask(&Arc::default(), question).await?;
        let (_leader, output) = self.decode(served)?;
        Ok(output)
    }

    /// Sends a request to the leader, and returns the leader's ID and its response. The request has a
    /// queue of its own, so that it does not wait behind others that the leader refuses.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        method: u16,
        request: &(impl Serialize + Sync),
        deadline: Instant,
        is_measured: fn(&[u8]) -> bool,
    ) -> Result<(u64, T), RequestError> {
        let body = encoded(request).map_err(|error| {
            self.origin
                .error(self.origin.me(), MemberError::Unsendable(error.to_string()))
        })?;
        let question = Question::encoded(method, body, deadline, is_measured);
        let served = self.ask(&Arc::default(), question).await?;
        self.decode(served)
    }

    /// Adds a request to `queue`, and waits for its result. From here on, the node's own tasks do all
    /// the work, so no other request depends on whether this future is polled.
    pub(super) async fn ask(
        &self,
        queue: &Arc<GroupQueue>,
        question: Question,
    ) -> Result<Served, RequestError> {
        let origin = &*self.origin;
        let method = question.method;
        let permit = match method {
            method::PROPOSE | method::READ_POINT | method::QUERY => {
                origin.check_cluster().and_then(|()| origin.admit())
            }
            // Skip the cluster check, because the node must still be able to transfer leadership.
            _ => origin.admit(),
        };
        let permit = permit.inspect_err(|error| origin.meter.record(method, Err(error)))?;

        let (caller, result) = oneshot::channel();
        let number = queue.push(Pending {
            client: self.clone(),
            question,
            started: Instant::now(),
            number: 0,
            lost: None,
            trace: Trace::current(),
            permit,
            caller,
        });

        let mut waiting = Waiting {
            result,
            origin,
            queue,
            method,
            number,
        };
        (&mut waiting.result).await.unwrap_or_else(|_| {
            let text = "the runtime of this node has shut down".to_owned();
            Err(origin.error(origin.me(), MemberError::Unknown(text)))
        })
    }

    /// Decodes a result that has one of the manager's own types. Also returns the responding node.
    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        served: Served,
    ) -> Result<(u64, T), RequestError> {
        let reason = match served.response {
            Response::Encoded(bytes) => match RaftCodec::decode(&bytes) {
                Ok(result) => return Ok((served.node, result)),
                Err(error) => error.in_full(),
            },
            Response::Written(_) => "it responded as if to a proposal".to_owned(),
        };
        Err(self.origin.error(served.node, MemberError::Unknown(reason)))
    }

    /// Returns the result in the `response` of `leader`, or converts its refusal to an error.
    fn unless_refused<T>(
        &self,
        leader: u64,
        response: Result<T, GroupRefusal>,
    ) -> Result<T, OperationError> {
        response.map_err(|refusal| OperationError::Refused {
            group: self.name().clone(),
            leader: self.origin.node_at(leader),
            refusal,
        })
    }
}

/// The caller's end of a request. Dropping it cancels a request that is still queued.
struct Waiting<'a> {
    result: oneshot::Receiver<Result<Served, RequestError>>,
    origin: &'a Origin,
    queue: &'a GroupQueue,
    method: u16,
    number: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.result.is_terminated() {
            return;
        }
        // Close the channel first, so that a request in flight is not queued again.
        self.result.close();
        if self.result.is_empty() {
            self.queue.withdraw(self.number);
            self.origin.meter.record_dropped(self.method);
        }
    }
}
