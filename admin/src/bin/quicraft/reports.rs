//! The commands that only show the state of the cluster.

use std::cmp::Reverse;
use std::time::Duration;

use quicraft_admin::axum::http::Method;
use quicraft_admin::internal::GroupLoad;
use quicraft_admin::internal::overview::{Life, MemberSeen, NodeSeen, Overview, Role};
use quicraft_manager::replication::{MoveStage, Rebalancing};
use quicraft_manager::{Labelled, NodeStanding};
use quicraft_transport::internal::frame::PROTOCOL_VERSION;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::arguments::LoadColumn;
use crate::session::{Failure, PAUSE, Session, list, table};
use crate::status::bytes;

/// The number of groups that an event names.
const GROUPS_NAMED_MAX: usize = 3;

/// The timeout for the load, which needs two reports of every node.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn members(session: &Session) -> Result<(), Failure> {
    let overview = session.overview().await?;
    session.print(&overview.nodes, &members_table(&overview))
}

pub(crate) fn state_of(node: &NodeSeen) -> String {
    let is_member = node.standing == Some(NodeStanding::Member.into());
    let membership = if is_member && node.is_read_replica {
        "read replica"
    } else {
        node.standing.as_ref().map_or("unknown", Labelled::label)
    };
    if node.silent.is_some() {
        format!("{membership}, unreachable")
    } else {
        membership.to_owned()
    }
}

fn members_table(overview: &Overview) -> String {
    let rows = overview.nodes.iter().map(|node| {
        [
            node.node.to_string(),
            node.raft.clone(),
            state_of(node),
            list(&node.zone),
            node.replicas.to_string(),
            node.leaders.to_string(),
            list(node.release),
        ]
    });
    table(
        [
            "NODE", "ADDRESS", "STATE", "ZONE", "REPLICAS", "LEADERS", "RELEASE",
        ],
        rows,
    )
}

pub(crate) async fn groups(session: &Session) -> Result<(), Failure> {
    let groups = session.overview().await?.groups;
    let rows = groups.iter().map(|group| {
        let lag = group.members.iter().filter_map(|member| member.lag).max();
        [
            group.name.to_string(),
            group.health.to_string(),
            list(group.leader),
            list(lag),
            // This column comes last, because the meta group's list can be very long.
            list(group.members.iter().map(describe_member)),
        ]
    });
    session.print(
        &groups,
        &table(["GROUP", "HEALTH", "LEADER", "LAG", "REPLICAS"], rows),
    )
}

pub(crate) async fn load(session: &Session, sort: Option<LoadColumn>) -> Result<(), Failure> {
    let mut groups: Vec<GroupLoad> = session
        .client()?
        .request(Method::GET, "/admin/load", &Value::Null, LOAD_TIMEOUT)
        .await?;
    let rate = |group: &GroupLoad| group.entries_per_second.unwrap_or(f64::NEG_INFINITY);
    match sort {
        Some(LoadColumn::Size) => groups.sort_by_key(|group| Reverse(group.bytes)),
        Some(LoadColumn::Rate) => groups.sort_by(|one, other| rate(other).total_cmp(&rate(one))),
        None => {}
    }
    let rows = groups.iter().map(|group| {
        [
            match &group.shard_name {
                Some(name) => format!("{} {}", group.name, crate::named::quoted(name)),
                None => group.name.to_string(),
            },
            list(group.leader),
            list(group.bytes.map(bytes)),
            list(group.entries_per_second.map(|rate| format!("{rate:.1}"))),
        ]
    });
    session.print(
        &groups,
        &table(["GROUP", "LEADER", "SIZE", "ENTRIES/S"], rows),
    )
}

fn describe_member(member: &MemberSeen) -> String {
    let node = member.node;
    match (member.life.known(), member.role.known()) {
        (Some(Life::Dead), _) => format!("{node} (dead)"),
        (Some(Life::Failed), _) => format!("{node} (failed)"),
        (_, Some(Role::Learner)) => format!("{node} (learner)"),
        (_, Some(Role::Joining)) => format!("{node} (joining)"),
        _ => node.to_string(),
    }
}

/// Returns the elements of a JSON array. Any other value has no elements.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        _ => &[],
    }
}

fn event_row(event: &Value) -> [String; 4] {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let age_seconds = event["ago_ms"].as_u64().unwrap_or_default() / 1_000;
    let groups = elements(&event["groups"]).iter();
    [
        format!("{age_seconds} s"),
        text(&event["weight"]),
        list(groups.take(GROUPS_NAMED_MAX).map(text)),
        text(&event["what"]),
    ]
}

pub(crate) async fn events(session: &Session) -> Result<(), Failure> {
    let recent: Value = session.get("/admin/events").await?;
    let rows = elements(&recent["events"]).iter().map(event_row);
    session.print(
        &recent["events"],
        &table(["AGE", "SEVERITY", "GROUPS", "EVENT"], rows),
    )
}

