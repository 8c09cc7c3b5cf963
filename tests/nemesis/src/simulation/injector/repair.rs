//! Damages one node at a time, and repairs it as the error messages and `docs/restore-node.md` tell
//! an operator to.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_manager::ChangeOptions;
use quicraft_tests::cluster::node_id;
use quicraft_tests::managed::meta_name;
use quicraft_transport::RestoreState;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use super::Injector;
use super::members::CHANGE_TIMEOUT;
use crate::cluster::{Damage, Node, RunningCopy, Tail};
use crate::kv::{Version, demands_release_two};

/// The longest time that the operator takes to react.
const REACTION_MAX: Duration = Duration::from_secs(3);
/// The time after which the operator repeats an action that has not helped yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two starts of a node whose volume is not mounted.
const RESTART_INTERVAL: Duration = Duration::from_millis(300);
/// The time between two copies of each running node.
const COPY_INTERVAL: Duration = Duration::from_secs(4);
/// The number of such copies that are kept of each node.
const COPIES_MAX: usize = 8;

/// The stage of a repair.
#[derive(Debug)]
enum Stage {
    /// The log files were damaged during this incarnation. If a later one accepts them, the damage
    /// must have been harmless.
    Suspect { run: u64 },
    /// The node has lost its disk, and must find that out.
    Wiped,
    /// The node has refused to run, and the operator is about to replace it.
    Refused,
    /// The node `new` is running, and `replace_node` has not succeeded yet.
    Replacing {
        new: u64,
        call: Option<oneshot::Receiver<Result<(), String>>>,
        last_error: Option<String>,
    },
    /// The node has an outdated incarnation directory, and has not caught up yet.
    Restored,
    /// The node's volume is not mounted, and the node is started this many more times before it is.
    Unmounted { starts: u32 },
    /// The node has its data again, and must rejoin without any help.
    Mounted,
}

/// The repair of one damaged node.
#[derive(Debug)]
struct Repair {
    node: u64,
    stage: Stage,
    /// When the operator acts next.
    due: Instant,
}

/// The operator's knowledge of damaged nodes.
#[derive(Debug)]
pub(in crate::simulation) struct Repairs {
    current: Option<Repair>,
    /// For each node and peer, the last incarnation of the peer that the node has had a link to.
    met: BTreeMap<(u64, u64), u64>,
    /// The copies of each node that were taken while it ran, oldest first.
    copies: BTreeMap<u64, Vec<RunningCopy>>,
    /// When the next copies are taken.
    copies_due: Instant,
    /// Whether all nodes have reported at some point that the cluster is formed.
    pub(super) has_formed: bool,
    rng: SmallRng,
    /// How often each kind of damage and repair has occurred.
    pub(in crate::simulation) counts: BTreeMap<&'static str, usize>,
}

impl Repairs {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            current: None,
            met: BTreeMap::new(),
            copies: BTreeMap::new(),
            copies_due: Instant::now(),
            has_formed: false,
            rng: SmallRng::seed_from_u64(seed ^ 0x6669_7865),
            counts: BTreeMap::new(),
        }
    }

    /// Describes the repair that is in progress, if any.
    pub(super) fn pending(&self) -> Option<String> {
        let Repair { node, stage, .. } = self.current.as_ref()?;
        Some(format!("node {node} is not repaired: {stage:?}"))
    }

    /// Returns the node that is being repaired, if any.
    pub(super) fn damaged(&self) -> Option<u64> {
        self.current.as_ref().map(|repair| repair.node)
    }

    /// Returns whether a restored node is catching up.
    pub(super) fn is_restoring(&self) -> bool {
        let stage = self.current.as_ref().map(|repair| &repair.stage);
        matches!(stage, Some(Stage::Restored))
    }

    pub(in crate::simulation) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn reaction(&mut self) -> Instant {
        Instant::now() + self.rng.random_range(Duration::ZERO..REACTION_MAX)
    }
}

impl Injector {
    /// Returns whether `node` is running and all other nodes have their data.
    pub(super) fn may_damage(&self, node: u64) -> bool {
        let repairs = &self.repairs;
        repairs.has_formed && repairs.current.is_none() && self.cluster.running(node).is_some()
    }

    /// Returns whether the documentation promises that a restore of `node` is detected: all its
    /// peers have seen an incarnation that the backup does not know.
    fn is_restore_detectable(&self, node: u64) -> bool {
        self.cluster.backed_up_run(node).is_some_and(|run| {
            let mut peers = self.members.iter().filter(|&&peer| peer != node);
            peers.all(|&peer| self.repairs.met.get(&(peer, node)) > Some(&run))
        })
    }

