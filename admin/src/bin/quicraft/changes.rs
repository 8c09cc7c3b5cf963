//! The commands that change the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft_admin::internal::overview::Overview;
use quicraft_manager::GroupName;
use quicraft_manager::zones::Zone;
use quicraft_transport::internal::frame::PROTOCOL_VERSION;
use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::arguments::{NewNode, Upgrade};
use crate::names::{check_replica, count_shards};
use crate::operations::{Request, carry_out};
use crate::session::{Failure, Session, list, table};

/// The default timeout of a drain. It is short, because a drain keeps trying until its deadline even
/// if no other node can lead.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

async fn post(session: &Session, route: &str, body: Value) -> Result<Value, Failure> {
    session
        .change(Method::POST, &format!("/admin/{route}"), body)
        .await
}

/// Returns the report of a change to `node` in which the request itself has changed no group.
fn unchanged(node: u64) -> Value {
    json!({ "node": node, "groups": 0, "changed": 0, "took_ms": 0 })
}

/// Asks the operator to confirm the removal of `nodes`, and shows their addresses.
async fn confirm_removal(session: &Session, nodes: &[u64]) -> Result<(), Failure> {
    let overview = session.overview().await?;
    if nodes.contains(&overview.node) && nodes.len() > 1 {
        return Err(Failure::Problem(format!(
            "node {} could not finish removing the others after its own removal; use a node that \
             stays",
            overview.node
        )));
    }
    let described = nodes.iter().map(|&id| describe_node(&overview, id));
    session.confirm(&format!(
        "This permanently removes {} from the cluster {}. An ID can never be used again.",
        list(described),
        overview.cluster
    ))
}

fn describe_node(overview: &Overview, id: u64) -> String {
    match overview.nodes.iter().find(|node| node.node == id) {
        Some(node) if node.silent.is_some() => format!("node {id} ({}, unreachable)", node.raft),
        Some(node) => format!("node {id} ({}, running)", node.raft),
        None => format!("node {id} (not a member)"),
    }
}

/// The purpose for which a node is added.
#[derive(Clone, Copy)]
pub(crate) enum Addition {
    Voter,
    ReadReplica,
    /// The node gets the roles of the node `old`, which is then removed.
    Replacement {
        old: u64,
    },
}

pub(crate) async fn add(
    session: &Session,
    addition: Addition,
    new: NewNode,
) -> Result<(), Failure> {
    let node = new.node;
    let record = json!({ "node": node, "raft": new.address, "http": new.http });
    let add_at = |path| Request {
        method: Method::POST,
        path,
        body: record.clone(),
        subject: format!("add node {node}"),
        late_result: unchanged(node),
    };
    let request = match addition {
        Addition::Voter => add_at("/admin/nodes"),
        Addition::ReadReplica => add_at("/admin/read-replicas"),
        Addition::Replacement { old } => {
            confirm_removal(session, &[old]).await?;
            Request {
                method: Method::POST,
                path: "/admin/replace",
                body: json!({ "old": old, "new": record }),
                subject: format!("replace node {old} with node {node}"),
                late_result: unchanged(node),
            }
        }
    };
    let added = carry_out(session, request).await?;

    let mut text = match addition {
        Addition::Voter => format!("Node {node} has joined the cluster."),
        Addition::ReadReplica => format!("Node {node} has joined the cluster as a read replica."),
        Addition::Replacement { old } => format!("Node {node} has replaced node {old}."),
    };
    if let Ok(overview) = session.overview().await
        && !overview.rebalancing.is_done()
    {
        text += " Replicas move in the background; run `quicraft rebalance wait` to follow them.";
    }
    session.print(&added, &text)
}

pub(crate) async fn remove(session: &Session, nodes: &[u64]) -> Result<(), Failure> {
    confirm_removal(session, nodes).await?;
    // Removing the nodes concurrently keeps replicas from moving to a node that leaves next.
    let removals = nodes.iter().map(async |node| {
        let request = Request {
            method: Method::DELETE,
            path: &format!("/admin/nodes/{node}"),
            body: Value::Null,
            subject: format!("remove node {node}"),
            late_result: unchanged(*node),
        };
        carry_out(session, request).await
    });
    let removed = try_join_all(removals).await?;
    let lines: Vec<_> = nodes
        .iter()
        .map(|node| format!("Node {node} has been removed."))
        .collect();
    session.print(&removed, &lines.join("\n"))
}

/// Sends a request whose response has one result for each group. Returns the response as it was
/// sent, and the decoded results. The request is not repeated, because each result has its own
/// error.
async fn for_each_group<T: DeserializeOwned>(
    session: &Session,
    route: &str,
    body: Value,
    timeout: Duration,
) -> Result<(Value, Vec<T>), Failure> {
    let client = session.client()?;
    let path = format!("/admin/{route}");
    let response: Value = client.request(Method::POST, &path, &body, timeout).await?;
    let results = Vec::deserialize(&response)
        .map_err(|error| Failure::Problem(format!("the node's response is invalid: {error}")))?;
    Ok((response, results))
}

