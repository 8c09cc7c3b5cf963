//! Builds the parts of the cluster, connects them, and starts and stops their tasks.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::storage::RaftStateMachine;
use quicraft_transport::internal::lock;
use quicraft_transport::service::Service;
use quicraft_transport::{GroupId, Registration};
use tokio::time::sleep;

use super::controller::Controller;
use super::evidence::keep_history;
use super::join::{MetaStartup, foreign_log, join, late_takeover};
use super::members::formation::Formation;
use super::members::own_address::announce_address;
use super::members::roster::RosterSync;
use super::members::{peer_addresses, removed_peers};
use super::named::{follow_pending, purge_names};
use super::operations::membership::Membership;
use super::operations::planner::Planner;
use super::operations::repair::RepairService;
use super::records::inventory::Inventory;
use super::replicas::catch_up::{CatchUp, in_cluster};
use super::replicas::placement::Placement;
use super::replicas::restore::follow_restores;
use super::replicas::{Replicas, removal};
use super::settings::releases::{self, Switches};
use super::settings::zones::announce_zone;
use super::{Cluster, ClusterSpec, ReplicaFactory};
use crate::data::error::ClusterError;
use crate::group::{Group, InCluster};
use crate::node::directory::{Directory, Phase};
use crate::node::leaders::steer_leaders;
use crate::node::monitor::Monitor;
use crate::node::watch::Watched;
use crate::requests::control::CONTROL;
use crate::{GroupName, Meta};

/// The longest time for which incoming connections wait until the stored members are in the roster.
const ROSTER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Everything that the manager provides to its cluster.
pub(crate) struct Surroundings {
    pub(crate) directory: Directory,
    pub(crate) factory: Arc<dyn ReplicaFactory>,
    pub(crate) monitor: Arc<Monitor>,
    /// The source of this node's own status report.
    pub(crate) watched: Weak<dyn Watched>,
    /// Receives the active release and protocol version.
    pub(crate) switches: Switches,
}

/// The parts of a started cluster. Its factory keeps the manager alive until the manager shuts
/// down.
pub(crate) struct ClusterRuntime {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) roster: Arc<RosterSync>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) planner: Arc<Planner>,
    inventory: Arc<Inventory>,
    switches: Switches,
    registration: Mutex<Option<Registration>>,
}

impl ClusterRuntime {
    /// Starts participating in the cluster. Background tasks do the remaining work. `service`
    /// builds the control service, which is registered before any task starts.
    pub(crate) fn start(
        surroundings: Surroundings,
        spec: ClusterSpec,
        meta: Meta,
        meta_name: GroupName,
        startup: MetaStartup,
        service: impl FnOnce(Weak<Self>) -> Arc<dyn Service>,
    ) -> Result<Arc<Self>, ClusterError> {
        let Surroundings {
            directory,
            factory,
            monitor,
            watched,
            switches,
        } = surroundings;
        let transport = &directory.local.transport;
        if !startup.blank && transport.epoch() == 0 {
            tracing::warn!(
                target: "quicraft::cluster",
                node = spec.me,
                "this node has stored data, but its transport has no data directory, so peers \
                 cannot detect a restore of an older copy, and the node keeps the data of groups \
                 that it leaves; pass Incarnation::persisted(directory) to the transport's builder"
            );
        }

        switches.load(transport)?;
        let inventory = Inventory::open(transport, startup.blank)
            .map_err(|error| ClusterError::GroupNotes(error.to_string()))?;
        let inventory = Arc::new(inventory);
        directory.local.watcher.follow(&meta);
        directory.local.peers.follow(&meta);

        let cluster = Arc::new(Cluster::new(
            directory,
            spec,
            meta,
            meta_name,
            Arc::clone(&factory),
            monitor,
            watched,
        ));
        let replicas = Arc::new(Replicas::new(
            Arc::clone(&cluster),
            Arc::clone(&inventory),
            factory,
        ));
        let placement = Arc::new(Placement {
            cluster: Arc::clone(&cluster),
            inventory: Arc::clone(&inventory),
            replicas: Arc::clone(&replicas),
        });
        let planner = Arc::new(Planner::new(&cluster, &replicas));
        let repairs = RepairService::new(&cluster, &inventory, &replicas);
        let runtime = Arc::new(Self {
            cluster: Arc::clone(&cluster),
            roster: Arc::new(RosterSync::new(Arc::clone(&cluster))),
            replicas: Arc::clone(&replicas),
            membership: Arc::new(Membership::new(&cluster, &replicas, &planner, repairs)),
            planner,
            inventory,
            switches,
            registration: Mutex::default(),
        });

        let service = service(Arc::downgrade(&runtime));
        let registration = cluster.transport().register(CONTROL, service)?;
        *lock(&runtime.registration) = Some(registration);

        cluster.spawn(removed_peers::ban(Arc::clone(&cluster)));
        runtime.roster.seed();
        // The stored state may list more members than the configuration. Incoming connections wait
        // until the roster has those members too, or until `wait` has passed.
        let wait = if startup.blank {
            Duration::ZERO
        } else {
            ROSTER_WAIT_MAX
        };
        let transport = cluster.transport().clone();
        cluster.spawn(async move {
            sleep(wait).await;
            transport.accept_connections();
        });
        cluster.spawn(Arc::clone(&placement).run());
        cluster.spawn(removal::watch(Arc::clone(&cluster), replicas));
        cluster.spawn(Arc::clone(&runtime).run(startup, placement));
        Ok(runtime)
    }

