//! The `killed-changes` job: kills the node that drives a membership change.
//!
//! Nodes are added and removed under load. The node that receives each request aborts at a random
//! step of a random group, and the same request is then sent to another node. Every change must
//! eventually complete, every group must have the expected members, and no acknowledged write may
//! be lost.

mod membership;
pub mod options;
pub mod plan;
pub mod report;

use std::process::ExitStatus;

use serde_json::{Value, json};
use tokio::time::Instant;

use self::options::{FOUNDERS, KilledChangesOptions};
use self::plan::{Change, Pair, Plan};
use self::report::{Findings, KilledChangesReport, PairReport};
use super::change::operator::{Attempt, Request};
use super::client::Backoff;
use super::cluster::Cluster;
use super::error::ClusterError;
use super::limits::{CHANGE, KILL, START};
use super::load::Load;
use super::nodes::Nodes;
use super::observed::Observed;
use super::report::seconds_of;
use super::start::start;
use super::wait::{Look, until};
use super::workload::Workload;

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
    let written = load.enough();
    let finished = load.finish(&[]).await?;
    let proof = cluster.prove(written, finished.totals).await?;
    let findings = Findings {
        took: started.elapsed(),
        pairs,
        members_wrong: membership::wrong(&clients, &members, options.groups).await?,
        members,
        proof,
        faults: cluster.faults,
    };
    Ok(KilledChangesReport::new(options, findings))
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