    /// Copies the running nodes now and then, in runs whose groups can spare a damaged voter.
    fn copy_running_nodes(&mut self) {
        let repairs = &mut self.repairs;
        let is_due = repairs.has_formed && Instant::now() >= repairs.copies_due;
        if !is_due || repairs.current.is_some() || self.cluster.plan().grows {
            return;
        }
        repairs.copies_due = Instant::now() + COPY_INTERVAL;
        for &node in &self.members {
            let copies = repairs.copies.entry(node).or_default();
            copies.extend(self.cluster.copy_running(node));
            if copies.len() > COPIES_MAX {
                copies.remove(0);
            }
        }
    }

    /// Makes the newest copy of the running `node` that all its peers must recognise its backup.
    /// Returns `false` if there is no such copy.
    fn choose_running_copy(&mut self, node: u64) -> bool {
        let copies = self.repairs.copies.entry(node).or_default();
        let chosen = copies.iter().rposition(|copy| {
            let mut peers = self.members.iter().filter(|&&peer| peer != node);
            peers.all(|&peer| self.cluster.has_outlived(peer, copy))
        });
        let Some(chosen) = chosen else {
            return false;
        };
        self.cluster.keep_as_backup(copies.remove(chosen));
        self.repairs.count("copies of running nodes");
        true
    }

    /// Damages a node, unless the damage is allowed to lose acknowledged writes.
    pub(super) fn damage(&mut self, node: u64, damage: Damage) {
        let is_allowed = self.may_damage(node)
            && match damage {
                Damage::Restored => self.is_restore_detectable(node),
                Damage::RolledBack => self.choose_running_copy(node),
                _ => true,
            };
        if !is_allowed {
            return self.repairs.count("skipped");
        }
        let run = self
            .cluster
            .running(node)
            .map_or(0, |node| node.incarnation);
        let stage = match damage {
            Damage::Files(_) | Damage::BitFlipInUse => Stage::Suspect { run },
            Damage::Wiped => Stage::Wiped,
            Damage::Restored | Damage::RolledBack | Damage::IncarnationLost => Stage::Restored,
            Damage::Unmounted => Stage::Unmounted {
                starts: self.repairs.rng.random_range(1..10),
            },
        };
        self.cluster.damage(node, damage);
        self.repairs.met.retain(|&(a, b), _| a != node && b != node);
        if matches!(stage, Stage::Suspect { .. } | Stage::Wiped) {
            // The node may be replaced, and the copies would not admit its successor.
            self.repairs.copies.clear();
        }
        let due = self.repairs.reaction();
        self.repairs.current = Some(Repair { node, stage, due });
    }

    /// Kills a node that has not restarted since its files were damaged, so that it checks them.
    pub(super) fn stop_suspect(&mut self) {
        if let Some(repair) = &self.repairs.current
            && let Stage::Suspect { run } = repair.stage
            && self
                .cluster
                .running(repair.node)
                .is_some_and(|it| it.incarnation == run)
        {
            self.cluster.crash(repair.node, Tail::Kept);
        }
    }

    /// Advances the current repair. Returns a description of each node that refuses to run although
    /// it is not damaged, or whose error does not say how to repair it.
    pub(in crate::simulation) fn repair(&mut self) -> Vec<String> {
        self.watch_nodes();
        self.copy_running_nodes();
        let mut problems = Vec::new();
        for node in 1..=self.nodes {
            let Some(error) = self.cluster.refusal(node) else {
                continue;
            };
            let repair = self.repairs.current.as_ref().filter(|it| it.node == node);
            match repair.map(|repair| &repair.stage) {
                Some(Stage::Suspect { .. } | Stage::Wiped) if error.contains("replace_node") => {
                    let (stage, due) = (Stage::Refused, self.repairs.reaction());
                    self.repairs.current = Some(Repair { node, stage, due });
                }
                Some(Stage::Refused) => {}
                Some(Stage::Unmounted { .. }) if error.contains("mounted") => {}
                _ if self.cluster.current(node) != node => {}
                // The node was rolled back as the cluster switched, which `watch_releases` handles.
                _ if self.cluster.version(node) == Version::One && demands_release_two(&error) => {}
                _ => problems.push(format!("node {node} refuses to run: {error}")),
            }
        }
        if let Some(mut repair) = self.repairs.current.take() {
            let node = self.cluster.running(repair.node);
            if matches!(repair.stage, Stage::Mounted) && node.is_some_and(is_behind) {
                problems.push(format!("node {}'s own data is refused", repair.node));
            }
            match self.advance(&mut repair) {
                Some(outcome) => self.repairs.count(outcome),
                None => self.repairs.current = Some(repair),
            }
        }
        problems
    }

