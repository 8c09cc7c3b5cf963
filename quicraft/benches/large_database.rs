//! Measures restarts, copies and backups of the SQLite example, with one process per node and a
//! steady load of writes.
//!
//! `cargo bench -p quicraft --bench large_database -- 4096` measures a database of 4,096 MiB, and one
//! of a tenth of that size. It needs Linux, and ten times the size in the temporary directory. Add
//! `slow` to also copy the larger database over 16 minutes, with one interruption.

#![expect(clippy::print_stdout, reason = "it prints its results")]
#![expect(clippy::disallowed_methods, reason = "it measures real time")]

#[path = "../examples/sqlite.rs"]
#[expect(dead_code, reason = "the example has its own entry point")]
mod sqlite;

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quicraft::{
    Bookmark, Context, Digest, DurableStateMachine, Node, NodeBuilder, Shard, StreamingStateMachine,
};
use quicraft_certs::{Authority, ClusterName, NodeId};
use sqlite::{Checkpoint, Database, Outcome, Script, Value};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PATIENCE: Duration = Duration::from_secs(3_600);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const SLOW_COPY_SECONDS: u64 = 16 * 60;

/// The number of saves and loads in this process, and their milliseconds.
static WORK: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];

/// The example, with counted saves and loads.
struct Counted(Database);

fn counted<T>(counter: usize, work: impl FnOnce() -> T) -> T {
    let (began, result) = (Instant::now(), work());
    WORK[counter].fetch_add(1, Ordering::Relaxed);
    WORK[2].fetch_add(
        began.elapsed().as_millis().try_into().unwrap_or(0),
        Ordering::Relaxed,
    );
    result
}

impl StreamingStateMachine for Counted {
    type Command = Script;
    type Response = Outcome;
    type Checkpoint = Checkpoint;

    fn apply_with_context(&mut self, script: Script, context: &Context) -> io::Result<Outcome> {
        self.0.apply_with_context(script, context)
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        self.0.digest()
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        self.0.checkpoint()
    }

    fn save(checkpoint: Checkpoint, output: &mut dyn Write) -> io::Result<()> {
        counted(0, || Database::save(checkpoint, output))
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        counted(1, || self.0.load(input))
    }
}

impl DurableStateMachine for Counted {
    type Settings = u32;

    fn open(directory: &Path, settings: &u32) -> io::Result<Self> {
        Database::open(directory, settings).map(Self)
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        self.0.bookmarks()
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        self.0.commit(bookmark)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync()
    }
}

/// The latency of each write since the last report, or `None` if it failed.
type Latencies = Arc<Mutex<Vec<Option<Duration>>>>;

async fn write_steadily(shard: Shard<Counted>, latencies: Latencies) -> ! {
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    loop {
        let (due, shard, latencies) = (ticks.tick().await, shard.clone(), Arc::clone(&latencies));
        tokio::spawn(async move {
            let script = (
                "INSERT INTO t VALUES (?)".to_owned(),
                vec![Value::Text("x".repeat(200))],
            );
            let is_done = matches!(shard.propose(script).await, Ok(Ok(_)));
            drop(
                latencies
                    .lock()
                    .map(|mut all| all.push(is_done.then(|| due.elapsed()))),
            );
        });
    }
}

async fn fill(shard: &Shard<Counted>, mib: u64) -> Result<()> {
    shard
        .propose(("CREATE TABLE IF NOT EXISTS t (v)".to_owned(), Vec::new()))
        .await??;
    let text = format!("INSERT INTO t VALUES {}", ["(?)"; 256].join(", "));
    let row = |number: u64| Value::Text(format!("{number:010}").repeat(100));
    let batches =
        stream::iter(0..4 * mib).map(|batch| shard.propose((text.clone(), vec![row(batch); 256])));
    batches
        .buffered(8)
        .map_err(|error| error.into())
        .try_for_each(async |outcome| -> Result<()> { Ok(outcome.map(drop)?) })
        .await
}

