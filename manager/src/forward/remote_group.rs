//! The typed face of a [`GroupClient`], without the state machine: proposals to a group, wherever it runs.

use std::fmt;
use std::marker::PhantomData;

use futures_util::future::Ready;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::{RaftTypeConfig, ReadPolicy};
use tokio::time::Instant;

use super::ask::Nowhere;
use super::{GroupClient, MemberError, ProposeHere, Proposed, RequestOptions, Written};
use crate::RequestError;

/// A group that this node does not host, with its types. Cloning gives another handle on the same
/// one. Where this node hosts it after all, it is asked like any other member.
///
/// Dropping it stops nothing.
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

    /// The same group without its types.
    pub const fn far(&self) -> &GroupClient {
        &self.client
    }
}

impl<C: RaftTypeConfig> RemoteGroup<C> {
    /// Proposes a command, and returns what applying it on the leader gave; as
    /// [`Group::propose`](crate::Group::propose).
    ///
    /// # Errors
    ///
    /// [`RequestError`]; [`RequestError::Unknown`] is the only one after which the command may have
    /// been run, beside [`RequestError::Failed`].
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the command may have been run or not, and may still be.
    pub async fn propose(
        &self,
        command: C::D,
        options: RequestOptions,
    ) -> Result<Proposed<C>, RequestError> {
        let nowhere =
            None::<ProposeHere<fn(&C::D, usize) -> Ready<Result<Written<C>, MemberError>>>>;
        self.client.propose(command, options, nowhere).await
    }

    /// An entry that the group's leader has, which a majority confirms, and all that is committed before.
    pub(crate) async fn read_point(&self, deadline: Instant) -> Result<ReadLogId<C>, RequestError> {
        let nowhere = None::<Nowhere>;
        let point = self
            .client
            .read_point(ReadPolicy::ReadIndex, deadline, nowhere);
        Ok(point.await?.1)
    }
}