    /// Records whether the cluster has formed, and which incarnations have met.
    fn watch_nodes(&mut self) {
        let (cluster, repairs) = (&self.cluster, &mut self.repairs);
        let is_formed = |node: &Node| node.manager.formation().is_ok_and(|it| it.is_done());
        let mut members = self.members.iter().map(|&id| cluster.running(id));
        repairs.has_formed = repairs.has_formed || members.all(|it| it.is_some_and(is_formed));
        for peer in cluster
            .nodes()
            .filter(|it| cluster.backed_up_run(it.id).is_some())
        {
            for node in cluster.nodes().filter(|node| is_linked(node, peer)) {
                repairs.met.insert((node.id, peer.id), peer.incarnation);
            }
        }
    }

    /// Takes the next step of a repair. Returns the outcome once the repair is finished.
    fn advance(&mut self, repair: &mut Repair) -> Option<&'static str> {
        let (old, now) = (repair.node, Instant::now());
        match &mut repair.stage {
            Stage::Suspect { run } => {
                let node = self
                    .cluster
                    .running(old)
                    .filter(|node| node.incarnation > *run)?;
                return node
                    .manager
                    .operations(&meta_name())
                    .is_ok()
                    .then_some("harmless");
            }
            _ if now < repair.due => {}
            Stage::Unmounted { starts: 0 } => {
                self.cluster.mount(old);
                self.start(old);
                repair.stage = Stage::Mounted;
            }
            Stage::Unmounted { starts } => {
                *starts -= 1;
                self.cluster.crash(old, Tail::Kept);
                self.start(old);
                repair.due = now + RESTART_INTERVAL;
            }
            Stage::Mounted => return self.is_linked_to_all(old).then_some("mounted"),
            // Peers that remember a higher epoch refuse the node with `STALE_INCARNATION`. It can
            // ask them whether it has lost its disk only after the remedy for that close code.
            Stage::Wiped if self.cluster.running(old).is_some_and(is_behind) => {
                repair.due = now + RETRY_INTERVAL;
                self.readmit(old);
            }
            Stage::Wiped => {}
            Stage::Refused => {
                repair.stage = Stage::Replacing {
                    new: self.renumber(old),
                    call: None,
                    last_error: None,
                };
            }
            Stage::Replacing {
                new,
                call,
                last_error,
            } => {
                match call.as_mut().map(oneshot::Receiver::try_recv) {
                    Some(Ok(Ok(()))) => return Some("replaced"),
                    Some(Err(TryRecvError::Empty)) => return None,
                    Some(Ok(Err(error))) => *last_error = Some(error),
                    Some(Err(TryRecvError::Closed)) | None => {}
                }
                *call = self.call_replace_node(old, *new);
                repair.due = now + RETRY_INTERVAL;
            }
            Stage::Restored => {
                repair.due = now + RETRY_INTERVAL;
                return self.readmit(old).then_some("restored");
            }
        }
        None
    }

    /// Calls `replace_node` on a random member.
    fn call_replace_node(
        &mut self,
        old: u64,
        new: u64,
    ) -> Option<oneshot::Receiver<Result<(), String>>> {
        let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
        let (record, by) = (
            self.cluster.record(new),
            self.repairs.rng.random_range(1..new),
        );
        let (sender, receiver) = oneshot::channel();
        let member = self.member_from(by).filter(|member| member.id != new)?;
        member.run(|manager| async move {
            let replaced = manager.replace_node(old, record, &options).await;
            drop(sender.send(replaced.map(drop).map_err(|error| error.to_string())));
        });
        Some(receiver)
    }

    /// Tells the members that have no link to a restored node to admit it. Returns whether the node has a link to every member
    /// and has caught up.
    fn readmit(&self, id: u64) -> bool {
        let restored = self.cluster.running(id);
        let others = self.members.iter().filter(|&&member| member != id);
        for member in others.filter_map(|&member| self.cluster.running(member)) {
            if !restored.is_some_and(|it| is_linked(member, it)) {
                member.transport.forget_peer(node_id(id));
                member.transport.unpark(node_id(id));
            }
        }
        self.is_linked_to_all(id) && restored.is_some_and(|node| !is_behind(node))
    }

    /// Returns whether every other member has a link to the running incarnation of a node.
    fn is_linked_to_all(&self, id: u64) -> bool {
        let node = self.cluster.running(id);
        let mut others = self.members.iter().filter(|&&member| member != id);
        others.all(|&member| {
            let pair = self.cluster.running(member).zip(node);
            pair.is_some_and(|(member, node)| is_linked(member, node))
        })
    }
}

/// Returns whether a peer has refused `node` as outdated, and the node has not caught up since.
fn is_behind(node: &Node) -> bool {
    *node.transport.restore_state().borrow() == RestoreState::Behind
}

/// Returns whether `node` has a link to the running incarnation of `peer`.
pub(super) fn is_linked(node: &Node, peer: &Node) -> bool {
    let mut links = node.transport.status().into_iter();
    links.any(|link| link.links > 0 && link.boot == Some(peer.transport.boot()))
}
