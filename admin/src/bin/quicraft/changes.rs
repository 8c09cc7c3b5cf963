//! The commands that change the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft_admin::overview::Overview;
use quicraft_manager::GroupName;
use quicraft_manager::zones::Zone;
use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::arguments::NewNode;
use crate::names::{check_replica, count_shards};
use crate::operations::{Request, carry_out};
use crate::session::{Failure, Session, list, table};

/// The longest time for which a drain keeps trying.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

async fn post(session: &Session, route: &str, body: Value) -> Result<Value, Failure> {
    session
        .change(Method::POST, &format!("/admin/{route}"), body)
        .await
}

/// Adds an optional field to `body`. An earlier version refuses a field that it does not know.
fn with(mut body: Value, field: &str, value: Option<impl Into<Value>>) -> Value {
    if let Some(value) = value {
        body[field] = value.into();
    }
    body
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
    let described = nodes.iter().map(|&id| {
        let Some(node) = overview.nodes.iter().find(|it| it.node == id) else {
            return format!("node {id} (not a member)");
        };
        let state = if node.silent.is_some() {
            "unreachable"
        } else {
            "running"
        };
        format!("node {id} ({}, {state})", node.raft)
    });
    session.confirm(&format!(
        "This permanently removes {} from the cluster {}. An ID can never be used again.",
        list(described),
        overview.cluster
    ))
}

/// Adds a node, and then removes the node `old` if there is one.
pub(crate) async fn add(session: &Session, old: Option<u64>, new: NewNode) -> Result<(), Failure> {
    let node = new.node;
    let record = json!({ "node": node, "raft": new.address, "http": new.http });
    let (path, body, subject, text) = match old {
        Some(old) => {
            confirm_removal(session, &[old]).await?;
            let text = format!("Node {node} has replaced node {old}.");
            (
                "/admin/replace",
                json!({ "old": old, "new": record }),
                format!("replace node {old} with node {node}"),
                text,
            )
        }
        None => (
            "/admin/nodes",
            record,
            format!("add node {node}"),
            format!("Node {node} has joined the cluster."),
        ),
    };
    let request = Request {
        method: Method::POST,
        path,
        body,
        subject,
        late_result: unchanged(node),
    };
    let added = carry_out(session, request).await?;
    let is_moving = session
        .overview()
        .await
        .is_ok_and(|it| !it.rebalancing.is_done());
    let hint = " Replicas move in the background; run `quicraft rebalance wait` to follow them.";
    session.print(&added, &(text + if is_moving { hint } else { "" }))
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
        .map(|it| format!("Node {it} has been removed."))
        .collect();
    session.print(&removed, &lines.join("\n"))
}

/// Sends a request whose response has one result for each group. The request is not repeated,
/// because each result has its own error.
async fn for_each_group<T: DeserializeOwned>(
    session: &Session,
    route: &str,
    body: Value,
    timeout: Duration,
) -> Result<(Value, Vec<T>), Failure> {
    let (client, path) = (session.client()?, format!("/admin/{route}"));
    let response: Value = client.request(Method::POST, &path, &body, timeout).await?;
    let results = Vec::deserialize(&response);
    let invalid = |error| Failure::Problem(format!("the node's response is invalid: {error}"));
    let results = results.map_err(invalid)?;
    Ok((response, results))
}

