//! The `killed-changes` job: kills the node that drives a membership change.
//!
//! Nodes are added and removed under load. The node that receives each request aborts at a random
//! step of a random group, and the same request is then sent to another node. Every change must
//! eventually complete, every group must have the expected members, and no acknowledged write may
//! be lost.

mod membership;
pub mod plan;

use std::collections::BTreeSet;
use std::fmt;
use std::process::ExitStatus;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::plan::{Change, Pair, Plan};
use crate::admin::{Attempt, Request};
use crate::client::Backoff;
use crate::cluster::{Cluster, Observed, start};
use crate::error::ClusterError;
use crate::kv::{SHARDS, VALUE_BYTES};
use crate::limits::{CHANGE, KILL, START};
use crate::load::Load;
use crate::nodes::Nodes;
use crate::report::{Rows, Summary, lasting_faults, seconds_of};
use crate::wait::{Look, until};
use crate::workload::Workload;

/// Number of nodes that bootstrap the cluster. They are never removed, so one node can always be
/// down.
pub const FOUNDERS: u64 = 3;

/// The flags of `kv-cluster killed-changes`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct KilledChangesOptions {
    /// Number of changes whose driving node is killed, each at a random step of a random group
    #[arg(long, default_value_t = 20, value_parser = RangedU64ValueParser::<usize>::new().range(1..=10_000))]
    pub pairs: usize,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Maximum writes per second; writing continues until all changes are complete
    #[arg(long, default_value_t = 200, value_parser = RangedU64ValueParser::<u64>::new().range(1..=1_000_000))]
    pub rate: u64,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for the abort points, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl KilledChangesOptions {
    /// Returns the delay between each client's writes that gives the requested total rate.
    pub fn pace(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }
}

/// Makes the changes, then checks the membership and the data.
///
/// # Errors
///
/// Fails if a change does not complete or a node does not recover. Problems found in the cluster
/// are in the report.
pub async fn killed_changes(
    options: &KilledChangesOptions,
    nodes: &mut Nodes,
) -> Result<KilledChangesReport, ClusterError> {
    let started = Instant::now();
    let mut observed = Observed::default();
    let workload = Workload::new(options.seed, options.groups, options.value_bytes);
    let clients = start(nodes, workload, options.clients, &mut observed).await?;
    // Spread the writes across all nodes so that newly added nodes also receive some.
    clients.spread();
    let load = Load::endless(&clients, options.clients, 0, options.pace());
    let mut drill = Drill {
        cluster: Cluster::new(nodes, &clients, &mut observed),
        plan: Plan::new(options.seed, options.groups)?,
        members: (1..=FOUNDERS).collect(),
    };
    let pairs = drill.make_all(options.pairs).await?;
    let (mut cluster, members) = (drill.cluster, drill.members);
    let proof = cluster.finish(load).await?;
    let met = || pairs.iter().filter(|pair| pair.met);
    let places = met().map(|pair| (pair.change, pair.when, &pair.step));
    let places = places.collect::<BTreeSet<_>>().len();
    let kills = met().count();
    let took = started.elapsed();
    let members_wrong = membership::wrong(&clients, &members, options.groups).await?;
    Ok(KilledChangesReport {
        groups: options.groups,
        seed: options.seed,
        kills_wanted: options.pairs,
        kills,
        not_met: pairs.len() - kills,
        places,
        pairs,
        members,
        members_wrong,
        writes_acked: proof.written,
        writes_unknown: proof.totals.unknown,
        retries: proof.totals.retries,
        writes_lost: proof.lost,
        digests_differ: proof.digests_differ,
        links_max: proof.links_max,
        elections: proof.elections,
        seconds: seconds_of(took),
        faults: cluster.faults,
    })
}

/// The cluster under test, the plan and the current membership.
struct Drill<'a> {
    cluster: Cluster<'a>,
    plan: Plan,
    /// The IDs of all members, in ascending order.
    members: Vec<u64>,
}

