//! Serves the requests of a repair on one surviving node (protocol rule M18).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use quicraft_transport::{NodeId, Standing};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::backups::{Backups, Unread};
use super::messages::{Inspect, Inspection, TAKING_OVER, TakeOver};
use crate::cluster::Cluster;
use crate::cluster::records::inventory::Inventory;
use crate::cluster::replicas::Replicas;
use crate::data::backup::{BackupError, GroupHead};
use crate::data::meta::MetaCommand;
use crate::data::operations::{Intent, OperationCommand, Outcome, Repaired};
use crate::group::{BackupChanged, NewestLogs, Repairable, Takeover};
use crate::lock::lock;
use crate::{FactoryError, GroupName};

/// This node's part in repairs.
pub(crate) struct RepairService {
    cluster: Arc<Cluster>,
    inventory: Arc<Inventory>,
    replicas: Arc<Replicas>,
    pub(super) backups: Backups,
    /// The IDs of the groups that this node is taking over, until it has finished all of them.
    ///
    /// A takeover lists its groups before it checks that its repair is in progress, and an inspection
    /// reports no state for a listed group. A later repair therefore either waits for the takeover, or
    /// has ended the earlier repair in time to stop it. It can never choose a second source.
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
            if self.replicas.is_given_up(name, group.id) {
                self.replicas.delete(name.clone(), group.id);
            }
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
    pub(crate) async fn backup_contents(
        &self,
        operation: u64,
        deadline: Instant,
    ) -> Result<Vec<GroupHead>, Unread> {
        let (cluster, state) = (&self.cluster, self.cluster.meta.state());
        match state.operations.get(operation).map(|it| &it.intent) {
            Some(Intent::Repair {
                backup: Some((node, path)),
                ..
            }) if *node == cluster.me() => {
                let file = self
                    .backups
                    .open(cluster, path, cluster.reply_deadline(deadline));
                Ok(file.await?.heads.clone())
            }
            _ => Err(Unread::Pending("it does not know the repair".to_owned())),
        }
    }

    /// Ends the repair `id` if it could never finish with its backup. Returns what it waits for, or
    /// why it has failed.
    pub(super) async fn give_up_on(&self, id: u64, unread: Unread) -> String {
        match unread {
            Unread::Pending(progress) => progress,
            Unread::Unusable(cause) => {
                let reason = format!("{cause}; run the repair again, with or without a backup");
                self.fail(id, reason).await
            }
        }
    }

    /// Ends the repair `id` as failed, and returns the `reason`.
    pub(super) async fn fail(&self, id: u64, reason: String) -> String {
        let (cluster, outcome) = (&self.cluster, Outcome::Failed(reason.clone()));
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
            // The file may have been damaged since it was verified.
            if result.as_ref().is_err_and(|it| it.is::<BackupError>()) {
                this.backups.forget_all();
            }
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
            Some((_, path)) => match self
                .backups
                .open(cluster, path, cluster.ask_deadline())
                .await
            {
                Ok(file) => Some(file.read().await?),
                Err(unread) => return Err(self.give_up_on(operation, unread).await.into()),
            },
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
                    let unread = Unread::unusable(source, &format!("{group}: {error}"));
                    return Err(self.give_up_on(operation, unread).await.into());
                }
                Err(error) if error.is::<BackupError>() => return Err(error),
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
