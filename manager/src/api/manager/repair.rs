//! The methods that repair groups that have lost their majority.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::RaftManager;
use crate::cluster::operations::repair;
use crate::data::data_loss::RepairReport;
use crate::data::error::ClusterError;
use crate::{ChangeOptions, GroupName};

impl RaftManager {
    /// Reports which groups a [repair](Self::repair) would force to continue without their
    /// majority, and which writes they may lose. This changes nothing.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotRepaired`] if one of the `lost` nodes still reaches a survivor, if
    /// every affected group may depend on another node that is down, or if `backup` is not an intact
    /// backup of this cluster. Returns [`ClusterError::ReadingBackup`] if `backup` is not verified by `deadline`.
    /// Returns [`ClusterError::Meta`] if the `meta` group has no majority, which needs a
    /// [recovery](crate::recovery).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn plan_repair(
        &self,
        lost: &BTreeSet<u64>,
        backup: Option<&Path>,
        deadline: Instant,
    ) -> Result<RepairReport, ClusterError> {
        self.plan_repair_boxed(lost, backup, deadline).await
    }

    fn plan_repair_boxed<'a>(
        &'a self,
        lost: &'a BTreeSet<u64>,
        backup: Option<&'a Path>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<RepairReport, ClusterError>> {
        Box::pin(async move { repair::plan(&*self.membership()?, lost, backup, deadline).await })
    }

    /// Permanently removes the `lost` nodes, and forces every group that needs them for a majority
    /// to continue without them. All other groups keep serving. **This can lose acknowledged
    /// writes**, so show [`plan_repair`](Self::plan_repair) to an operator first.
    ///
    /// A group continues from its most recent surviving log, or from `backup` if that is more recent.
    /// The file must stay on this node until the repair has ended. A group without any copy starts
    /// empty, and an outvoted replica is used only if there is no other copy. With a replication
    /// factor, the missing replicas are then rebuilt in the background.
    ///
    /// Each group is decided separately. The repair waits for a group that may depend on another node
    /// that is down, until that node returns or is repaired too. It leaves a lost group alone if one
    /// of its replicas has failed; see [`repair_deleting`](Self::repair_deleting).
    ///
    /// A repair cannot be cancelled. While it is in progress, another call on any node joins the
    /// same repair. The first call's backup stays in use, unless the node that holds the backup is
    /// lost too.
    ///
    /// The survivors refuse a lost node that returns. But if a majority of a group's voters returns,
    /// it serves the old group to any client that still reaches it.
    ///
    /// # Errors
    ///
    /// See [`plan_repair`](Self::plan_repair). After [`ClusterError::RepairUnfinished`], the cluster
    /// finishes the repair by itself. Returns [`ClusterError::Aborted`] if the backup turns out to be
    /// damaged, or if a lost group has a failed replica. The lost nodes then stay removed, so
    /// fix the cause and call this method again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the repair is either not begun or finished by the cluster. It is safe
    /// to call again.
    pub async fn repair(
        &self,
        lost: BTreeSet<u64>,
        backup: Option<&Path>,
        options: &ChangeOptions,
    ) -> Result<(), ClusterError> {
        self.repair_boxed(lost, backup, &BTreeMap::new(), options)
            .await
    }

    /// Works like [`repair`](Self::repair), but may also delete and rebuild failed replicas, which
    /// can have more recent writes than any other copy. For each group, `deletions` names the node
    /// whose replica may be deleted, as the plan has
    /// [announced](crate::recovery::GroupRecovery::failed) it.
    ///
    /// # Errors
    ///
    /// See [`repair`](Self::repair).
    ///
    /// # Cancel safety
    ///
    /// See [`repair`](Self::repair).
    pub async fn repair_deleting(
        &self,
        lost: BTreeSet<u64>,
        backup: Option<&Path>,
        deletions: &BTreeMap<GroupName, u64>,
        options: &ChangeOptions,
    ) -> Result<(), ClusterError> {
        self.repair_boxed(lost, backup, deletions, options).await
    }

    fn repair_boxed<'a>(
        &'a self,
        lost: BTreeSet<u64>,
        backup: Option<&'a Path>,
        deletions: &'a BTreeMap<GroupName, u64>,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<(), ClusterError>> {
        Box::pin(async move {
            repair::repair(&*self.membership()?, lost, backup, deletions, options).await
        })
    }
}