impl Drill<'_> {
    /// Makes changes until `kills` nodes have aborted during one. A change that never reaches its
    /// abort point still completes. At most `2 * kills` changes are made.
    async fn make_all(&mut self, kills: usize) -> Result<Vec<PairReport>, ClusterError> {
        let mut pairs: Vec<PairReport> = Vec::new();
        let mut left = kills;
        while left > 0 && pairs.len() < 2 * kills {
            let pair = self.plan.next(&self.members);
            let made = self.make(pairs.len() + 1, &pair).await?;
            if made.met {
                left -= 1;
            } else {
                self.plan.take_back(&pair);
            }
            pairs.push(made);
        }
        Ok(pairs)
    }

    /// Requests one change from a node that aborts partway, then from another node.
    async fn make(&mut self, number: usize, pair: &Pair) -> Result<PairReport, ClusterError> {
        let node = self.prepare(pair).await?;
        let mut made = PairReport::new(number, pair, node);
        eprintln!("kv-cluster: {made}");
        let started = Instant::now();
        let request = match pair.change {
            Change::Add => Request::to_add(self.cluster.nodes, node),
            Change::Remove(_) => Request::to_remove(node),
        };
        let killed = self.place(pair.killed)?;
        if let Some(status) = self.die(&request.clone().dying(&pair.at), killed).await? {
            made.met = true;
            made.killed_seconds = seconds_of(started.elapsed());
            if !is_abort(status) {
                let fault = format!("{made}: the node exited without aborting ({status})");
                self.cluster.faults.push(fault);
            }
            let other = self.place(pair.other)?;
            let all_but = (0..self.cluster.nodes.len()).filter(|&place| place != other);
            let request = request.clone().except(all_but);
            request.ask(self.cluster.clients).await?;
        }
        // Repeat the request on any node, as after a lost response. It must change nothing.
        let changed = self.cluster.nodes.place(node);
        let gone = made.met.then_some(killed);
        let request = request.except(gone.into_iter().chain(changed));
        let again = request.ask(self.cluster.clients).await?;
        if again.get("changed").and_then(Value::as_u64) != Some(0) {
            let fault = format!("{made}: reported as complete, but a retry made changes ({again})");
            self.cluster.faults.push(fault);
        }
        made.finished_seconds = seconds_of(started.elapsed());
        self.conclude(pair, node).await?;
        made.seconds = seconds_of(started.elapsed());
        Ok(made)
    }

    /// Prepares a change by starting the new node, or by making the departing node lead the group
    /// whose leadership it must transfer. Returns the ID of the node to add or remove.
    async fn prepare(&mut self, pair: &Pair) -> Result<u64, ClusterError> {
        let node = match pair.change {
            Change::Add => {
                let place = self.cluster.nodes.add()?;
                self.cluster.nodes.start(place)?;
                return Ok(self.cluster.nodes.id(place));
            }
            Change::Remove(node) => node,
        };
        if let Some(group) = pair.at.group_to_hand_over() {
            let to_lead = Request::post("/admin/transfer", json!({ "group": group, "to": node }));
            let asked = self.place(pair.killed)?;
            until(
                "leadership to move to the departing node",
                START,
                async || {
                    self.cluster.nodes.check()?;
                    Ok(match to_lead.attempt(self.cluster.clients, asked).await {
                        Attempt::Done(_) => Look::There(()),
                        Attempt::Again(why) | Attempt::Refused(why) => Look::Missing(why),
                    })
                },
            )
            .await?;
        }
        Ok(node)
    }

    /// Sends the request to the node at index `killed` until it aborts. Returns its exit status, or
    /// `None` if the change completed without reaching the abort point.
    async fn die(
        &mut self,
        request: &Request,
        killed: usize,
    ) -> Result<Option<ExitStatus>, ClusterError> {
        let started = Instant::now();
        let mut backoff = Backoff::new();
        loop {
            let why = match request.attempt(self.cluster.clients, killed).await {
                Attempt::Done(_) => return Ok(None),
                Attempt::Refused(answer) => {
                    let what = "a membership change with an abort point".to_owned();
                    return Err(ClusterError::Refused { what, answer });
                }
                Attempt::Again(why) => why,
            };
            // No response means that the process aborted, or that it was too busy to respond. In
            // the latter case the request is retried, so poll the process without closing its
            // standard input.
            let id = self.cluster.nodes.id(killed);
            let dead = until("a node to abort", KILL, async || {
                match self.cluster.nodes.check() {
                    Ok(()) => Ok(Look::Missing(format!("the exit of node {id} ({why})"))),
                    Err(ClusterError::NodeEnded { node, status }) if node == id => {
                        Ok(Look::There(status))
                    }
                    Err(error) => Err(error),
                }
            });
            match dead.await {
                Ok(status) => return Ok(Some(status)),
                Err(ClusterError::NotInTime { .. }) if started.elapsed() < CHANGE => {}
                Err(error) => return Err(error),
            }
            backoff.wait().await;
        }
    }

    /// Finishes a change: stops a removed node, restarts the aborted node and rebalances the
    /// leaders.
    async fn conclude(&mut self, pair: &Pair, node: u64) -> Result<(), ClusterError> {
        let place = self.place(node)?;
        match pair.change {
            Change::Add => {
                let url = self.cluster.nodes.url(place).unwrap_or_default();
                self.cluster.clients.add(url);
                self.members.push(node);
            }
            Change::Remove(_) => {
                self.cluster.see_off(place).await?;
                self.members.retain(|&member| member != node);
            }
        }
        let killed = self.place(pair.killed)?;
        if self.cluster.nodes.pid(killed).is_none() {
            self.cluster.bring_back(killed).await?;
        }
        // Spreading the leaders makes the next change harder. The result does not matter here.
        let balance = Request::post("/admin/balance", json!({}));
        drop(balance.attempt(self.cluster.clients, killed).await);
        Ok(())
    }

    /// Returns the current index of the node with ID `node`.
    fn place(&self, node: u64) -> Result<usize, ClusterError> {
        let place = self.cluster.nodes.place(node);
        place.ok_or(ClusterError::NoSuchId { node })
    }
}

