//! The `status` command, which fits the cluster's diagnosis and its nodes on one screen.

use std::process::ExitCode;
use std::time::Duration;

use quicraft_admin::internal::approximately;
use quicraft_admin::internal::diagnosis::{DiagnosedOverview, Diagnosis, Finding, Severity};
use quicraft_admin::internal::overview::{CopySeen, GroupSeen, NodeSeen, OperationSeen, Overview};
use serde_json::Value;
use textwrap::{Options, WordSplitter};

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
    let json: Value = session.get("/admin/overview").await?;
    let response = DiagnosedOverview::from_json(&json).map_err(Failure::Malformed)?;
    let DiagnosedOverview {
        overview,
        diagnosis,
        ..
    } = &response;
    session.print(&response, &render(overview, diagnosis, is_verbose))?;

    if is_check {
        return Ok(ExitCode::from(match diagnosis.severity {
            Severity::Ok => 0,
            Severity::Warning => 1,
            Severity::Critical => 2,
        }));
    }
    let are_all_served = overview.groups.iter().all(GroupSeen::is_served);
    if overview.groups.is_empty() || !are_all_served {
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn render(overview: &Overview, diagnosis: &Diagnosis, is_verbose: bool) -> String {
    let severity = match diagnosis.severity {
        Severity::Ok => "OK",
        Severity::Warning => "WARNING",
        Severity::Critical => "CRITICAL",
    };
    let mut lines = paragraph(&format!("{severity}: {}", diagnosis.headline));
    if !diagnosis.tolerance.is_empty() {
        lines.extend(paragraph(&diagnosis.tolerance));
    }
    let activities = activities(overview, is_verbose);
    let source = paragraph(&describe_source(overview));

    let lines_max = if is_verbose { usize::MAX } else { LINES_MAX };
    // The table of nodes needs a blank line and a header.
    let table_overhead = 2;
    let fixed_lines = lines.len() + activities.len() + source.len() + table_overhead;
    let room = lines_max.saturating_sub(fixed_lines);
    // The extra row counts the nodes that are left out.
    let node_rows_min = overview.nodes.len().min(NODES_SHOWN_MIN + 1);
    let findings = findings(
        &diagnosis.findings,
        room.saturating_sub(node_rows_min),
        is_verbose,
    );
    let node_rows = room.saturating_sub(findings.len()).max(node_rows_min);

    lines.extend(findings);
    lines.extend(activities);
    lines.push(String::new());
    lines.extend(source);
    lines.extend(nodes(overview, node_rows));
    lines.join("\n")
}

/// Names the cluster, and the node that has described it.
fn describe_source(overview: &Overview) -> String {
    let led = overview
        .groups
        .iter()
        .filter(|group| group.leader.is_some())
        .count();
    format!(
        "Cluster {}, as seen by node {}: {led} of {} groups have a leader.",
        overview.cluster,
        overview.node,
        overview.groups.len()
    )
}

/// Describes as many of the findings as fit into `room` lines, but at least one.
fn findings(findings: &[Finding], room: usize, is_verbose: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for (shown, finding) in findings.iter().enumerate() {
        let mut block = wrap(&finding.cause, "- ", "  ");
        for effect in &finding.effects {
            block.extend(wrap(effect, "    ", "      "));
        }
        block.extend(wrap(&finding.remedy, "  ", "  "));
        if is_verbose {
            for detail in &finding.details {
                block.extend(wrap(detail, "  > ", "    "));
            }
        }

        let remaining = findings.len() - shown;
        let mut needed = lines.len() + block.len();
        if remaining > 1 {
            // The line that counts the findings left out must still fit.
            needed += 1;
        }
        if shown == 0 {
            lines = vec![String::new(), "Problems:".to_owned()];
        } else if needed > room {
            lines.push(format!("- Use --verbose to see {remaining} more."));
            break;
        }
        lines.extend(block);
    }
    lines
}

/// Describes the work in progress, with one line for each activity. Unless `is_verbose` is set, the
/// number and the width of the lines are limited.
fn activities(overview: &Overview, is_verbose: bool) -> Vec<String> {
    let mut lines: Vec<_> = overview.operations.iter().map(describe_operation).collect();
    if !overview.rebalancing.is_done() || overview.rebalancing.is_paused {
        lines.push(describe_rebalancing(&overview.rebalancing));
    }
    lines.extend(overview.copies.iter().map(describe_copy));

    if !is_verbose {
        if lines.len() > ACTIVITIES_SHOWN_MAX {
            let shown = ACTIVITIES_SHOWN_MAX - 1;
            let more = lines.len() - shown;
            lines.truncate(shown);
            lines.push(format!(
                "Use --verbose to see {more} more operations and copies."
            ));
        }
        for line in &mut lines {
            if line.chars().count() > COLUMNS_MAX {
                let ellipsis = "...";
                *line = line.chars().take(COLUMNS_MAX - ellipsis.len()).collect();
                line.push_str(ellipsis);
            }
        }
    }
    if !lines.is_empty() {
        lines.insert(0, String::new());
    }
    lines
}

fn describe_operation(operation: &OperationSeen) -> String {
    let start = format!(
        "Operation {} is in progress: {}",
        operation.id, operation.operation
    );
    if operation.progress.is_empty() {
        format!("{start}.")
    } else {
        format!("{start} ({}).", operation.progress)
    }
}

fn describe_copy(copy: &CopySeen) -> String {
    let left = match copy.remaining_ms {
        Some(millis) => {
            let time = approximately(Duration::from_secs(millis.div_ceil(1_000)));
            format!(", about {time} left")
        }
        None => String::new(),
    };
    let done = bytes(copy.bytes);
    let total = bytes(copy.total);
    format!(
        "Node {} is {} {}: {done} of {total}{left}.",
        copy.node, copy.stage, copy.group
    )
}

/// Lists the nodes in at most `room` lines after the header. Nodes with a problem are preferred.
fn nodes(overview: &Overview, room: usize) -> Vec<String> {
    let mut nodes: Vec<_> = overview.nodes.iter().collect();
    let mut footer = None;
    if nodes.len() > room {
        // Move the healthy nodes to the end, and keep one line for the footer.
        nodes.sort_by_key(|node| is_healthy(node));
        nodes.truncate(room.saturating_sub(1));
        nodes.sort_by_key(|node| node.node);
        let more = overview.nodes.len() - nodes.len();
        footer = Some(format!("Use --verbose to see {more} more nodes."));
    }

    let header = [
        "NODE", "ADDRESS", "STATE", "READY", "LEADS", "DATA", "FREE", "VERSION", "EXPIRY",
    ];
    let rows: Vec<_> = nodes.into_iter().map(row).collect();
    let mut text = table(header, rows.clone());
    if text.lines().any(|line| line.chars().count() > COLUMNS_MAX) {
        text = table(
            without_address(header),
            rows.into_iter().map(without_address),
        );
    }
    text.lines().map(str::to_owned).chain(footer).collect()
}

fn is_healthy(node: &NodeSeen) -> bool {
    node.vitals
        .as_ref()
        .is_some_and(|vitals| vitals.symptoms.is_empty())
}

/// Leaves out the widest column, which `quicraft members` also has.
fn without_address<T>(row: [T; 9]) -> [T; 8] {
    let [node, _, state, ready, leads, data, free, version, expiry] = row;
    [node, state, ready, leads, data, free, version, expiry]
}

fn row(node: &NodeSeen) -> [String; 9] {
    let vitals = node.vitals.clone().unwrap_or_default();
    let expiry = vitals
        .expiries
        .iter()
        .map(|expiry| expiry.seconds_left)
        .min();
    [
        node.node.to_string(),
        node.raft.clone(),
        state_of(node),
        list(
            vitals
                .is_ready
                .map(|is_ready| if is_ready { "yes" } else { "no" }),
        ),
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

pub(crate) fn bytes(number: u64) -> String {
    const KIB: u64 = 1 << 10;
    const LARGER_UNITS: [(u64, &str); 3] = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB")];

    // Use the largest unit in which the number has at least two digits.
    let (size, unit) = LARGER_UNITS
        .into_iter()
        .find(|(size, _)| number / size >= 10)
        .unwrap_or((KIB, "KiB"));
    // Round as the status page does, but never round a nonzero size down to zero.
    let mut rounded = number.saturating_add(size / 2) / size;
    if rounded == 0 && number > 0 {
        rounded = 1;
    }
    format!("{rounded} {unit}")
}

/// Breaks `text` into lines that fit the screen, without indenting them.
fn paragraph(text: &str) -> Vec<String> {
    wrap(text, "", "")
}

/// Breaks `text` into lines that fit the screen. The first line starts with `first`, and the others
/// with `indent`.
fn wrap(text: &str, first: &str, indent: &str) -> Vec<String> {
    // An application's error may have line breaks of its own.
    let words: Vec<_> = text.split_whitespace().collect();
    // A path or an option must stay in one piece, so that it can be copied.
    let options = Options::new(COLUMNS_MAX)
        .initial_indent(first)
        .subsequent_indent(indent)
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);
    let filled = textwrap::fill(&words.join(" "), options);
    filled.lines().map(str::to_owned).collect()
}
