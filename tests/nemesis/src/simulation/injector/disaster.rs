//! Destroys a cluster or its majority, and builds a new one as the runbook describes.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use quicraft_manager::{GroupName, GroupRecord};
use quicraft_tests::directory::new_directory;
use quicraft_tests::managed::meta_name;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Injector, STOP};
use crate::cluster::{Contents, Next, Node, Source, TENANTS, Tail};
use crate::kv::Version;
use crate::ledger::Oracle;
use crate::simulation::schedule::{Disaster, Remedy};

/// How long the survivors keep running before the operator stops them.
pub(super) const REACTION: Duration = Duration::from_secs(1);

/// The pause between two attempts to read a new cluster.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time within which a new cluster must serve its first reads.
pub(super) const SERVE_TIMEOUT: Duration = Duration::from_secs(40);

/// The writes that must survive a disaster.
#[derive(Debug)]
pub(in crate::simulation) enum Promise {
    /// All writes that were acknowledged before this time.
    AcknowledgedBefore(Instant),
    /// All writes that any of these survivors had applied.
    Applied(Vec<Contents>),
    /// The writes of each of these promises.
    All(Vec<Self>),
}

/// Returns the groups in which `node` considers itself a voter.
pub(super) fn voted_groups(node: &Node) -> BTreeSet<GroupName> {
    let groups = node.manager.group_status().into_iter();
    let voted = groups.filter(|group| group.voters.contains(&node.id));
    voted.map(|group| group.name).collect()
}

impl Injector {
    /// Stops all nodes, and erases those that `disaster` destroys. Returns `None`, and destroys
    /// nothing, if the data could not be brought back.
    pub(in crate::simulation) async fn destroy(&mut self, disaster: Disaster) -> Option<Promise> {
        if let Remedy::Repair(other) = disaster.remedy {
            return self.lose_nodes([disaster.node, other].into()).await;
        }
        let Remedy::Recover(other) = disaster.remedy else {
            let began = self.cluster.online_backups().pop()?.began;
            (1..=self.nodes).for_each(|node| self.cluster.erase(node));
            self.named.expect_before(began);
            return Some(Promise::AcknowledgedBefore(began));
        };
        let survivors: BTreeSet<_> = other.into_iter().chain([disaster.node]).collect();
        self.heal();
        if self.cluster.plan().uses_api {
            sleep_until(self.drained + REACTION).await;
            if !self.have_all_shards(&survivors) {
                return None;
            }
        }
        for lost in (1..=self.nodes).filter(|node| !survivors.contains(node)) {
            self.cluster.erase(lost);
        }
        sleep_until(self.drained + REACTION).await;
        let mut applied = Vec::new();
        for &survivor in &survivors {
            applied.push(self.applied_on(survivor).await);
            self.expect_tenants_of(survivor, |_| true).await;
            self.cluster.stop(survivor, STOP).await;
        }
        Some(Promise::Applied(applied))
    }

    /// Returns the data that the replicas on `node` have applied.
    pub(super) async fn applied_on(&self, node: u64) -> Contents {
        let (mut contents, node) = (Contents::new(), self.cluster.running(node));
        for (_, hosted) in node.map(|node| node.opened.all()).unwrap_or_default() {
            contents.extend(hosted.local_content().await.map(|it| (hosted.id(), it)));
        }
        contents
    }

    /// Expects the named shards that `node` knows to survive, and the records that it has applied in the
    /// groups for which `counts` holds.
    pub(super) async fn expect_tenants_of(
        &mut self,
        node: u64,
        counts: impl Fn(&GroupName) -> bool,
    ) {
        if let Some(node) = self.cluster.running(node) {
            self.named.expect_held_by(node, counts).await;
        }
    }

    /// Returns whether `nodes` vote in every shard, and are not about to give one of them up.
    fn have_all_shards(&self, nodes: &BTreeSet<u64>) -> bool {
        let running = || nodes.iter().filter_map(|&it| self.cluster.running(it));
        let mut shards = running().flat_map(|it| it.cluster_state().groups.clone());
        let is_kept = |(name, group): (_, GroupRecord)| {
            let mut voters = running().filter(|it| group.voters.contains(&it.id));
            let votes = |node: &Node| voted_groups(node).contains(&name);
            // A node refuses to export or recover a shard that its release does not declare.
            let is_declared =
                name.family() == TENANTS || running().all(|node| node.shard(&name).is_some());
            voters.any(votes) && is_declared || name == meta_name()
        };
        running().count() == nodes.len() && shards.all(is_kept)
    }