/// Drains a node, with or without force, or balances all leaders.
pub(crate) async fn move_leaders(
    session: &Session,
    drained: Option<(u64, bool)>,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Outcome {
        moved: bool,
        problem: Option<String>,
    }

    let (route, body, timeout) = match drained {
        // A drain keeps trying until its deadline, even if no other node can lead.
        Some((node, is_forced)) => (
            "drain",
            with(json!({ "node": node }), "force", is_forced.then_some(true)),
            session.timeout().min(DRAIN_TIMEOUT),
        ),
        None => ("balance", Value::Null, session.timeout()),
    };
    let moving = for_each_group::<Outcome>(session, route, body, timeout);
    let progress = |it: Overview| {
        Some(format!(
            "leaders: {}",
            list(it.nodes.iter().map(|it| it.leaders))
        ))
    };
    let (response, outcomes) = session
        .with_progress(moving, "/admin/overview", progress)
        .await?;
    let moved = outcomes.iter().filter(|it| it.moved).count();
    session.print(&response, &format!("Leaders moved: {moved}."))?;
    let problems: Vec<_> = outcomes.into_iter().filter_map(|it| it.problem).collect();
    problems.first().map_or(Ok(()), |first| {
        let count = problems.len();
        Err(Failure::Problem(format!(
            "{count} leaders could not move; the first error is: {first}"
        )))
    })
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
    let known = Vec::from_iter(
        session
            .overview()
            .await?
            .zones
            .into_iter()
            .map(|it| it.name),
    );
    if let Some(unknown) = zones.iter().find(|it| !known.contains(it)) {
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

pub(crate) async fn switch_release(session: &Session, activates: bool) -> Result<(), Failure> {
    if activates {
        let own = session.overview().await?.release.own;
        session.confirm(&format!(
            "This switches the cluster to release {own}. Older releases cannot start afterwards."
        ))?;
    }
    let (action, hold) = match activates {
        true => ("activate", ""),
        false => (
            "hold",
            ", and stays active until you run `quicraft upgrade activate`",
        ),
    };
    let switched = post(session, "release", json!({ "action": action })).await?;
    session.print(
        &switched,
        &format!("Release {} is active{hold}.", switched["active"]),
    )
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
    match overview.factors.get(name) {
        Some(&current) if current <= replicas => {}
        _ => session.confirm(&format!(
            "This keeps each shard of {name} on only {replicas} nodes, and deletes any other \
             replicas. A shard then tolerates {} failed nodes, and the application must be able to \
             read shards that are on other nodes.",
            replicas.saturating_sub(1) / 2
        ))?,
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
    let text = match is_paused {
        true => "Rebalancing is paused. Moves that have begun still end.",
        false => "Rebalancing has resumed.",
    };
    session.print(&set, text)
}

pub(crate) async fn compare(session: &Session) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Outcome {
        group: GroupName,
        compared: Vec<u64>,
        differing: Vec<u64>,
        skipped: BTreeMap<String, String>,
        problem: Option<String>,
    }

    eprintln!("comparing the replicas of every group");
    let compared = for_each_group::<Outcome>(session, "compare", Value::Null, session.timeout());
    let (response, outcomes) = compared.await?;
    let problem = |it: &Outcome| {
        let differing =
            (!it.differing.is_empty()).then(|| format!("differs on {}", list(&it.differing)));
        let skipped = it
            .skipped
            .iter()
            .map(|(node, why)| format!("node {node} is left out: {why}"));
        differing
            .into_iter()
            .chain(it.problem.clone())
            .chain(skipped)
            .reduce(|all, next| all + "; " + &next)
    };
    let rows = outcomes.iter().map(|it| {
        [
            it.group.to_string(),
            list(&it.compared),
            problem(it).unwrap_or_else(|| "equal".to_owned()),
        ]
    });
    session.print(&response, &table(["GROUP", "COMPARED", "RESULT"], rows))?;
    match outcomes.iter().filter_map(problem).count() {
        0 => Ok(()),
        count => Err(Failure::Problem(format!(
            "the replicas of {count} groups differ or could not all be compared; see docs/replicas.md"
        ))),
    }
}

pub(crate) async fn rebuild(
    session: &Session,
    group: &GroupName,
    node: u64,
    source: Option<u64>,
) -> Result<(), Failure> {
    let overview = session.overview().await?;
    source
        .into_iter()
        .chain([node])
        .try_for_each(|it| check_replica(&overview, group, it))?;
    let from = source.map_or_else(|| "the leader".to_owned(), |it| format!("node {it}"));
    let is_kept = source == Some(node);
    session.confirm(&match is_kept {
        true => format!("This accepts the replica of {group} on node {node}, even if it is wrong."),
        false => format!(
            "This deletes the replica of {group} on node {node}, and copies it again from {from}."
        ),
    })?;
    if !is_kept {
        eprintln!("rebuilding the replica");
    }
    // A second attempt might delete the new replica, so there is only one.
    let (client, body) = (
        session.client()?,
        with(json!({ "group": group, "node": node }), "source", source),
    );
    let rebuilt = client.request(Method::POST, "/admin/rebuild", &body, session.timeout());
    let rebuilt: Value = rebuilt.await?;
    let text = match is_kept {
        true => format!("Node {node} serves its replica of {group}."),
        false => format!("Node {node} has a new replica of {group}."),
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
    let mut text = "The node no longer waits for a majority of the other voters.".to_owned();
    // Version 0.1.5 and earlier send no report.
    if let Some(report) = finished["report"].as_str() {
        text = format!("{text}\n{report}");
    }
    session.print(&finished, &text)
}
