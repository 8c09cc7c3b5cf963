//! The `status` command, which fits the cluster's diagnosis and its nodes on one screen.

use std::process::ExitCode;
use std::time::Duration;

use quicraft_admin::approximately;
use quicraft_admin::diagnosis::{Diagnosis, Finding, Severity};
use quicraft_admin::overview::{CopySeen, GroupSeen, NodeSeen, Overview};

use crate::reports::{describe_rebalancing, state_of};
use crate::session::{Failure, Session, list, table};

/// The size of the screen.
const LINES_MAX: usize = 25;
const COLUMNS_MAX: usize = 100;

/// The number of nodes that are always listed. More are listed if there is room.
const NODES_SHOWN_MIN: usize = 5;

/// The number of operations and copies that are listed.
const ACTIVITIES_SHOWN_MAX: usize = 3;

/// The exit code of `--check` if the state of the cluster is unknown.
pub(crate) const UNKNOWN: u8 = 3;

/// Prints the status. With `is_check`, the exit code is that of a monitoring plugin.
pub(crate) async fn run(
    session: &Session,
    is_verbose: bool,
    is_check: bool,
) -> Result<ExitCode, Failure> {
    let mut overview = session.overview().await?;
    let diagnosis = overview
        .diagnosis
        .clone()
        .unwrap_or_else(|| Diagnosis::of(&overview));
    let (text, severity) = (
        render(&overview, &diagnosis, is_verbose),
        diagnosis.severity,
    );
    overview.diagnosis = Some(diagnosis);
    session.print(&overview, &text)?;
    let is_served = !overview.groups.is_empty() && overview.groups.iter().all(GroupSeen::is_served);
    Ok(ExitCode::from(match (is_check, severity) {
        (false, _) => u8::from(!is_served),
        (true, Severity::Ok) => 0,
        (true, Severity::Warning) => 1,
        (true, Severity::Critical) => 2,
    }))
}

pub(crate) fn render(overview: &Overview, diagnosis: &Diagnosis, is_verbose: bool) -> String {
    let severity = match diagnosis.severity {
        Severity::Ok => "OK",
        Severity::Warning => "WARNING",
        Severity::Critical => "CRITICAL",
    };
    let mut lines = wrap(&format!("{severity}: {}", diagnosis.headline), "", "");
    lines.extend(wrap(&diagnosis.tolerance, "", ""));
    let activities = activities(overview, is_verbose);
    let led = overview
        .groups
        .iter()
        .filter(|it| it.leader.is_some())
        .count();
    let (cluster, node, groups) = (&overview.cluster, overview.node, overview.groups.len());
    let source = format!(
        "Cluster {cluster}, as seen by node {node}: {led} of {groups} groups have a leader."
    );
    let source = wrap(&source, "", "");

    // The table has a blank line and a header, and may end with the number of nodes left out.
    let limit = if is_verbose { usize::MAX } else { LINES_MAX };
    let room = |used: usize| limit.saturating_sub(used + activities.len() + source.len() + 2);
    let rows = overview.nodes.len().min(NODES_SHOWN_MIN + 1);
    let findings = findings(&diagnosis.findings, room(lines.len() + rows), is_verbose);
    lines.extend(findings);
    let rows = room(lines.len()).max(rows);
    lines.extend(activities);
    lines.push(String::new());
    lines.extend(source);
    lines.extend(nodes(overview, rows));
    lines.join("\n")
}

/// Describes as many of the findings as fit into `room` lines, but at least one.
fn findings(findings: &[Finding], room: usize, is_verbose: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for (shown, finding) in findings.iter().enumerate() {
        let mut block = wrap(&finding.cause, "- ", "  ");
        block.extend(
            finding
                .effects
                .iter()
                .flat_map(|it| wrap(it, "    ", "      ")),
        );
        block.extend(wrap(&finding.remedy, "  ", "  "));
        let details = finding.details.iter().filter(|_| is_verbose);
        block.extend(details.flat_map(|it| wrap(it, "  > ", "    ")));
        let remaining = findings.len() - shown;
        if shown == 0 {
            lines = vec![String::new(), "Problems:".to_owned()];
        } else if lines.len() + block.len() + usize::from(remaining > 1) > room {
            lines.push(format!("- Use --verbose to see {remaining} more."));
            break;
        }
        lines.extend(block);
    }
    lines
}