/// Returns whether the process exited by aborting.
#[cfg(unix)]
fn is_abort(status: ExitStatus) -> bool {
    use std::os::unix::process::ExitStatusExt as _;
    /// The number of SIGABRT on all Unix systems.
    const ABORT: i32 = 6;
    status.signal() == Some(ABORT)
}

/// Returns whether the process exited by aborting, rather than with one of the node's exit codes.
#[cfg(not(unix))]
fn is_abort(status: ExitStatus) -> bool {
    !matches!(status.code(), Some(0..=3))
}

/// The result of one change.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct PairReport {
    /// The change's number, starting at 1.
    pub pair: usize,
    /// `add` or `remove`.
    pub change: &'static str,
    /// The node that was added or removed.
    pub node: u64,
    /// The node that drove the change and was told to abort.
    pub killed_node: u64,
    /// The node that was asked to complete the change.
    pub other_node: u64,
    /// `before` or `after`.
    pub when: &'static str,
    /// The step at which to abort.
    pub step: String,
    /// The group, for a per-group step.
    pub group: Option<String>,
    /// Whether the change reached the abort point and the node aborted.
    pub met: bool,
    /// Time from the first request until the process exited.
    pub killed_seconds: f64,
    /// Time from the first request until other nodes had twice confirmed the change.
    pub finished_seconds: f64,
    /// Time from the first request until the aborted node had reconnected and caught up.
    pub seconds: f64,
}

impl PairReport {
    fn new(number: usize, pair: &Pair, node: u64) -> Self {
        Self {
            pair: number,
            change: match pair.change {
                Change::Add => "add",
                Change::Remove(_) => "remove",
            },
            node,
            killed_node: pair.killed,
            other_node: pair.other,
            when: if pair.at.done { "after" } else { "before" },
            step: pair.at.step_name(),
            group: pair.at.group.as_ref().map(ToString::to_string),
            met: false,
            killed_seconds: 0.0,
            finished_seconds: 0.0,
            seconds: 0.0,
        }
    }
}

impl fmt::Display for PairReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            pair, change, node, ..
        } = self;
        let (killed, when, step) = (self.killed_node, self.when, &self.step);
        write!(
            f,
            "change {pair}: {change} node {node}; node {killed} aborts {when} {step}"
        )?;
        self.group
            .iter()
            .try_for_each(|group| write!(f, " of {group}"))
    }
}

/// The results of the `killed-changes` job.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct KilledChangesReport {
    /// Number of Raft groups, excluding the meta group.
    pub groups: u64,
    /// The seed for changes, keys and values.
    pub seed: u64,
    /// Number of kills requested.
    pub kills_wanted: usize,
    /// Number of nodes that aborted during a change.
    pub kills: usize,
    /// Number of changes that completed without reaching their abort point.
    pub not_met: usize,
    /// Number of distinct abort points reached. A point is before or after a step of one kind of
    /// change.
    pub places: usize,
    /// The result of each change.
    pub pairs: Vec<PairReport>,
    /// The final members.
    pub members: Vec<u64>,
    /// A description of the mismatch if a node reports different members.
    pub members_wrong: Option<String>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of attempts with an unknown outcome. Each was retried until it was acknowledged.
    pub writes_unknown: u64,
    /// Number of retried attempts, including those with an unknown outcome.
    pub retries: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_max: u64,
    /// Number of elections in all groups, excluding the first in each.
    pub elections: u64,
    /// The duration of the whole job.
    pub seconds: f64,
    /// Problems that did not abort the job.
    pub faults: Vec<String>,
}

impl Summary for KilledChangesReport {
    fn problems(&self) -> Vec<String> {
        let mut faults = lasting_faults(self.writes_lost, &self.digests_differ, self.links_max);
        faults.extend_from_slice(&self.faults);
        if self.kills != self.kills_wanted {
            let (kills, wanted) = (self.kills, self.kills_wanted);
            faults.push(format!(
                "{kills} nodes aborted during a change, expected {wanted}"
            ));
        }
        if let Some(wrong) = &self.members_wrong {
            faults.push(format!("wrong membership; missing: {wrong}"));
        }
        faults
    }

    fn describe(&self, rows: &mut Rows) {
        for pair in &self.pairs {
            let end = match pair.met {
                true => "completed",
                false => "ABORT POINT NOT REACHED, completed",
            };
            let (finished, seconds) = (pair.finished_seconds, pair.seconds);
            let took = format!("{end} in {finished} s, recovered after {seconds} s");
            rows.add(pair, took);
        }
        rows.add("kills", self.kills);
        rows.add("distinct abort points", self.places);
        rows.add("members", format!("{:?}", self.members));
        rows.add("writes acknowledged", self.writes_acked);
        rows.add("writes lost", self.writes_lost);
        rows.add("elections", self.elections);
        rows.add("total time", format!("{} s", self.seconds));
    }
}
