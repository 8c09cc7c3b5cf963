//! Deprecated names of items that have been renamed.

use quicraft_transport::GroupId;

use crate::requests::forward::GroupClient;
use crate::{
    ClusterSpec, GroupName, GroupResult, GroupStopped, NewGroup, OperationError, RaftManager,
};

/// The former name of [`GroupClient`].
#[deprecated(since = "0.1.2", note = "renamed to `GroupClient`")]
#[doc(hidden)]
pub type FarGroup = GroupClient;

impl RaftManager {
    /// The former name of [`RaftManager::stop_group`].
    ///
    /// # Errors
    ///
    /// See [`RaftManager::stop_group`].
    #[deprecated(since = "0.1.2", note = "renamed to `stop_group`")]
    #[doc(hidden)]
    pub async fn remove_group(&self, name: &GroupName) -> Result<(), OperationError> {
        self.stop_group(name).await
    }

    /// The former name of [`RaftManager::group_client`].
    #[deprecated(since = "0.1.2", note = "renamed to `group_client`")]
    #[doc(hidden)]
    pub fn far_group(
        &self,
        name: GroupName,
        id: GroupId,
        members: impl Fn() -> Vec<u64> + Send + Sync + 'static,
    ) -> GroupClient {
        self.group_client(name, id, members)
    }

    /// The former name of [`RaftManager::shutdown`].
    #[deprecated(since = "0.1.2", note = "renamed to `shutdown`")]
    #[doc(hidden)]
    pub async fn shut_down(&self) -> Vec<GroupResult<GroupStopped>> {
        self.shutdown().await
    }
}

impl ClusterSpec {
    /// The former name of [`ClusterSpec::force_bootstrap`].
    #[deprecated(since = "0.1.2", note = "renamed to `force_bootstrap`")]
    #[doc(hidden)]
    pub const fn force_found(self) -> Self {
        self.force_bootstrap()
    }
}

impl NewGroup {
    /// The former name of [`NewGroup::bootstrapped_by`].
    #[deprecated(since = "0.1.2", note = "renamed to `bootstrapped_by`")]
    #[doc(hidden)]
    pub const fn founded_by(self, node: u64) -> Self {
        self.bootstrapped_by(node)
    }
}
