//! The commands that only show the state of the cluster.

use quicraft_admin::overview::{NodeSeen, Overview};
use quicraft_manager::replication::{MoveStage, Rebalancing};
use quicraft_transport::frame::PROTOCOL_VERSION;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::session::{Failure, PAUSE, Session, list, table};

/// The number of groups that an event names.
const GROUPS_NAMED_MAX: usize = 3;

pub(crate) async fn members(session: &Session) -> Result<(), Failure> {
    let overview = session.overview().await?;
    session.print(&overview.nodes, &members_table(&overview))
}

pub(crate) fn state_of(node: &NodeSeen) -> String {
    let standing = node.standing.as_deref().unwrap_or("unknown");
    let reach = node.silent.as_ref().map_or("", |_| ", unreachable");
    format!("{standing}{reach}")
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
        let members = group.members.iter().map(|it| match (&*it.life, &*it.role) {
            (life @ ("dead" | "failed"), _) => format!("{} ({life})", it.node),
            (_, "learner") => format!("{} (learner)", it.node),
            (_, "coming") => format!("{} (joining)", it.node),
            _ => it.node.to_string(),
        });
        let lag = group.members.iter().filter_map(|it| it.lag).max();
        [
            group.name.to_string(),
            group.health.clone(),
            list(group.leader),
            list(members),
            list(lag),
        ]
    });
    session.print(
        &groups,
        &table(["GROUP", "HEALTH", "LEADER", "REPLICAS", "LAG"], rows),
    )
}

pub(crate) async fn events(session: &Session) -> Result<(), Failure> {
    let recent: Value = session.get("/admin/events").await?;
    let rows = recent["events"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|event| {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let groups = event["groups"].as_array().into_iter().flatten();
            let age = event["ago_ms"].as_u64().unwrap_or_default() / 1_000;
            let groups = list(groups.take(GROUPS_NAMED_MAX).map(text));
            [
                format!("{age} s"),
                text(&event["weight"]),
                groups,
                text(&event["what"]),
            ]
        });
    session.print(
        &recent["events"],
        &table(["AGE", "SEVERITY", "GROUPS", "EVENT"], rows),
    )
}

pub(crate) async fn zones(session: &Session) -> Result<(), Failure> {
    let Overview { zones, .. } = session.overview().await?;
    let rows = zones.iter().map(|zone| {
        let [leaders, needed_by] = [zone.leaders, zone.needed_by].map(|it| it.to_string());
        [
            zone.name.to_string(),
            list(&zone.nodes),
            leaders,
            list(zone.preference),
            needed_by,
        ]
    });
    let text = match zones.is_empty() {
        true => "No node has a zone.".to_owned(),
        false => table(
            [
                "ZONE",
                "NODES",
                "LEADERS",
                "PREFERENCE",
                "GROUPS THAT NEED IT",
            ],
            rows,
        ),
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
        None => "The cluster has not switched to protocol version 7. Once all nodes are upgraded, \
                 `quicraft upgrade activate` does that."
            .to_owned(),
    };
    let rows = nodes
        .iter()
        .map(|it| [it.node.to_string(), list(it.release)]);
    let text = format!(
        "Release {active_release} is active.{hold}\n{protocol}\n\n{}",
        table(["NODE", "RELEASE"], rows)
    );
    let nodes = nodes
        .iter()
        .map(|it| json!({ "node": it.node, "release": it.release }));
    let nodes: Vec<_> = nodes.collect();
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
    let (deadline, mut printed) = (Instant::now() + session.timeout(), String::new());
    loop {
        let progress = session.overview().await?.rebalancing;
        let text = describe_rebalancing(&progress);
        if progress.is_done() && progress.held.is_empty() {
            return session.print(&progress, &text);
        }
        let needs_operator = progress.is_done() || progress.is_paused && progress.moves.is_empty();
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
