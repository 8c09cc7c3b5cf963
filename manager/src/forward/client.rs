//! An untyped client that sends requests to a group's leader. Requests bypass the network if this
//! node is the leader.

use std::fmt;
use std::sync::Arc;

use quicraft_transport::GroupId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::ask::{Nowhere, Question};
use super::{Guide, MemberError, Origin, encoded, method};
use crate::{
    Changed, Comparison, GroupGoal, GroupName, GroupProgress, GroupRefusal, GroupStep,
    OperationError, RequestError, Transferred,
};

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
            let group = self.name().clone();
            return Err(OperationError::InvalidNode { group, source });
        }
        // Adding a node checks every group, which must not give each idle group a time series.
        let is_step = |it: &Result<Changed, _>| !matches!(it, Ok(it) if it.step == GroupStep::Done);
        self.accepted(
            self.request(method::CHANGE, &goal, deadline, is_step)
                .await?,
        )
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
        Ok(self
            .request(method::PROGRESS, &(), deadline, |_| true)
            .await?
            .1)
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
        self.accepted(
            self.request(method::TRANSFER, &to, deadline, |_| true)
                .await?,
        )
    }

    /// Asks the leader to compare the group's replicas.
    pub(crate) async fn compare(&self, deadline: Instant) -> Result<Comparison, OperationError> {
        // Every group is compared eventually, which must not give each one a time series.
        let compared = self.request(method::COMPARE, &(), deadline, |_| false);
        Ok(compared.await?.1)
    }

    /// Sends a request to the leader, and returns the leader's ID and its response.
    async fn request<T: DeserializeOwned>(
        &self,
        method: u16,
        what: &(impl Serialize + Sync),
        deadline: Instant,
        is_measured: fn(&T) -> bool,
    ) -> Result<(u64, T), RequestError> {
        let question = Question {
            method,
            // Each of these requests names a desired state, so sending it twice is harmless.
            repeatable: true,
            deadline,
            here: None::<Nowhere>,
            body: &|_| encoded(what).map_err(|error| MemberError::Unsendable(error.to_string())),
        };
        self.ask(&question, is_measured).await
    }

    fn accepted<T>(
        &self,
        (leader, answer): (u64, Result<T, GroupRefusal>),
    ) -> Result<T, OperationError> {
        answer.map_err(|refusal| OperationError::Refused {
            group: self.name().clone(),
            leader: self.origin.node_at(leader),
            refusal,
        })
    }
}
