//! A typed wrapper around [`GroupClient`] for proposing to a group without a local state machine.

use std::fmt;
use std::marker::PhantomData;

use openraft::raft::linearizable_read::ReadLogId;
use openraft::{RaftTypeConfig, ReadPolicy};
use tokio::time::Instant;

use super::{GroupClient, Held, Proposed, RequestOptions};
use crate::RequestError;

/// A typed handle to a group that this node does not need to host. If this node does host the
/// group, the local replica is treated like any other member.
///
/// May be cloned to obtain another handle to the same group. Dropping a handle does not stop
/// anything.
pub struct RemoteGroup<C> {
    client: GroupClient,
    types: PhantomData<fn() -> C>,
}

impl<C> Clone for RemoteGroup<C> {
    fn clone(&self) -> Self {
        Self::new(self.client.clone())
    }
}

impl<C> fmt::Debug for RemoteGroup<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemoteGroup").field(&self.client).finish()
    }
}

impl<C> RemoteGroup<C> {
    pub(crate) const fn new(client: GroupClient) -> Self {
        Self {
            client,
            types: PhantomData,
        }
    }

    /// Returns the untyped handle to the same group.
    pub const fn far(&self) -> &GroupClient {
        &self.client
    }
}

impl<C: RaftTypeConfig> RemoteGroup<C> {
    /// Proposes a command and returns the result of applying it on the leader, like
    /// [`Group::propose`](crate::Group::propose).
    ///
    /// # Errors
    ///
    /// Returns a [`RequestError`]. The command may have been applied only if the error is
    /// [`RequestError::Unknown`] or [`RequestError::Failed`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the command may have been applied already, or may be applied
    /// later.
    pub async fn propose(
        &self,
        command: C::D,
        options: RequestOptions,
    ) -> Result<Proposed<C>, RequestError> {
        self.propose_holding(command, options, None).await
    }

    pub(crate) fn propose_holding(
        &self,
        command: C::D,
        options: RequestOptions,
        held: Held,
    ) -> impl Future<Output = Result<Proposed<C>, RequestError>> {
        self.client.propose(command, options, None, held)
    }

    /// Asks the leader for a read point, which is a log ID at or after every entry committed so
    /// far. The leader confirms with a majority that it still leads before it responds.
    pub(crate) async fn read_point(&self, deadline: Instant) -> Result<ReadLogId<C>, RequestError> {
        let (_leader, point) = self
            .client
            .read_point(&ReadPolicy::ReadIndex, deadline)
            .await?;
        Ok(point)
    }
}