pub(crate) async fn zones(session: &Session) -> Result<(), Failure> {
    let Overview { zones, .. } = session.overview().await?;
    let rows = zones.iter().map(|zone| {
        [
            zone.name.to_string(),
            list(&zone.nodes),
            zone.leaders.to_string(),
            list(zone.preference),
            zone.needed_by.to_string(),
        ]
    });
    let text = if zones.is_empty() {
        "No node has a zone.".to_owned()
    } else {
        table(
            [
                "ZONE",
                "NODES",
                "LEADERS",
                "PREFERENCE",
                "GROUPS THAT NEED IT",
            ],
            rows,
        )
    };
    session.print(&zones, &text)
}

pub(crate) async fn releases(session: &Session) -> Result<(), Failure> {
    let Overview {
        nodes,
        active_release,
        is_release_held,
        active_protocol,
        ..
    } = session.overview().await?;
    let hold = if is_release_held {
        " The switch to a new release is held back."
    } else {
        ""
    };
    let protocol = match active_protocol {
        Some(version) if version < PROTOCOL_VERSION => format!(
            "The cluster has switched to protocol version {version}. Once all nodes are upgraded, \
             `quicraft upgrade activate` switches it to version {PROTOCOL_VERSION}."
        ),
        Some(version) => format!("The cluster has switched to protocol version {version}."),
        None => {
            "The cluster has not switched to a protocol version yet. Once all nodes are upgraded, \
                 `quicraft upgrade activate` does that."
                .to_owned()
        }
    };
    let rows = nodes
        .iter()
        .map(|node| [node.node.to_string(), list(node.release)]);
    let text = format!(
        "Release {active_release} is active.{hold}\n{protocol}\n\n{}",
        table(["NODE", "RELEASE"], rows)
    );
    let nodes: Vec<_> = nodes
        .iter()
        .map(|node| json!({ "node": node.node, "release": node.release }))
        .collect();
    let report = json!({
        "active": active_release,
        "held": is_release_held,
        "protocol": active_protocol,
        "nodes": nodes,
    });
    session.print(&report, &text)
}

pub(crate) fn describe_rebalancing(progress: &Rebalancing) -> String {
    let mut text = if !progress.is_done() {
        format!(
            "Replica moves: {} in progress, {} planned.",
            progress.moves.len(),
            progress.planned
        )
    } else if progress.held.is_empty() {
        "No replica has to move.".to_owned()
    } else {
        "No replica can move now.".to_owned()
    };
    if progress.is_paused {
        text += " Rebalancing is paused.";
    }
    if let Some(node) = progress.awaits_zone {
        text += &format!(" Replicas are not evened out until node {node} has a zone.");
    }
    if let Some((group, others)) = progress.held.split_first() {
        let others = match others.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        text += &format!(
            " The replicas of {group}{others} stay where they are, because they differ or have failed; \
             see docs/replicas.md."
        );
    }
    text
}

pub(crate) async fn rebalancing(session: &Session) -> Result<(), Failure> {
    let Overview {
        rebalancing,
        factors,
        ..
    } = session.overview().await?;
    let mut text = describe_rebalancing(&rebalancing);
    for (name, replicas) in factors {
        text +=
            &format!("\nEach shard of {name} has {replicas} replicas, if there are enough nodes.");
    }
    let rows = rebalancing.moves.iter().map(|(group, moving)| {
        let stage = match moving.stage {
            MoveStage::Adding => "copying",
            MoveStage::Demoting => "demoting",
            _ => "deleting",
        };
        [
            group.to_string(),
            list(moving.from),
            list(moving.to),
            stage.to_owned(),
        ]
    });
    if !rebalancing.moves.is_empty() {
        text += &format!("\n\n{}", table(["GROUP", "FROM", "TO", "STAGE"], rows));
    }
    session.print(&rebalancing, &text)
}

pub(crate) async fn wait_for_balance(session: &Session) -> Result<(), Failure> {
    let deadline = Instant::now() + session.timeout();
    let mut printed = String::new();
    loop {
        let progress = session.overview().await?.rebalancing;
        let text = describe_rebalancing(&progress);
        if progress.is_done() && progress.held.is_empty() {
            return session.print(&progress, &text);
        }
        let needs_operator =
            progress.is_done() || (progress.is_paused && progress.moves.is_empty());
        if needs_operator || Instant::now() >= deadline {
            return Err(Failure::Problem(format!(
                "The cluster is not balanced. {text}"
            )));
        }
        if text != printed {
            eprintln!("{text}");
            printed = text;
        }
        sleep(PAUSE).await;
    }
}