    /// Reads the shards of the new cluster on `node`, which has all of them until others have
    /// joined. It may serve only local reads until then.
    async fn read_shards(&self, node: u64) -> Result<Contents, String> {
        let deadline = Instant::now() + SERVE_TIMEOUT;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let Some(node) = self.cluster.running(node) else {
                continue;
            };
            let (state, mut contents) = (node.cluster_state(), Contents::new());
            let declared = state.groups.keys().filter(|it| node.shard(it).is_some());
            let declared = Vec::from_iter(declared);
            for hosted in declared.iter().filter_map(|it| node.opened.get(it)) {
                contents.extend(hosted.local_content().await.map(|it| (hosted.id(), it)));
            }
            if !declared.is_empty() && contents.len() == declared.len() {
                return Ok(contents);
            }
        }
        Err(format!(
            "node {node} does not serve the shards of the new cluster"
        ))
    }

    /// Sets all clocks back, unless a shard of a new cluster has yet to read them. Its fencing tokens
    /// are only promised to rise if those clocks are not behind the old cluster's.
    pub(super) fn set_clocks_back(&self, milliseconds: u32) {
        if !self.is_rebuilt || self.groups.iter().all(|it| Oracle::get().has_resumed(it)) {
            self.cluster.wall.set_back(milliseconds);
        }
    }

    /// Builds and starts the new cluster after [`Self::destroy`]. Returns its initial data.
    pub(in crate::simulation) async fn rebuild(
        &mut self,
        disaster: Disaster,
    ) -> Result<Contents, Box<dyn Error + Send + Sync>> {
        self.forget_switches();
        self.tolerance.start_over();
        self.read_replicas.start_over();
        self.is_rebuilt = true;
        self.cluster.leaderships.start_over();
        self.cluster.commits.start_over(BTreeSet::new());
        // Fencing tokens keep rising only if the clocks of the new cluster are right.
        self.cluster.wall.set_right();
        (1..=self.nodes).for_each(|node| self.cluster.wall.set(node, 0));
        sleep(REACTION).await;
        let directory = new_directory();
        let (node, path) = (disaster.node, directory.path().join("file"));
        let version = self.cluster.version(node);
        let mut backed_up = None;
        let (source, bytes) = match disaster.remedy {
            Remedy::Restore => {
                let backup = self.cluster.online_backups().pop().ok_or("no backup")?;
                // A release refuses a backup with shards that it does not declare.
                if backup.needs_old_release {
                    self.cluster.prepare(node, Next::Version(Version::One));
                }
                backed_up = Some(backup.read_replicas);
                (Source::Backup(&path), backup.bytes)
            }
            Remedy::Repair(_) => unreachable!("a repair builds no new cluster"),
            Remedy::Recover(None) => (Source::Survivors(None), Vec::new()),
            Remedy::Recover(Some(other)) => {
                let export = self.cluster.export(other).await?;
                self.cluster.erase(other);
                (Source::Survivors(Some(&path)), export)
            }
        };
        std::fs::write(&path, bytes)?;
        let mut rebuilt = self
            .cluster
            .rebuild(node, source, disaster.crash_after)
            .await;
        if rebuilt.is_err() && disaster.crash_after.is_some() {
            self.repairs.count("rebuilds interrupted");
            rebuilt = self.cluster.rebuild(node, source, None).await;
        }
        let mut contents = rebuilt?;
        if self.cluster.plan().uses_api {
            self.start(node);
            contents = self.read_shards(node).await?;
        }
        // A read replica that the backup does not know is an ordinary member if the member list has it.
        if let Some(backed_up) = backed_up
            && let Some(state) = self.cluster.running(node).map(|node| node.cluster_state())
        {
            self.read_replicas.nodes.retain(|&id| {
                backed_up.contains(&id) || state.is_read_replica(id) || state.standing(id).is_none()
            });
        }
        // The old release has read all shards by now, including those that a rollback serves again.
        if self.cluster.version(node) != version {
            self.cluster.crash(node, Tail::Kept);
            self.cluster.prepare(node, Next::Version(version));
        }
        match disaster.remedy {
            Remedy::Restore | Remedy::Repair(_) => self.repairs.count("cluster restored"),
            Remedy::Recover(other) => {
                self.repairs.count("cluster recovered");
                self.start(node);
                for lost in (1..=self.nodes).filter(|&it| it != node && Some(it) != other) {
                    let new = self.renumber(lost);
                    self.change_member(new);
                }
            }
        }
        for member in self.members.clone() {
            self.start(member);
        }
        self.network();
        Ok(contents)
    }
}
