//! The `report` command, which collects the state of all reachable nodes in one archive.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::SystemTime;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{StreamExt as _, stream};
use quicraft_admin::internal::diagnosis::DiagnosedOverview;
use quicraft_admin::internal::is_standard_stream;
use quicraft_admin::internal::overview::Overview;
use quicraft_admin::one_line;
use quicraft_identity::internal::ignore_in_git;
use quicraft_manager::NodeStanding;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::session::{Failure, Session, printable, table};
use crate::status;

/// The directory in the archive that holds all files.
const DIRECTORY: &str = "quicraft-report";

/// The files that describe the whole cluster, apart from its overview, and their routes.
const CLUSTER_FILES: [(&str, &str); 2] = [
    ("status.json", "/admin/status"),
    ("operations.json", "/admin/operations"),
];

/// The files that each node provides.
const NODE_FILES: [&str; 3] = ["events.json", "metrics.txt", "settings.txt"];

/// The number of files that are requested concurrently.
const CONCURRENT_REQUESTS: usize = 8;

/// The contents of the archive.
#[derive(Default)]
struct Report {
    /// The path and the contents of each file.
    files: Vec<(String, String)>,
    /// One line for each file that could not be collected, with the reason.
    missing: Vec<String>,
}

impl Report {
    fn add(&mut self, path: &str, contents: Result<String, Failure>) {
        match contents {
            Ok(contents) => self.files.push((path.to_owned(), contents)),
            Err(error) => self.missing.push(format!("{path}: {}", one_line(&error))),
        }
    }

    /// Returns the files as a compressed tar archive.
    #[expect(clippy::disallowed_methods, reason = "an archive has wall-clock times")]
    fn archive(&self) -> io::Result<Vec<u8>> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (path, contents) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(contents.len() as u64);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(now.as_secs());
            let path = format!("{DIRECTORY}/{path}");
            archive.append_data(&mut header, path, contents.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}

pub(crate) async fn run(session: &Session, path: &Path) -> Result<(), Failure> {
    let unwritable = |source| Failure::Report {
        path: path.to_owned(),
        source,
    };
    check_output(path).map_err(unwritable)?;
    let report = collect(session).await?;
    let archive = report.archive().map_err(unwritable)?;
    write(path, &archive).map_err(unwritable)?;

    for line in &report.missing {
        eprintln!("left out {}", printable(line));
    }
    if is_standard_stream(path) {
        return Ok(());
    }
    let file = path.display();
    let count = report.files.len();
    let text = format!(
        "Wrote {count} files to {file}. They name your machines, paths and shards, so read them \
         before you share them."
    );
    let result = json!({ "file": file.to_string(), "missing": report.missing });
    session.print(&result, &text)
}

async fn collect(session: &Session) -> Result<Report, Failure> {
    let overview_json: Value = session.get("/admin/overview").await?;
    let DiagnosedOverview {
        overview,
        diagnosis,
        ..
    } = DiagnosedOverview::from_json(&overview_json).map_err(Failure::Malformed)?;

    let mut report = Report::default();
    let is_verbose = true;
    let status = status::render(&overview, &diagnosis, is_verbose);
    report.add("status.txt", Ok(printable(&status) + "\n"));
    report.add("versions.txt", Ok(printable(&versions(&overview))));
    report.add("overview.json", Ok(json_file(overview_json)));
    for (path, route) in CLUSTER_FILES {
        report.add(path, session.get(route).await.map(json_file));
    }

    add_node_files(session, &overview, &mut report).await?;

    if !report.missing.is_empty() {
        let lines = printable(&report.missing.join("\n"));
        report.add("missing.txt", Ok(lines + "\n"));
    }
    Ok(report)
}

async fn add_node_files(
    session: &Session,
    overview: &Overview,
    report: &mut Report,
) -> Result<(), Failure> {
    // A node always has its own settings, so this fails only if the caller may not read any files.
    node_file(session, overview.node, "settings.txt").await?;

    let mut wanted = NODE_FILES.map(|name| (overview.node, name)).to_vec();
    for peer in &overview.nodes {
        let node = peer.node;
        if node == overview.node || peer.standing == Some(NodeStanding::Removed.into()) {
            continue;
        }
        match &peer.silent {
            Some(reason) => report.missing.push(format!("node-{node}: {reason}")),
            None => wanted.extend(NODE_FILES.map(|name| (node, name))),
        }
    }
    let mut responses = stream::iter(wanted)
        .map(async |(node, name)| (node, name, node_file(session, node, name).await))
        .buffered(CONCURRENT_REQUESTS);
    while let Some((node, name, contents)) = responses.next().await {
        report.add(&format!("node-{node}/{name}"), contents);
    }
    Ok(())
}

async fn node_file(session: &Session, node: u64, name: &str) -> Result<String, Failure> {
    let text: String = session.get(&format!("/admin/report/{node}/{name}")).await?;
    if !name.ends_with(".json") {
        return Ok(text);
    }
    let value = serde_json::from_str(&text).map_err(Failure::Malformed)?;
    Ok(json_file(value))
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map`")]
fn json_file(value: Value) -> String {
    format!("{value:#}\n")
}

fn versions(overview: &Overview) -> String {
    let unknown = || "-".to_owned();
    let rows = overview.nodes.iter().map(|node| {
        [
            node.node.to_string(),
            node.version.clone().unwrap_or_else(unknown),
            node.release
                .map_or_else(unknown, |release| release.to_string()),
        ]
    });
    let nodes = table(["NODE", "QUICRAFT", "RELEASE"], rows);
    let protocol = overview
        .active_protocol
        .map_or_else(unknown, |protocol| protocol.to_string());
    let release = overview.active_release;
    let command = env!("CARGO_PKG_VERSION");
    format!(
        "{nodes}\n\nActive release: {release}\nActive protocol: {protocol}\nThis command: {command}\n"
    )
}

/// Checks that `path` is a valid destination for the archive, before anything is collected.
fn check_output(path: &Path) -> io::Result<()> {
    if is_standard_stream(path) {
        if io::stdout().is_terminal() {
            let reason = "standard output is a terminal; redirect it, or name a file";
            return Err(io::Error::other(reason));
        }
    } else if path.try_exists()? {
        return Err(io::Error::other("it already exists; choose another name"));
    } else if !directory_of(path).is_dir() {
        return Err(io::Error::other("its directory does not exist"));
    }
    Ok(())
}

fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Writes the archive. A file gets its name only once it is complete.
fn write(path: &Path, archive: &[u8]) -> io::Result<()> {
    if is_standard_stream(path) {
        let mut stdout = io::stdout();
        stdout.write_all(archive)?;
        return stdout.flush();
    }
    let mut file = NamedTempFile::new_in(directory_of(path))?;
    file.write_all(archive)?;
    ignore_in_git(path);
    file.persist_noclobber(path)?;
    Ok(())
}