/// Carries out one order of the parent process, and returns numbers.
async fn obey(node: &Node, latencies: &Latencies, order: &[&str]) -> Result<Vec<u64>> {
    let shard = node.shards::<Counted>("sql")?.for_key("");
    let patient = shard.clone().with_timeout(PATIENCE);
    match *order {
        ["ready"] => {
            node.wait_until_ready(PATIENCE).await?;
            patient.read(|_| ()).await?;
        }
        ["fill", mib] => {
            fill(&patient, mib.parse()?).await?;
            tokio::spawn(write_steadily(shard, Arc::clone(latencies)));
        }
        // The cluster finishes the operation even if the call times out.
        ["add", id, address] => {
            let (node, id, address) = (node.clone(), id.parse()?, address.to_owned());
            tokio::spawn(async move { node.add_node(id, address).await });
        }
        ["backup", path] => drop(node.backup(path).await?),
        ["compare"] => {
            let comparison = node
                .compare_replicas()
                .await
                .pop()
                .ok_or("no shard")?
                .result?;
            return Ok(vec![
                u64::from(comparison.is_match()),
                comparison.digests.len() as u64,
            ]);
        }
        ["check"] => {
            let check = |counted: &Counted| {
                counted
                    .0
                    .sql()
                    .query_one("PRAGMA integrity_check", [], |row| row.get::<_, String>(0))
            };
            return Ok(vec![u64::from(patient.read(check).await?? == "ok")]);
        }
        ["work"] => {
            return Ok(WORK
                .iter()
                .map(|counter| counter.swap(0, Ordering::Relaxed))
                .collect());
        }
        ["writes"] => {
            let mut all =
                std::mem::take(&mut *latencies.lock().map_err(|error| error.to_string())?);
            all.sort_unstable();
            let p99 = all
                .get(all.len() * 99 / 100)
                .copied()
                .flatten()
                .unwrap_or_default();
            let failed = all.iter().filter(|latency| latency.is_none()).count();
            return Ok(vec![
                all.len() as u64,
                failed as u64,
                p99.as_millis().try_into()?,
            ]);
        }
        _ => return Err(format!("unknown order {order:?}").into()),
    }
    Ok(Vec::new())
}

fn builder(root: &Path, id: &str, members: &str) -> Result<NodeBuilder> {
    let members = members
        .split(',')
        .filter_map(|member| member.split_once('='));
    let members: Result<Vec<_>> = members
        .map(|(id, address)| Ok((id.parse()?, address)))
        .collect();
    let builder = Node::builder(root.join(id)).credentials(root.join(format!("certs-{id}")));
    Ok(builder
        .members(members?)
        .durable_shards::<Counted>("sql", 1, 8_192))
}

