//! Serves the requests of a repair on one surviving node (protocol rule M18).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use quicraft_transport::internal::lock;
use quicraft_transport::{NodeId, Standing};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::backups::{Backups, Unread};
use super::messages::{Inspect, Inspected, Inspection, NotInspected, TakeOver};
use crate::cluster::records::inventory::Inventory;
use crate::cluster::replicas::Replicas;
use crate::cluster::{AskError, Cluster};
use crate::data::backup::{BackupError, FileReader, GroupHead};
use crate::data::meta::MetaCommand;
use crate::data::operations::{Intent, OperationCommand, Outcome, Repaired};
use crate::group::{BackupChanged, NewestLogs, Repairable, Takeover};
use crate::{ClusterError, FactoryError, GroupName};

/// The reason why a node has not taken over its groups.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TakeOverError {
    #[error("it is still taking groups over")]
    Busy,
    #[error("it is shutting down")]
    ShuttingDown,
    /// The backup or one of the replicas has failed, or the repair has ended.
    #[error("{0}")]
    Failed(FactoryError),
    /// The request to another node has failed.
    #[error(transparent)]
    Request(AskError),
}

/// This node's part in repairs.
pub(crate) struct RepairService {
    cluster: Arc<Cluster>,
    inventory: Arc<Inventory>,
    replicas: Arc<Replicas>,
    pub(super) backups: Backups,
    /// The IDs of the groups that this node is taking over, until it has finished all of them.
    ///
    /// A takeover adds its groups to this set before it checks that its repair is in progress, and
    /// an inspection reports no state for a group in the set. A later repair therefore either waits
    /// for the takeover, or has ended the earlier repair in time to stop the takeover. The later
    /// repair can never choose a second source.
    taking: Mutex<BTreeSet<u64>>,
}