pub(crate) async fn drain(session: &Session, node: u64, is_forced: bool) -> Result<(), Failure> {
    let body = json!({ "node": node, "force": is_forced });
    let timeout = session.timeout_or(DRAIN_TIMEOUT);
    move_leaders(session, "drain", body, timeout).await
}

pub(crate) async fn balance(session: &Session) -> Result<(), Failure> {
    move_leaders(session, "balance", Value::Null, session.timeout()).await
}

/// Sends a request that moves leaders, and shows how many groups each node leads meanwhile.
async fn move_leaders(
    session: &Session,
    route: &str,
    body: Value,
    timeout: Duration,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Outcome {
        moved: bool,
        problem: Option<String>,
    }

    let moving = for_each_group::<Outcome>(session, route, body, timeout);
    let (response, outcomes) = session
        .with_progress(moving, "/admin/overview", |overview: Overview| {
            let leaders = list(overview.nodes.iter().map(|node| node.leaders));
            Some(format!("leaders: {leaders}"))
        })
        .await?;
    let moved = outcomes.iter().filter(|outcome| outcome.moved).count();
    session.print(&response, &format!("Leaders moved: {moved}."))?;

    let problems: Vec<_> = outcomes
        .into_iter()
        .filter_map(|outcome| outcome.problem)
        .collect();
    if let Some(first) = problems.first() {
        let count = problems.len();
        return Err(Failure::Problem(format!(
            "{count} leaders could not move; the first error is: {first}"
        )));
    }
    Ok(())
}

pub(crate) async fn transfer(
    session: &Session,
    group: &GroupName,
    node: u64,
) -> Result<(), Failure> {
    check_replica(&session.overview().await?, group, node)?;
    let moved = post(session, "transfer", json!({ "group": group, "to": node })).await?;
    session.print(&moved, &format!("Node {node} now leads {group}."))
}

pub(crate) async fn set_address(
    session: &Session,
    node: u64,
    address: &str,
) -> Result<(), Failure> {
    let set = post(session, "address", json!({ "node": node, "raft": address })).await?;
    session.print(&set, &format!("Node {node} now has the address {address}."))
}

pub(crate) async fn create_shards(session: &Session, name: &str) -> Result<(), Failure> {
    let created = post(
        session,
        "shards",
        json!({ "name": name, "action": "create" }),
    )
    .await?;
    session.print(&created, &format!("The shards {name} exist."))
}

pub(crate) async fn retire_shards(session: &Session, name: &str) -> Result<(), Failure> {
    let count = count_shards(&session.overview().await?, name)?;
    session.confirm(&format!(
        "This permanently deletes the {count} shards of {name}, and all their data."
    ))?;
    let retired = post(
        session,
        "shards",
        json!({ "name": name, "action": "retire" }),
    )
    .await?;
    session.print(&retired, &format!("The shards {name} have been deleted."))
}

pub(crate) async fn set_zone(session: &Session, node: u64, zone: &Zone) -> Result<(), Failure> {
    let set = post(session, "zone", json!({ "node": node, "zone": zone })).await?;
    session.print(&set, &format!("Node {node} is now in the zone {zone}."))
}

pub(crate) async fn prefer_zones(session: &Session, zones: &[Zone]) -> Result<(), Failure> {
    let overview = session.overview().await?;
    let known: Vec<_> = overview.zones.into_iter().map(|zone| zone.name).collect();
    if let Some(unknown) = zones.iter().find(|zone| !known.contains(zone)) {
        session.confirm(&format!(
            "No node is in the zone {unknown}, so this has no effect until one is. The nodes' zones \
             are: {}",
            list(known)
        ))?;
    }
    let set = post(session, "zone-policy", json!({ "leader_zones": zones })).await?;
    session.print(
        &set,
        &format!("Preferred zones for leaders: {}", list(zones)),
    )
}

pub(crate) async fn switch_release(session: &Session, action: Upgrade) -> Result<(), Failure> {
    if action == Upgrade::Activate {
        let own = session.overview().await?.release.own;
        session.confirm(&format!(
            "This switches the cluster to release {own} and protocol version {PROTOCOL_VERSION}, and \
             ends any hold. Older releases, including those of Quicraft, cannot start afterwards."
        ))?;
    }
    let body = match action {
        Upgrade::Activate => json!({ "action": "activate" }),
        Upgrade::Hold => json!({ "action": "hold" }),
    };
    let switched = post(session, "release", body).await?;

    let active = &switched["active"];
    let text = match action {
        Upgrade::Activate => {
            let protocol = session.overview().await?.active_protocol;
            let advice = if protocol < Some(PROTOCOL_VERSION) {
                format!(
                    " The cluster has not switched to protocol version {PROTOCOL_VERSION}. It is no \
                     longer held, so it may switch by itself once all nodes are up and use this version \
                     of Quicraft. Run `quicraft upgrade hold` to prevent that, or else repeat this \
                     command then."
                )
            } else {
                String::new()
            };
            format!("Release {active} is active.{advice}")
        }
        Upgrade::Hold => format!(
            "Release {active} is active, and stays active until you run `quicraft upgrade activate`."
        ),
    };
    session.print(&switched, &text)
}