/// Describes the work in progress, in one line for each piece unless it `is_verbose`.
fn activities(overview: &Overview, is_verbose: bool) -> Vec<String> {
    let operations = overview
        .operations
        .iter()
        .map(|it| match it.progress.is_empty() {
            true => format!("Operation {} is in progress: {}.", it.id, it.operation),
            false => format!(
                "Operation {} is in progress: {} ({}).",
                it.id, it.operation, it.progress
            ),
        });
    let moves = &overview.rebalancing;
    let moves = (!moves.is_done() || moves.is_paused).then(|| describe_rebalancing(moves));
    let mut lines = Vec::from_iter(
        operations
            .chain(moves)
            .chain(overview.copies.iter().map(describe_copy)),
    );
    if !is_verbose {
        if lines.len() > ACTIVITIES_SHOWN_MAX {
            let more = lines.drain(ACTIVITIES_SHOWN_MAX - 1..).count();
            lines.push(format!(
                "Use --verbose to see {more} more operations and copies."
            ));
        }
        for line in lines
            .iter_mut()
            .filter(|it| it.chars().count() > COLUMNS_MAX)
        {
            *line = line
                .chars()
                .take(COLUMNS_MAX - 3)
                .chain("...".chars())
                .collect();
        }
    }
    let blank = lines.first().map(|_| String::new());
    blank.into_iter().chain(lines).collect()
}

fn describe_copy(copy: &CopySeen) -> String {
    let left = copy
        .remaining_ms
        .map(|it| approximately(Duration::from_secs(it.div_ceil(1_000))));
    let left = left
        .map(|it| format!(", about {it} left"))
        .unwrap_or_default();
    let (done, total) = (bytes(copy.bytes), bytes(copy.total));
    format!(
        "Node {} is {} {}: {done} of {total}{left}.",
        copy.node, copy.stage, copy.group
    )
}

/// Lists the nodes in at most `room` lines after the header. Nodes with a problem are preferred.
fn nodes(overview: &Overview, room: usize) -> Vec<String> {
    let mut nodes = Vec::from_iter(&overview.nodes);
    let mut more = None;
    if nodes.len() > room {
        nodes.sort_by_key(|it| it.vitals.as_ref().is_some_and(|it| it.symptoms.is_empty()));
        let count = nodes.drain(room.saturating_sub(1)..).count();
        nodes.sort_by_key(|it| it.node);
        more = Some(format!("Use --verbose to see {count} more nodes."));
    }
    let header = [
        "NODE", "ADDRESS", "STATE", "READY", "LEADS", "DATA", "FREE", "VERSION", "EXPIRY",
    ];
    let rows = Vec::from_iter(nodes.iter().map(|it| row(it)));
    let mut text = table(header, rows.clone());
    if text.lines().any(|it| it.chars().count() > COLUMNS_MAX) {
        text = table(
            without_address(header),
            rows.into_iter().map(without_address),
        );
    }
    text.lines().map(str::to_owned).chain(more).collect()
}

/// Leaves out the widest column, which `quicraft members` also has.
fn without_address<T>(row: [T; 9]) -> [T; 8] {
    let [node, _, state, ready, leads, data, free, version, expiry] = row;
    [node, state, ready, leads, data, free, version, expiry]
}

fn row(node: &NodeSeen) -> [String; 9] {
    let vitals = node.vitals.clone().unwrap_or_default();
    let expiry = vitals.expiries.iter().map(|it| it.seconds_left).min();
    [
        node.node.to_string(),
        node.raft.clone(),
        state_of(node),
        list(vitals.is_ready.map(|it| if it { "yes" } else { "no" })),
        format!("{}/{}", node.leaders, node.replicas),
        list(vitals.data_bytes.map(bytes)),
        list(vitals.free_bytes.map(bytes)),
        list(&node.version),
        list(expiry.map(|left| match left {
            0 => "expired".to_owned(),
            _ => approximately(Duration::from_secs(left)),
        })),
    ]
}

fn bytes(number: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB")];
    let (shift, unit) = units
        .into_iter()
        .find(|it| number >> it.0 >= 10)
        .unwrap_or((10, "KiB"));
    // Round as the status page does, but show only nothing as zero.
    let rounded = number.saturating_add(1 << (shift - 1)) >> shift;
    format!("{} {unit}", rounded.max(number.min(1)))
}

/// Breaks `text` into lines that fit the screen. The first line starts with `first`, and the others
/// with `indent`.
fn wrap(text: &str, first: &str, indent: &str) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < COLUMNS_MAX => {
                line.extend([" ", word]);
            }
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(format!("{first}{word}")),
        }
    }
    lines
}