impl RepairService {
    pub(in crate::cluster) fn new(
        cluster: &Arc<Cluster>,
        inventory: &Arc<Inventory>,
        replicas: &Arc<Replicas>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            inventory: Arc::clone(inventory),
            replicas: Arc::clone(replicas),
            backups: Backups::default(),
            taking: Mutex::default(),
        })
    }

    fn replica(&self, name: &GroupName, id: u64) -> Result<Arc<dyn Repairable>, FactoryError> {
        let replica = lock(&self.cluster.local.repairable).get(name).cloned();
        match replica {
            Some(replica) if replica.id().get() == id => Ok(replica),
            _ => Err("its replica is not running".into()),
        }
    }

    /// Describes every replica on this node, unless a lost node could still change them.
    pub(crate) async fn inspect(
        &self,
        request: &Inspect,
        deadline: Instant,
    ) -> Result<Inspection, ClusterError> {
        let cluster = &self.cluster;
        let state = cluster.current_state(deadline).await?;
        if let Some(node) = self.connected_lost_node(request) {
            return Ok(Inspection {
                connected: Some(node.get()),
                replicas: BTreeMap::new(),
            });
        }

        let stored = self.inventory.stored();
        let deadline = cluster.reply_deadline(deadline);
        let mut inspections = Vec::new();
        for (name, group) in &state.groups {
            if group.role(cluster.me()).is_some() || stored.contains_key(&group.id) {
                inspections.push(async move {
                    let inspected = self.inspect_group(name, group.id, request, deadline).await;
                    (group.id, inspected)
                });
            }
        }
        Ok(Inspection {
            connected: None,
            replicas: join_all(inspections).await.into_iter().collect(),
        })
    }

    /// Returns a node that `request` names as lost, but that can still reach this node.
    fn connected_lost_node(&self, request: &Inspect) -> Option<NodeId> {
        let transport = self.cluster.transport();
        request
            .lost
            .iter()
            .filter_map(|&node| NodeId::new(node).ok())
            .find(|&node| {
                let is_admitted = transport.roster().standing(node) != Standing::Removed;
                if node == transport.node_id() {
                    return true;
                }
                let is_wrongly_admitted = is_admitted && request.is_final;
                is_wrongly_admitted || transport.peer(node).is_linked()
            })
    }

    /// Describes the replica of one group, and starts deleting the replica if it has failed and the
    /// repair waits for its deletion.
    async fn inspect_group(
        &self,
        name: &GroupName,
        id: u64,
        request: &Inspect,
        deadline: Instant,
    ) -> Result<Inspected, NotInspected> {
        if self.replicas.is_given_up(name, id) {
            self.replicas.delete(name.clone(), id);
        }
        if lock(&self.taking).contains(&id) {
            return Err(NotInspected::TakingOver);
        }

        let failed = |error: FactoryError| NotInspected::Other(error.to_string());
        let replica = self.replica(name, id).map_err(failed)?;
        let state = match timeout_at(deadline, replica.inspect()).await {
            Ok(state) => state.map_err(failed)?,
            Err(_) => return Err(failed("its replica does not respond".into())),
        };
        let positions = request
            .positions
            .get(&id)
            .map(Vec::as_slice)
            .unwrap_or_default();
        let ranks = replica.rank(positions).map_err(failed)?;
        Ok((state, ranks))
    }

    /// Returns the groups in the backup of the repair `operation`, which is a file on this node.
    pub(crate) async fn backup_contents(
        &self,
        operation: u64,
        deadline: Instant,
    ) -> Result<Vec<GroupHead>, Unread> {
        let cluster = &self.cluster;
        let state = cluster.meta.state();
        match state.operations.get(operation).map(|repair| &repair.intent) {
            Some(Intent::Repair {
                backup: Some((node, path)),
                ..
            }) if *node == cluster.me() => {
                let deadline = cluster.reply_deadline(deadline);
                let file = self.backups.open(cluster, path, deadline).await?;
                Ok(file.heads.clone())
            }
            _ => Err(Unread::Pending("it does not know the repair".to_owned())),
        }
    }

    /// Ends the repair `id` as failed if `unread` says that its backup is unusable. Returns the
    /// reason why the repair is waiting, or why it has failed.
    pub(super) async fn give_up_on(&self, id: u64, unread: Unread) -> Unread {
        let Unread::Unusable(cause) = unread else {
            return unread;
        };
        let reason = format!("{cause}; run the repair again, with or without a backup");
        self.fail(id, reason.clone()).await;
        Unread::Unusable(reason)
    }

    /// Ends the repair `id` as failed.
    pub(super) async fn fail(&self, id: u64, reason: String) {
        let cluster = &self.cluster;
        let end = MetaCommand::Operation(OperationCommand::End {
            id,
            outcome: Outcome::Failed(reason),
        });
        // If this fails, the repair's next attempt gets here again.
        drop(cluster.record_and_apply(end, cluster.ask_deadline()).await);
    }

    /// Takes the requested groups over. The work continues if the future is dropped.
    pub(crate) async fn take_over(
        self: &Arc<Self>,
        request: TakeOver,
        newest: BTreeMap<u64, NewestLogs>,
    ) -> Result<(), TakeOverError> {
        {
            let mut taking = lock(&self.taking);
            // Run one takeover at a time. A large backup takes long to load, so retried requests
            // would otherwise pile up.
            if !taking.is_empty() {
                return Err(TakeOverError::Busy);
            }
            taking.extend(request.positions.keys());
        }

        let (sender, receiver) = oneshot::channel();
        let this = Arc::clone(self);
        self.cluster.spawn(async move {
            let ids: Vec<_> = request.positions.keys().copied().collect();
            let result = this.take_all(request, newest).await;
            // Verify the backup again on the next attempt, because the file may have been damaged
            // since it was verified.
            if result
                .as_ref()
                .is_err_and(|error| error.is::<BackupError>())
            {
                this.backups.forget_all();
            }
            let mut taking = lock(&this.taking);
            debug_assert!(
                ids.iter().all(|id| taking.contains(id)),
                "a group was unlisted during its takeover"
            );
            taking.retain(|id| ids.binary_search(id).is_err());
            drop(taking);
            drop(sender.send(result));
        });
        match receiver.await {
            Ok(result) => result.map_err(TakeOverError::Failed),
            Err(_) => Err(TakeOverError::ShuttingDown),
        }
    }

    /// Takes over each requested group for which the repair has recorded this node as the source.
    async fn take_all(
        &self,
        request: TakeOver,
        mut newest: BTreeMap<u64, NewestLogs>,
    ) -> Result<(), FactoryError> {
        let TakeOver {
            operation,
            mut positions,
        } = request;
        let cluster = &self.cluster;
        let source = cluster.me();
        let state = cluster.current_state(cluster.ask_deadline()).await?;
        let intent = state.operations.get(operation).map(|repair| &repair.intent);
        let (Some(Intent::Repair { nodes, backup }), Some(me)) = (intent, state.nodes.get(&source))
        else {
            return Err("the repair has ended".into());
        };
        let lost = nodes.first().copied().unwrap_or_default();

        let chosen = Repaired { operation, source };
        positions.retain(|id, _| state.operations.repaired.get(id) == Some(&chosen));
        let names: BTreeMap<_, _> = state
            .groups
            .iter()
            .filter(|(_, group)| positions.contains_key(&group.id))
            .map(|(name, group)| (group.id, name))
            .collect();
        let mut reader = match backup {
            Some((node, path)) if *node == source => Some(self.read_backup(operation, path).await?),
            _ => None,
        };

        // The groups in the backup come first, in the order of the file.
        let mut first_error = None;
        while let Some(&remaining) = positions.keys().next() {
            let head = match &mut reader {
                Some(reader) => reader.next_group().await?,
                None => None,
            };
            if head.is_none() {
                reader = None;
            }
            let id = match &head {
                Some(head) => head.group.id,
                None => remaining,
            };
            let Some(position) = positions.remove(&id) else {
                continue;
            };
            let Some(&group) = names.get(&id) else {
                continue;
            };

            let backed_up = match (&head, &mut reader) {
                (Some(head), Some(reader)) if head.group.last_index.is_some() => {
                    Some((head, reader))
                }
                _ => None,
            };
            let takeover = Takeover {
                me: &me.record,
                lost,
                position: &position,
                newest: newest.remove(&id).unwrap_or_default(),
                backup: backed_up,
            };
            match self.take_one(group, id, takeover).await {
                Ok(()) => tracing::warn!(
                    target: "quicraft::cluster", node = source, %group,
                    "a repair continues the group on this node alone; writes may have been lost"
                ),
                Err(error) if error.is::<BackupChanged>() => {
                    let unread = Unread::unusable(source, &format!("{group}: {error}"));
                    return Err(self.give_up_on(operation, unread).await.into());
                }
                Err(error) if error.is::<BackupError>() => return Err(error),
                Err(error) => {
                    first_error.get_or_insert_with(|| format!("{group}: {error}"));
                }
            }
        }
        match first_error {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Starts reading the backup at `path`. Ends the repair `operation` if the file is unusable.
    async fn read_backup(&self, operation: u64, path: &str) -> Result<FileReader, FactoryError> {
        let deadline = self.cluster.ask_deadline();
        match self.backups.open(&self.cluster, path, deadline).await {
            Ok(file) => Ok(file.read().await?),
            Err(unread) => Err(self.give_up_on(operation, unread).await.into()),
        }
    }

    async fn take_one(
        &self,
        group: &GroupName,
        id: u64,
        takeover: Takeover<'_>,
    ) -> Result<(), FactoryError> {
        let replica = self.replica(group, id)?;
        replica.take_over(takeover).await?;
        // After a restart, a node that once left the group would wait for a leader to catch up with.
        self.inventory
            .update(|record| {
                record.left.remove(&id);
            })
            .await?;
        replica.lead().await
    }
}