#[tokio::main]
async fn serve(builder: NodeBuilder, backup: &str) -> Result<()> {
    if !backup.is_empty() {
        builder.restore(backup).await?;
    }
    let (node, latencies) = (builder.start().await?, Latencies::default());
    for line in io::stdin().lines() {
        let numbers = obey(&node, &latencies, &line?.split('\t').collect::<Vec<_>>()).await?;
        println!(
            "{}",
            numbers
                .iter()
                .map(u64::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        );
    }
    Ok(node.shutdown().await?)
}

struct Process(Child, BufReader<ChildStdout>);

impl Drop for Process {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

struct Site {
    nodes: BTreeMap<u64, Process>,
    addresses: BTreeMap<u64, String>,
    /// The limit on the bytes of snapshots per second, or 0.
    rate: u64,
    authority: Authority,
    root: tempfile::TempDir,
}

impl Site {
    fn new() -> Result<Self> {
        Ok(Self {
            nodes: BTreeMap::new(),
            addresses: BTreeMap::new(),
            rate: 0,
            authority: Authority::new(ClusterName::new("bench.test")?)?,
            root: tempfile::tempdir()?,
        })
    }

    fn enrol(&mut self, id: u64) -> Result<String> {
        let directory = self.root.path().join(format!("certs-{id}"));
        self.authority.issue(NodeId::new(id)?)?.write(&directory)?;
        let address = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.to_string();
        self.addresses.insert(id, address.clone());
        Ok(address)
    }

    fn start(&mut self, id: u64, backup: &str) -> Result<()> {
        let members: Vec<_> = self
            .addresses
            .iter()
            .map(|(id, address)| format!("{id}={address}"))
            .collect();
        let mut command = Command::new(env::current_exe()?);
        command.arg("node").arg(self.root.path());
        command.args([
            &id.to_string(),
            &members.join(","),
            &self.rate.to_string(),
            backup,
        ]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or("no output")?);
        self.nodes.insert(id, Process(child, output));
        Ok(())
    }

    fn ask(&mut self, id: u64, order: &str) -> Result<Vec<u64>> {
        let Process(child, output) = self.nodes.get_mut(&id).ok_or("no such node")?;
        writeln!(child.stdin.as_mut().ok_or("no input")?, "{order}")?;
        let line = output.lines().next().ok_or("the node has exited")??;
        line.split_whitespace()
            .map(|number| Ok(number.parse()?))
            .collect()
    }

    fn add(&mut self, id: u64) -> Result<()> {
        let address = self.enrol(id)?;
        self.start(id, "")?;
        self.ask(1, &format!("add\t{id}\t{address}")).map(drop)
    }

    /// Returns the largest memory use that any running node has had, in MiB.
    fn peak_memory(&self) -> u64 {
        let peaks = self.nodes.values().filter_map(|Process(child, _)| {
            let status = fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
            status
                .split_once("VmHWM:")?
                .1
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        });
        peaks.max().unwrap_or(0) >> 10
    }

    /// Runs an operation, and prints a row of the table. Node 1 writes throughout.
    fn measure(
        &mut self,
        name: &str,
        operation: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        thread::sleep(Duration::from_secs(3));
        let (before, began) = (self.ask(1, "writes")?, Instant::now());
        operation(self)?;
        let (took, during, mut work) = (
            began.elapsed().as_secs_f64(),
            self.ask(1, "writes")?,
            [0; 3],
        );
        let ids: Vec<_> = self.nodes.keys().copied().collect();
        for id in ids {
            work.iter_mut()
                .zip(self.ask(id, "work")?)
                .for_each(|(sum, count)| *sum += count);
        }
        let ([saves, loads, millis], failed) = (work, before[1] + during[1]);
        println!(
            "| {name} | {took:.1} | {saves} | {loads} | {:.1} | {} | {} | {failed} | {} |",
            Duration::from_millis(millis).as_secs_f64(),
            before[2],
            during[2],
            self.peak_memory(),
        );
        Ok(())
    }
}

fn measure(mib: u64, downtime: Duration, is_slow: bool) -> Result<()> {
    println!(
        "\n| {mib} MiB | Time, s | Saves | Loads | In them, s | p99 before, ms | p99 during, ms | Failed writes | Peak memory, MiB |"
    );
    let mut site = Site::new()?;
    (1..=3).try_for_each(|id| site.enrol(id).map(drop))?;
    (1..=3).try_for_each(|id| site.start(id, ""))?;
    site.ask(1, &format!("fill\t{mib}"))?;
    (1..=3).try_for_each(|id| site.ask(id, "ready").map(drop))?;
    let restart = |site: &mut Site| {
        site.start(3, "")
            .and_then(|()| site.ask(3, "ready").map(drop))
    };
    site.nodes.remove(&3);
    thread::sleep(downtime);
    site.measure("Restart", restart)?;
    site.nodes.remove(&3);
    fs::remove_dir_all(site.root.path().join("3/state"))?;
    site.measure("Lost files", restart)?;
    site.measure("New node", |site| {
        site.add(4).and_then(|()| site.ask(4, "ready").map(drop))
    })?;
    site.measure("Comparison", |site| {
        let is_equal = site.ask(2, "compare")? == [1, 4];
        is_equal
            .then_some(())
            .ok_or_else(|| "the replicas differ, or one was left out".into())
    })?;
    let backup = site.root.path().join("backup").display().to_string();
    site.measure("Backup", |site| {
        site.ask(2, &format!("backup\t{backup}")).map(drop)
    })?;

    let (mut restored, began) = (Site::new()?, Instant::now());
    restored.enrol(1)?;
    restored.start(1, &backup)?;
    restored.ask(1, "ready")?;
    let (took, memory) = (began.elapsed().as_secs_f64(), restored.peak_memory());
    if restored.ask(1, "check")? != [1] {
        return Err("the restored database is damaged".into());
    }
    println!("| Restore | {took:.1} | | | | | | | {memory} |");
    drop(restored);
    fs::remove_file(backup)?;
    if is_slow {
        copy_slowly(site, mib)
    } else {
        Ok(())
    }
}

fn copy_slowly(mut site: Site, mib: u64) -> Result<()> {
    site.rate = (mib << 20) / SLOW_COPY_SECONDS;
    for id in 1..=4 {
        site.nodes.remove(&id);
        site.start(id, "")?;
        site.ask(id, "ready")?;
    }
    site.ask(1, "fill\t0")?;
    site.measure("Slow copy", |site| {
        site.add(5)?;
        let receiver = site.nodes[&5].0.id().to_string();
        for (after, signal) in [(SLOW_COPY_SECONDS / 2, "-STOP"), (40, "-CONT")] {
            thread::sleep(Duration::from_secs(after));
            Command::new("kill").args([signal, &receiver]).status()?;
        }
        site.ask(5, "ready").map(drop)
    })
}

fn main() -> Result<()> {
    let arguments: Vec<_> = env::args()
        .skip(1)
        .filter(|argument| argument != "--bench")
        .collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["node", root, id, members, rate, backup] => {
            let (builder, rate) = (builder(Path::new(root), id, members)?, rate.parse()?);
            serve(
                builder.configure_transport(|config| config.snapshot_bytes_per_second = rate),
                backup,
            )
        }
        ref options => {
            let mib = options
                .first()
                .map_or(Ok(4_096), |option| option.parse::<u64>())?;
            measure(mib / 10, Duration::from_secs(12), false)?;
            measure(mib, Duration::from_secs(120), options.contains(&"slow"))
        }
    }
}