pub(crate) async fn set_factor(
    session: &Session,
    name: &str,
    replicas: usize,
) -> Result<(), Failure> {
    let overview = session.overview().await?;
    if let Err(unknown) = count_shards(&overview, name) {
        session.confirm(&format!(
            "The factor would only apply to future shards, because {unknown}."
        ))?;
    }
    let may_delete_replicas = overview
        .factors
        .get(name)
        .is_none_or(|&current| current > replicas);
    if may_delete_replicas {
        session.confirm(&format!(
            "This keeps each shard of {name} on only {replicas} nodes, and deletes any other \
             replicas. A shard then tolerates {} failed nodes, and the application must be able to \
             read shards that are on other nodes.",
            replicas.saturating_sub(1) / 2
        ))?;
    }
    let set = post(
        session,
        "replicas",
        json!({ "family": name, "replicas": replicas }),
    )
    .await?;
    session.print(
        &set,
        "The factor is set. Run `quicraft rebalance wait` to follow the moves.",
    )
}

pub(crate) async fn pause(session: &Session, is_paused: bool) -> Result<(), Failure> {
    let set = post(session, "rebalancing", json!({ "paused": is_paused })).await?;
    let text = if is_paused {
        "Rebalancing is paused. Moves that have begun still end."
    } else {
        "Rebalancing has resumed."
    };
    session.print(&set, text)
}

/// The result of comparing the replicas of one group.
#[derive(Deserialize)]
struct Comparison {
    group: GroupName,
    compared: Vec<u64>,
    differing: Vec<u64>,
    skipped: BTreeMap<String, String>,
    problem: Option<String>,
}

impl Comparison {
    /// Describes what is wrong, or returns `None` if all replicas were compared and are equal.
    fn problems(&self) -> Option<String> {
        let mut problems = Vec::new();
        if !self.differing.is_empty() {
            problems.push(format!("differs on {}", list(&self.differing)));
        }
        if let Some(problem) = &self.problem {
            problems.push(problem.clone());
        }
        for (node, reason) in &self.skipped {
            problems.push(format!("node {node} is left out: {reason}"));
        }
        if problems.is_empty() {
            return None;
        }
        Some(problems.join("; "))
    }
}

pub(crate) async fn compare(session: &Session) -> Result<(), Failure> {
    eprintln!("comparing the replicas of every group");
    let (response, comparisons) =
        for_each_group::<Comparison>(session, "compare", Value::Null, session.timeout()).await?;
    let rows = comparisons.iter().map(|comparison| {
        [
            comparison.group.to_string(),
            list(&comparison.compared),
            comparison.problems().unwrap_or_else(|| "equal".to_owned()),
        ]
    });
    session.print(&response, &table(["GROUP", "COMPARED", "RESULT"], rows))?;

    let count = comparisons.iter().filter_map(Comparison::problems).count();
    if count > 0 {
        return Err(Failure::Problem(format!(
            "the replicas of {count} groups differ or could not all be compared; see docs/replicas.md"
        )));
    }
    Ok(())
}

pub(crate) async fn rebuild(
    session: &Session,
    group: &GroupName,
    node: u64,
    source: Option<u64>,
) -> Result<(), Failure> {
    let overview = session.overview().await?;
    if let Some(source) = source {
        check_replica(&overview, group, source)?;
    }
    check_replica(&overview, group, node)?;

    let is_kept = source == Some(node);
    if is_kept {
        session.confirm(&format!(
            "This accepts the replica of {group} on node {node}, even if it is wrong."
        ))?;
    } else {
        let from = match source {
            Some(source) => format!("node {source}"),
            None => "the leader".to_owned(),
        };
        session.confirm(&format!(
            "This deletes the replica of {group} on node {node}, and copies it again from {from}."
        ))?;
        eprintln!("rebuilding the replica");
    }

    let body = json!({ "group": group, "node": node, "source": source });
    // Do not retry the request, because a second attempt might delete the new replica.
    let client = session.client()?;
    let rebuilt: Value = client
        .request(Method::POST, "/admin/rebuild", &body, session.timeout())
        .await?;
    let text = if is_kept {
        format!("Node {node} serves its replica of {group}.")
    } else {
        format!("Node {node} has a new replica of {group}.")
    };
    session.print(&rebuilt, &text)
}

pub(crate) async fn forget(session: &Session, node: u64) -> Result<(), Failure> {
    session.confirm(&format!(
        "This admits an older copy of node {node}. Make sure that no newer copy is running."
    ))?;
    let forgotten = post(session, "forget", json!({ "node": node })).await?;
    session.print(
        &forgotten,
        &format!("This node admits node {node} again. Repeat this on its other peers."),
    )
}

pub(crate) async fn finish_restore(session: &Session) -> Result<(), Failure> {
    session.confirm(
        "This lets the node vote although it may lack writes that it has acknowledged. Writes that no \
         connected voter holds are lost, so start all other nodes first.",
    )?;
    let finished = post(session, "finish-restore", Value::Null).await?;
    let report = finished["report"].as_str().unwrap_or_default();
    let text = format!("The node no longer waits for a majority of the other voters.\n{report}");
    session.print(&finished, &text)
}
