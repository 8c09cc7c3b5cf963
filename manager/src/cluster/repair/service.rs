//! Serves the requests of a repair on one surviving node (protocol rule M18).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use quicraft_transport::{NodeId, Standing};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::messages::{Inspect, Inspection, TAKING_OVER, TakeOver};
use crate::backup::{BackupFile, BackupKind, GroupHead};
use crate::cluster::Cluster;
use crate::cluster::inventory::Inventory;
use crate::group::{BackupChanged, NewestLogs, Repairable, Takeover};
use crate::lock::lock;
use crate::meta::{MetaCommand, MetaState};
use crate::operations::{Intent, OperationCommand, Outcome, Repaired};
use crate::{FactoryError, GroupName};

/// This node's part in repairs.
pub(crate) struct RepairService {
    cluster: Arc<Cluster>,
    inventory: Arc<Inventory>,
    /// The IDs of the groups that this node is taking over, until it has finished all of them.
    ///
    /// A takeover lists its groups before it checks that its repair is in progress, and an inspection
    /// reports no state for a listed group. A later repair therefore either waits for the takeover, or
    /// has ended the earlier repair in time to stop it. It can never choose a second source.
    taking: Mutex<BTreeSet<u64>>,
}

impl RepairService {
    pub(in crate::cluster) fn new(cluster: &Arc<Cluster>, inventory: &Arc<Inventory>) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            inventory: Arc::clone(inventory),
            taking: Mutex::default(),
        })
    }

    fn replica(&self, name: &GroupName, id: u64) -> Result<Arc<dyn Repairable>, &'static str> {
        let replica = lock(&self.cluster.local.repairable).get(name).cloned();
        let replica = replica.filter(|it| it.id().get() == id);
        replica.ok_or("its replica is not running")
    }

    pub(crate) async fn inspect(
        &self,
        request: &Inspect,
        deadline: Instant,
    ) -> Result<Inspection, String> {
        let (cluster, transport) = (&self.cluster, self.cluster.transport());
        let state = cluster.current_state(deadline).await;
        let state = state.map_err(|error| error.to_string())?;
        let mut lost = request.lost.iter().flat_map(|&it| NodeId::new(it));
        let connected = lost.find(|&node| {
            let is_admitted = transport.roster().standing(node) != Standing::Removed;
            node == transport.node_id()
                || is_admitted && request.is_final
                || transport.peer(node).is_linked()
        });
        let (stored, deadline) = (self.inventory.stored(), cluster.reply_deadline(deadline));
        let groups = state.groups.iter().filter(|(_, group)| {
            let is_here = group.role(cluster.me()).is_some() || stored.contains_key(&group.id);
            is_here && connected.is_none()
        });
        let replicas = groups.map(|(name, group)| async move {
            let inspected = async {
                if lock(&self.taking).contains(&group.id) {
                    return Err(TAKING_OVER.into());
                }
                let replica = self.replica(name, group.id)?;
                let state = timeout_at(deadline, replica.inspect()).await;
                let state = state.map_err(|_| "its replica does not respond")??;
                let positions = request.positions.get(&group.id);
                Ok((state, replica.rank(positions.map_or(&[], Vec::as_slice))?))
            };
            let inspected: Result<_, FactoryError> = inspected.await;
            (group.id, inspected.map_err(|error| error.to_string()))
        });
        Ok(Inspection {
            connected: connected.map(NodeId::get),
            replicas: join_all(Vec::from_iter(replicas))
                .await
                .into_iter()
                .collect(),
        })
    }

    /// Returns the groups in the backup of the repair `operation`, which is a file on this node.
    pub(crate) async fn backup_contents(&self, operation: u64) -> Result<Vec<GroupHead>, String> {
        let state = self.cluster.meta.state();
        match state.operations.get(operation).map(|it| &it.intent) {
            Some(Intent::Repair {
                backup: Some((node, path)),
                ..
            }) if *node == self.cluster.me() => {
                Ok(self.open_or_fail(operation, path, &state).await?.heads)
            }
            _ => Err("it does not know the repair".to_owned()),
        }
    }

    async fn open_or_fail(
        &self,
        operation: u64,
        path: &str,
        state: &MetaState,
    ) -> Result<BackupFile, String> {
        match open_backup(path, state).await {
            Ok(file) => Ok(file),
            Err(error) => Err(self.fail(operation, &error).await),
        }
    }

    /// Ends the repair `id`, which could never finish without its backup, and returns the reason.
    async fn fail(&self, id: u64, cause: &str) -> String {
        let (cluster, node) = (&self.cluster, self.cluster.me());
        let reason = format!(
            "node {node} cannot use the backup ({cause}); run the repair again, with or without a \
             backup"
        );
        let outcome = Outcome::Failed(reason.clone());
        let end = MetaCommand::Operation(OperationCommand::End { id, outcome });
        // If this fails, the repair's next attempt gets here again.
        drop(cluster.record_and_apply(end, cluster.ask_deadline()).await);
        reason
    }

    /// Takes the requested groups over. The work continues if the future is dropped.
    pub(crate) async fn take_over(
        self: &Arc<Self>,
        request: TakeOver,
        newest: BTreeMap<u64, NewestLogs>,
    ) -> Result<(), String> {
        match &mut *lock(&self.taking) {
            taking if taking.is_empty() => taking.extend(request.positions.keys()),
            // A large backup takes long to load, and the requests that are repeated must not pile up.
            _ => return Err("it is still taking groups over".to_owned()),
        }
        let ((done, outcome), this) = (oneshot::channel(), Arc::clone(self));
        self.cluster.spawn(async move {
            let ids = Vec::from_iter(request.positions.keys().copied());
            let result = this.take_all(request, newest).await;
            lock(&this.taking).retain(|it| ids.binary_search(it).is_err());
            drop(done.send(result.map_err(|error| error.to_string())));
        });
        outcome.await.map_err(|_| "it is shutting down")?
    }

    async fn take_all(
        &self,
        TakeOver {
            operation,
            mut positions,
        }: TakeOver,
        mut newest: BTreeMap<u64, NewestLogs>,
    ) -> Result<(), FactoryError> {
        let cluster = &self.cluster;
        let (state, source) = (
            cluster.current_state(cluster.ask_deadline()).await?,
            cluster.me(),
        );
        let intent = state.operations.get(operation).map(|it| &it.intent);
        let (Some(Intent::Repair { nodes, backup }), Some(me)) = (intent, state.nodes.get(&source))
        else {
            return Err("the repair has ended".into());
        };
        let is_chosen =
            |id| state.operations.repaired.get(&id) == Some(&Repaired { operation, source });
        positions.retain(|&id, _| is_chosen(id));
        let (me, lost) = (&me.record, nodes.first().copied().unwrap_or_default());
        let (mut first_error, names) = (None, state.groups.iter().map(|it| (it.1.id, it.0)));
        let names = BTreeMap::from_iter(names.filter(|it| positions.contains_key(&it.0)));
        let mut file = match backup.as_ref().filter(|it| it.0 == source) {
            Some((_, path)) => {
                let file = self.open_or_fail(operation, path, &state).await?;
                Some(file.read().await?)
            }
            None => None,
        };
        // The groups in the backup come first, in the order of the file.
        while let Some(&remaining) = positions.keys().next() {
            let head = match &mut file {
                Some(reader) => reader.next_group().await?,
                None => None,
            };
            file.take_if(|_| head.is_none());
            let id = head.as_ref().map_or(remaining, |it| it.group.id);
            let (Some(position), Some(&group)) = (&positions.remove(&id), names.get(&id)) else {
                continue;
            };
            let head = head.as_ref().filter(|it| it.group.last_index.is_some());
            let takeover = Takeover {
                me,
                lost,
                position,
                newest: newest.remove(&id).unwrap_or_default(),
                backup: head.zip(file.as_mut()),
            };
            match self.take_one(group, id, takeover).await {
                Ok(()) => tracing::warn!(
                    target: "quicraft::cluster", node = source, %group,
                    "a repair continues the group on this node alone; writes may have been lost"
                ),
                Err(error) if error.is::<BackupChanged>() => {
                    return Err(self
                        .fail(operation, &format!("{group}: {error}"))
                        .await
                        .into());
                }
                Err(error) => drop(first_error.get_or_insert_with(|| format!("{group}: {error}"))),
            }
        }
        first_error.map_or(Ok(()), |error| Err(error.into()))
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
            .update(|it| drop(it.left.remove(&id)))
            .await?;
        replica.lead().await
    }
}

/// Opens and verifies a backup of the cluster that has the state `state`.
pub(super) async fn open_backup(path: &str, state: &MetaState) -> Result<BackupFile, String> {
    let file = BackupFile::open(Path::new(path), |_, _| Ok(())).await;
    let file = file.map_err(|error| match std::error::Error::source(&error) {
        Some(source) => format!("{path}: {error}: {source}"),
        None => format!("{path}: {error}"),
    })?;
    let header = &file.summary.header;
    if header.uid != state.uid {
        return Err(format!("{path} is a backup of another cluster"));
    }
    match header.kind {
        BackupKind::Online => Ok(file),
        BackupKind::Export => Err(format!("{path} is the export of a node, and not a backup")),
    }
}