    /// Joins the cluster, then spawns the tasks that need the meta group.
    async fn run(self: Arc<Self>, startup: MetaStartup, placement: Arc<Placement>) {
        let cluster = &self.cluster;
        let fail = |error: ClusterError| {
            tracing::error!(
                target: "quicraft::cluster",
                node = cluster.me(), %error, "cannot join the cluster"
            );
            cluster.set_phase(Phase::Failed(error));
        };
        let may_be_foreign = startup.may_be_foreign;
        let (group, floor) = match join(cluster, startup).await {
            Ok(joined) => joined,
            Err(error) => return fail(error),
        };
        debug_assert!(cluster.group().is_none(), "a cluster is joined only once");
        let group = cluster.group.get_or_init(|| group);
        cluster.set_phase(Phase::Running);

        let former_addresses = self.roster.former.own.clone();
        cluster.spawn(Arc::clone(&self.roster).run(Arc::clone(group), floor));
        cluster.spawn(announce_address(
            Arc::clone(cluster),
            Arc::clone(&self.membership),
            former_addresses,
        ));
        cluster.spawn(announce_zone(Arc::clone(cluster)));
        cluster.spawn(peer_addresses::search(Arc::clone(cluster)));
        cluster.spawn(peer_addresses::verify(
            Arc::clone(cluster),
            Arc::clone(&self.roster),
        ));

        let controller = Controller {
            cluster: Arc::clone(cluster),
            replicas: Arc::clone(&self.replicas),
            planner: Arc::clone(&self.planner),
            membership: Arc::clone(&self.membership),
        };
        cluster.spawn(controller.run(Arc::clone(group)));
        cluster.spawn(steer_leaders(
            cluster.directory.clone(),
            Arc::clone(&cluster.monitor),
            cluster.meta.clone(),
        ));

        cluster.spawn(placement.delete_left_groups());
        cluster.spawn(follow_pending(
            Arc::clone(cluster),
            Arc::clone(&self.replicas),
        ));
        cluster.spawn(purge_names(Arc::clone(cluster), Arc::clone(group)));
        cluster.spawn(follow_restores(
            Arc::clone(cluster),
            Arc::clone(&self.inventory),
        ));
        cluster.spawn(releases::follow(
            Arc::clone(cluster),
            Arc::clone(&self.replicas),
            self.switches.clone(),
        ));
        cluster.spawn(keep_history(Arc::clone(cluster)));

        // Only the remaining tasks propose commands before the cluster is bootstrapped.
        if may_be_foreign && let Err(error) = foreign_log::check(cluster, &**group, floor).await {
            return fail(error);
        }
        cluster.spawn(releases::offer_until_active(Arc::clone(cluster)));
        let formation = Formation {
            cluster: Arc::clone(cluster),
            membership: Arc::clone(&self.membership),
        };
        cluster.spawn(formation.run(Arc::clone(group)));

        if let Err(error) = late_takeover::check(cluster).await {
            fail(error);
            removal::fail_requests(&cluster.local, &self.replicas).await;
        }
    }

    /// Returns the facts from the cluster that this node needs to open a group.
    pub(crate) fn in_cluster(&self, name: &GroupName, id: GroupId) -> InCluster {
        in_cluster(&self.cluster, &self.inventory, name, id)
    }

    /// Spawns the task that catches this node up in a group that has just started.
    pub(crate) fn catch_up<C: RaftTypeConfig, SM: RaftStateMachine<C>>(&self, group: Group<C, SM>) {
        let catch_up = CatchUp {
            cluster: Arc::clone(&self.cluster),
            inventory: Arc::clone(&self.inventory),
            group,
        };
        self.cluster.spawn(catch_up.run());
    }

    /// Stops all tasks and unregisters the control service.
    pub(crate) async fn shutdown(&self) {
        self.cluster.stop.cancel();
        drop(lock(&self.registration).take());
        self.cluster.tasks.close();
        self.cluster.tasks.wait().await;
    }
}
