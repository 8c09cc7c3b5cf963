//! Writes saved results into the performance page and the README.
//!
//! Only the text between `<!-- figures: NAME -->` and `<!-- end -->` is replaced.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::Failure;
use crate::report::number;
use crate::suite::{PLAN, Results};

/// Options of the `plot` subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Directory containing the `figures.json` written by `all`.
    #[arg(default_value = "target/bench")]
    figures: PathBuf,
    /// Directory containing `performance.md`. The README is in its parent directory.
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
}

/// The README's table. `{NAME/PATH}` stands for the number at `PATH` in the JSON of benchmark `NAME`.
/// The number is rounded to an integer, or to `N` decimals with `{NAME/PATH:N}`.
const HEADLINES: &str = "\
| Benchmark | Quicraft | Compared with |
| --- | ---: | --- |
| Durable writes per second with `notes`, 64 clients, 1 shard \
| {etcd/medians/notes_1/writes_64/per_second} \
| {etcd/medians/etcd/writes_64/per_second} with etcd |
| Writes with 16 shards \
| {etcd/medians/notes_16/writes_64/per_second} \
| {etcd/medians/etcd/writes_64/per_second} with etcd |
| Writes with 256 shards \
| {etcd/medians/notes_256/writes_64/per_second} \
| {etcd/medians/etcd/writes_64/per_second} with etcd |
| Linearizable reads per second with `notes`, 64 clients, 1 shard \
| {etcd/medians/notes_1/reads_64/per_second} \
| {etcd/medians/etcd/reads_64/per_second} with etcd |
| Reads with 16 shards \
| {etcd/medians/notes_16/reads_64/per_second} \
| {etcd/medians/etcd/reads_64/per_second} with etcd |
| Reads with 256 shards \
| {etcd/medians/notes_256/reads_64/per_second} \
| {etcd/medians/etcd/reads_64/per_second} with etcd |
| Failover after `kill -9` of one `kv` node, 16 groups \
| {groups/medians/16/failover_s:2} s \
| {groups/medians/etcd/failover_s:2} s with etcd |
| Failover with 1,000 groups, 30 of them in use \
| {groups/medians/1000/failover_s:2} s \
| {groups/medians/etcd/failover_s:2} s with etcd |
| First write after `kill -9` of all `notes` nodes, 16 shards \
| {etcd/medians/notes_16/restart_s:1} s \
| {etcd/medians/etcd/restart_s:1} s with etcd |
| CPU use of three `kv` nodes with 1,000 idle groups \
| {groups/medians/1000/idle_cores:2} cores \
| {groups/medians/etcd/idle_cores:2} cores with etcd |
| Traffic with 1,000 idle groups \
| {groups/medians/1000/idle_kb_per_s} KB/s \
| {groups/medians/etcd/idle_kb_per_s} KB/s with etcd |
| Memory per node with 1,000 idle groups \
| {groups/medians/1000/memory_mib} MiB \
| {groups/medians/etcd/memory_mib} MiB with etcd |
| `Group::propose` calls per second, 64 clients, 1 in-memory group \
| {cluster/medians/propose/64/1/writes_per_second} \
| {cluster/medians/tonic/64/1/writes_per_second} with openraft over gRPC |
| Small calls per second, 64 in flight | {rpc/medians/quicraft/64/calls_per_second} \
| {rpc/medians/tonic/64/calls_per_second} with gRPC, \
{rpc/medians/tls/64/calls_per_second} with TLS over TCP |
| Snapshot transfer without jumbo frames | {bulk/medians/quicraft_default/mb_per_second} MB/s \
| {bulk/best_tonic_mb_per_second} MB/s with gRPC |";

/// Regenerates every section that has results. Any other section keeps its text and is reported as
/// an error, because its figures then come from another run.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let results = Results::read(&options.figures)?;
    let page = options.docs.join("performance.md");
    let readme = options.docs.join("../README.md");
    let mut sections = vec![
        (&page, "machine", Some(machine(&results))),
        (&readme, "headlines", headlines(&results)),
    ];
    sections.extend(PLAN.map(|(name, ..)| (&page, name, benchmark(&results, name))));
    let mut missing = Vec::new();
    for (file, name, text) in sections {
        match text {
            Some(text) => replace(file, name, &text)
                .map_err(|error| format!("{}: {error}", file.display()))?,
            None => missing.push(name),
        }
    }
    if !missing.is_empty() {
        let missing = missing.join(", ");
        return Err(
            format!("these sections have no results and were not updated: {missing}").into(),
        );
    }
    Ok(())
}

fn replace(file: &Path, name: &str, text: &str) -> Result<(), Failure> {
    let (begin, end) = (format!("<!-- figures: {name} -->"), "<!-- end -->");
    let page = fs::read_to_string(file)?;
    let (before, rest) = page
        .split_once(&begin)
        .ok_or(format!("{begin} is missing"))?;
    let (old, after) = rest.split_once(end).unwrap_or(("<!--", ""));
    if old.contains("<!--") {
        return Err(format!("{begin} has no {end}").into());
    }
    Ok(fs::write(
        file,
        format!("{before}{begin}\n\n{text}\n\n{end}{after}"),
    )?)
}

fn machine(results: &Results) -> String {
    let it = &results.machine;
    format!(
        "{} cores ({}), {:.0} GiB, Linux {}, {}; load average at start {}.",
        it.cores, it.processor, it.memory_gib, it.kernel, it.rustc, it.load
    )
}

fn benchmark(results: &Results, name: &str) -> Option<String> {
    let it = results
        .get(name)
        .filter(|it| it.figures.get("skipped").is_none())?;
    Some(format!("`{}`\n\n{}", it.command, it.markdown.join("\n")))
}

fn headlines(results: &Results) -> Option<String> {
    let mut parts = HEADLINES.split('{');
    let mut table = parts.next()?.to_owned();
    for part in parts {
        let (figure, rest) = part.split_once('}')?;
        let (figure, decimals) = figure.split_once(':').unwrap_or((figure, "0"));
        let (name, path) = figure.split_at(figure.find('/')?);
        let value = results
            .get(name)?
            .figures
            .pointer(path)
            .and_then(Value::as_f64)?;
        table += &(number(value, decimals.parse().ok()?) + rest);
    }
    Some(table)
}
