//! The groups that run on this node, and the services that they share. This layer does not know
//! whether the node is part of a cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use quicraft_transport::internal::lock;
use quicraft_transport::{GroupId, Registration, TransportHandle};

use crate::data::config::{PROBES, Timing};
use crate::group::{Backlogs, Contradictions, Cycles, Outputs, Repairable, Retention, Services};
use crate::node::group_table::{GroupTable, Hosted, Reservation};
use crate::node::watch::{Event, Watcher};
use crate::observation::compare::Findings;
use crate::observation::peers::Peers;
use crate::observation::timing::Probes;
use crate::requests::forward::{Concerns, LeaderQueues, Origin};
use crate::{
    GroupName, GroupOperations, InvalidConfig, OperationError, RaftManagerConfig, StartGroupError,
};

/// Looks up and stops the groups on this node, and emits their events.
pub(crate) struct LocalGroups {
    pub(crate) transport: TransportHandle,
    pub(crate) config: Arc<RaftManagerConfig>,
    pub(crate) table: GroupTable,
    pub(crate) watcher: Watcher,
    pub(crate) concerns: Concerns,
    pub(crate) findings: Arc<Findings>,
    pub(crate) contradictions: Arc<Contradictions>,
    pub(crate) peers: Arc<Peers>,
    cycles: Arc<Cycles>,
    leaders: Arc<LeaderQueues>,
    backlogs: Arc<Backlogs>,
    outputs: Arc<Outputs>,
    retention: Arc<Retention>,
    /// The running groups, as a repair sees them.
    pub(crate) repairable: Mutex<BTreeMap<GroupName, Arc<dyn Repairable>>>,
    /// The probes of adaptive timing, which peers can reach until the manager shuts down.
    probes: Mutex<Option<(Arc<Probes>, Registration)>>,
}

impl LocalGroups {
    pub(crate) fn new(
        transport: TransportHandle,
        config: RaftManagerConfig,
    ) -> Result<Self, InvalidConfig> {
        let probes = match config.timing {
            Timing::Fixed => None,
            Timing::Adaptive => {
                let probes = Arc::new(Probes::new(transport.clone(), config.failure_timeout_min));
                let registration = transport
                    .register(PROBES, Arc::clone(&probes) as _)
                    .map_err(|_| InvalidConfig::ProbesTaken)?;
                Some((probes, registration))
            }
        };
        let weak_probes = match &probes {
            Some((probes, _)) => Arc::downgrade(probes),
            None => Weak::new(),
        };

        let config = Arc::new(config);
        let findings = Arc::new(Findings::load(transport.clone()));
        let peers = Peers::new(
            transport.clone(),
            Arc::clone(&config),
            weak_probes,
            Arc::clone(&findings),
        );
        Ok(Self {
            probes: Mutex::new(probes),
            watcher: Watcher::new(&transport),
            findings,
            contradictions: Arc::new(Contradictions::load(transport.clone())),
            peers: Arc::new(peers),
            cycles: Arc::new(Cycles::new(transport.runtime().clone())),
            leaders: Arc::new(LeaderQueues::new(
                transport.node_id().get(),
                transport.task_owner().clone(),
            )),
            backlogs: Arc::new(Backlogs::new(config.backlog_bytes_max)),
            transport,
            config,
            table: GroupTable::default(),
            repairable: Mutex::default(),
            outputs: Arc::default(),
            retention: Arc::default(),
            concerns: Concerns::default(),
        })
    }

    /// Returns this node's ID.
    pub(crate) fn me(&self) -> u64 {
        self.transport.node_id().get()
    }

    /// Creates the state for this node's requests to a group.
    pub(crate) fn origin(&self, name: GroupName, id: GroupId) -> Origin {
        Origin::new(
            name,
            id,
            self.transport.clone(),
            Arc::clone(&self.config),
            self.concerns.clone(),
            Arc::clone(&self.leaders),
        )
    }

    /// Returns the services for a group that is starting.
    pub(crate) fn services(&self) -> Services<'_> {
        Services {
            probes: self.probes(),
            findings: &self.findings,
            peers: Arc::clone(&self.peers),
            cycles: Arc::clone(&self.cycles),
            backlogs: &self.backlogs,
            outputs: Arc::clone(&self.outputs),
            retention: Arc::clone(&self.retention),
            contradictions: Arc::clone(&self.contradictions),
        }
    }

    /// Returns the probes, if timing is adaptive.
    fn probes(&self) -> Option<Arc<Probes>> {
        lock(&self.probes)
            .as_ref()
            .map(|(probes, _)| Arc::clone(probes))
    }

    /// Returns the peers that adaptive timing probes.
    pub(crate) fn probed_peers(&self) -> Vec<u64> {
        match lock(&self.probes).as_ref() {
            Some((probes, _)) => probes.peers(),
            None => Vec::new(),
        }
    }

    /// Emits an event on behalf of another part of the manager.
    pub(crate) fn raise(&self, event: Event) {
        self.watcher.events().raise(event);
    }

    /// Returns the groups running on this node, sorted by name.
    pub(crate) fn running(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.table.running()
    }

    /// Returns a local group and the client that reaches its leader.
    pub(crate) fn hosted(&self, name: &GroupName) -> Result<Hosted, OperationError> {
        self.table
            .get(name)
            .ok_or_else(|| OperationError::UnknownGroup {
                group: name.clone(),
            })
    }

    /// Returns a type-erased handle to a local group.
    pub(crate) fn operations(
        &self,
        name: &GroupName,
    ) -> Result<Arc<dyn GroupOperations>, OperationError> {
        Ok(self.hosted(name)?.group)
    }

    /// Returns the names of the running groups, sorted.
    pub(crate) fn group_names(&self) -> Vec<GroupName> {
        self.running()
            .iter()
            .map(|group| group.name().clone())
            .collect()
    }

    /// Records that a group is running, unless the manager has begun to shut down.
    pub(crate) fn add(
        &self,
        reservation: Reservation<'_>,
        hosted: Hosted,
        replica: Arc<dyn Repairable>,
    ) -> Result<(), StartGroupError> {
        let name = hosted.group.name().clone();
        // The lock keeps a concurrent stop from removing the group between the two steps.
        let mut repairable = lock(&self.repairable);
        reservation.fill(hosted)?;
        repairable.insert(name, replica);
        Ok(())
    }

    /// Shuts down a group, and releases its name and ID.
    pub(crate) async fn stop_group(&self, name: &GroupName) -> Result<(), OperationError> {
        let group = self.operations(name)?;
        // The ID stays reserved until the Raft has shut down.
        let result = group.shutdown().await;
        self.remove(&group);
        result
    }

    /// Removes a group that has shut down, unless a concurrent call has done so.
    pub(crate) fn remove(&self, group: &Arc<dyn GroupOperations>) {
        // The lock keeps a new group of the same name from adding its entry in between.
        let mut repairable = lock(&self.repairable);
        if !self.table.remove(group) {
            return;
        }
        repairable.remove(group.name());
        drop(repairable);

        self.watcher.remove(group.name().clone());
        self.raise(Event::GroupClosed {
            group: group.name().clone(),
        });
    }

    /// Stops the background tasks, and makes the probes unreachable for peers.
    pub(crate) fn stop_services(&self) {
        self.watcher.stop();
        drop(lock(&self.probes).take());
    }
}
