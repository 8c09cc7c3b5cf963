//! Measures the cost of resuming a snapshot after disconnects and after a receiver crash.
//!
//! In the first run, the sender closes its link after a quarter, a half and three quarters of the
//! snapshot. In the second, the parent kills the receiver halfway and restarts it on the same
//! address. The third run combines the kill with three disconnects. The sender counts the bytes
//! sent on the Snapshot lane over all links. The same limit applies to every run, because the
//! receiver resumes from the data it has stored.
//!
//! Each end is a separate process that reports its memory with an idle link and its peak
//! afterwards. File contents are in the page cache, which does not count towards the process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openraft::network::RaftNetworkV2;
use quicraft_transport::{Event, LinkState, NodeId, Transport};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::time::{Instant, sleep, timeout};

use crate::memory;
use crate::pair::{self, Failure, Home, LIMIT, MIB, Node, Parent, RECEIVER, Receiver, SENDER};

/// Options of the `snapshot-resume` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Size of the snapshot in MiB. Up to 4 MiB are in flight and resent at each interruption, so
    /// four interruptions of a 256 MiB snapshot can exceed the limit.
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Fail if more than this many bytes are sent per byte of the snapshot.
    #[arg(long, default_value_t = 1.05)]
    ratio: f64,
    /// Fail if either process grows by more than this many MiB.
    #[arg(long, default_value_t = 64)]
    growth_mib: u64,
    /// Print the results as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

/// Options of the sender or receiver process.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeOptions {
    #[arg(long)]
    id: u64,
    #[arg(long)]
    folder: PathBuf,
    #[arg(long, default_value = "127.0.0.1:0")]
    bind: SocketAddr,
    /// The snapshot to send. Omitted for the receiver.
    #[arg(long)]
    snapshot: Option<PathBuf>,
    /// Interruptions for the sender to trigger in order, evenly spaced through the snapshot.
    #[arg(long, value_enum, value_delimiter = ',')]
    troubles: Vec<Trouble>,
}

/// An interruption of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Trouble {
    /// The sender closes its link.
    Cut,
    /// The sender notifies the parent, which kills and restarts the receiver.
    Kill,
}

impl Trouble {
    /// Returns the name used on the command line.
    const fn name(self) -> &'static str {
        match self {
            Self::Cut => "cut",
            Self::Kill => "kill",
        }
    }
}

/// A run's name and its interruptions, which are evenly spaced through the snapshot.
type Plan = (&'static str, &'static [Trouble]);

const CUTS: Plan = ("three cuts", &[Trouble::Cut, Trouble::Cut, Trouble::Cut]);
const KILLED: Plan = ("receiver killed", &[Trouble::Kill]);
const BOTH: Plan = (
    "three cuts, killed",
    &[Trouble::Cut, Trouble::Kill, Trouble::Cut, Trouble::Cut],
);

/// The sender's report.
#[derive(Debug, Serialize, Deserialize)]
struct Report {
    sent_bytes: u64,
    /// Number of interruptions triggered.
    troubles: u64,
    resumes: u64,
    tries: u64,
    seconds: f64,
    memory: Memory,
}

/// The receiver's report.
#[derive(Debug, Serialize, Deserialize)]
struct Received {
    bytes: u64,
    memory: Memory,
}

/// A process's resident memory with an idle link and at its later peak, in bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Memory {
    idle: u64,
    peak: u64,
}

impl Memory {
    /// Resets the peak and records the current memory as the idle baseline.
    fn idle() -> Result<Self, Failure> {
        memory::reset_peak()?;
        let idle = memory::resident()?;
        Ok(Self { idle, peak: idle })
    }

    fn ended(self) -> Result<Self, Failure> {
        let peak = memory::peak()?;
        Ok(Self { peak, ..self })
    }

    fn growth_mib(self) -> f64 {
        self.peak.saturating_sub(self.idle) as f64 / MIB as f64
    }
}

// --- The parent ----------------------------------------------------------------------------------

/// Sends a snapshot with three disconnects, with a receiver restart, and with both. Checks the
/// bytes sent and the memory used against the limits.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let bytes = options.mib * MIB;
    let cut = one_run(options.mib, CUTS).await?;
    let killed = one_run(options.mib, KILLED).await?;
    let both = one_run(options.mib, BOTH).await?;
    let runs = [(CUTS, &cut), (KILLED, &killed), (BOTH, &both)];
    print(&options, runs);
    if options.json {
        println!("{}", report(bytes, &cut, &killed, &both));
    }
    for (plan, run) in runs {
        check(&options, plan, run)?;
    }
    Ok(())
}

fn check(options: &Options, (name, troubles): Plan, run: &Run) -> Result<(), Failure> {
    let bytes = options.mib * MIB;
    let (sent, received) = run;
    let troubles = troubles.len() as u64;
    if (sent.troubles, sent.resumes) != (troubles, troubles) || received.bytes != bytes {
        return Err(format!(
            "{name}: unexpected result: {} bytes received, {sent:?}",
            received.bytes
        )
        .into());
    }
    let (ratio, bound) = (ratio(sent, bytes), options.ratio);
    if ratio > bound {
        return Err(format!("{name}: sent {ratio:.3} times the size, limit {bound}").into());
    }
    let most = [sent.memory, received.memory].map(Memory::growth_mib);
    let most = most[0].max(most[1]);
    if most > options.growth_mib as f64 {
        let bound = options.growth_mib;
        return Err(format!("{name}: grew by {most:.1} MiB, limit {bound} MiB").into());
    }
    Ok(())
}

/// The reports of both ends for one run.
type Run = (Report, Received);

fn ratio(report: &Report, bytes: u64) -> f64 {
    report.sent_bytes as f64 / bytes as f64
}

fn mb_per_second(report: &Report, bytes: u64) -> f64 {
    bytes as f64 / 1e6 / report.seconds
}

fn print(options: &Options, runs: [(Plan, &Run); 3]) {
    let bytes = options.mib * MIB;
    println!("snapshot of {} MiB, from file to file", options.mib);
    println!(
        "{:>18} {:>9} {:>7} {:>8} {:>6} {:>8} {:>6} {:>15} {:>17}",
        "",
        "sent MiB",
        "ratio",
        "resumes",
        "tries",
        "seconds",
        "MB/s",
        "sender grew MiB",
        "receiver grew MiB"
    );
    for ((name, _), (report, received)) in runs {
        println!(
            "{name:>18} {:>9.1} {:>7.3} {:>8} {:>6} {:>8.2} {:>6.0} {:>15.1} {:>17.1}",
            report.sent_bytes as f64 / MIB as f64,
            ratio(report, bytes),
            report.resumes,
            report.tries,
            report.seconds,
            mb_per_second(report, bytes),
            report.memory.growth_mib(),
            received.memory.growth_mib(),
        );
    }
}

fn report(bytes: u64, cut: &Run, restarted: &Run, both: &Run) -> serde_json::Value {
    let (sent, received) = cut;
    serde_json::json!({
        "snapshot_mib": bytes / MIB,
        "sent_bytes": sent.sent_bytes,
        "ratio": ratio(sent, bytes),
        "cuts": sent.troubles,
        "resumes": sent.resumes,
        "seconds": sent.seconds,
        "mb_per_second": mb_per_second(sent, bytes),
        "sender_growth_mib": sent.memory.growth_mib(),
        "receiver_growth_mib": received.memory.growth_mib(),
        "completed_after_restart": restarted.1.bytes == bytes,
        "restart_ratio": ratio(&restarted.0, bytes),
        "restart_seconds": restarted.0.seconds,
        "both_ratio": ratio(&both.0, bytes),
        "both_sender_growth_mib": both.0.memory.growth_mib(),
        "both_receiver_growth_mib": both.1.memory.growth_mib(),
    })
}

/// Transfers one snapshot, and returns the reports of the sender and the final receiver process.
async fn one_run(mib: u64, (_, troubles): Plan) -> Result<Run, Failure> {
    let home = Home::new(mib).await?;
    let folder = home.path().to_string_lossy();
    let snapshot = home.snapshot.to_string_lossy();
    let start = |id: u64, more: &[&str]| {
        let id = id.to_string();
        let options = [&["--id", &id, "--folder", &*folder], more].concat();
        Node::start("snapshot-resume-node", &options)
    };
    let names = troubles.iter().map(|it| it.name()).collect::<Vec<_>>();
    let names = names.join(",");
    let more = ["--snapshot", &*snapshot, "--troubles", &names];
    let mut sender = start(SENDER, &more)?;
    let mut receiver = start(RECEIVER, &[])?;
    let addresses = (sender.hear().await?, receiver.hear().await?);
    sender.say(&addresses.1).await?;
    receiver.say(&addresses.0).await?;
    receiver.expect("ready").await?;
    sender.say("send").await?;
    for _ in troubles.iter().filter(|&&it| it == Trouble::Kill) {
        sender.expect("kill").await?;
        receiver.kill().await?;
        receiver = start(RECEIVER, &["--bind", &addresses.1])?;
        let same = receiver.hear().await?;
        if same != addresses.1 {
            return Err(format!("the receiver restarted at a different address: {same}").into());
        }
        receiver.say(&addresses.0).await?;
        receiver.expect("ready").await?;
    }
    let report = sender.report().await?;
    receiver.say("report").await?;
    let installed = receiver.report().await?;
    Ok((report, installed))
}

// --- A node --------------------------------------------------------------------------------------

/// Runs one node, which exchanges addresses through the parent and then sends or receives.
pub(crate) async fn run_node(options: NodeOptions) -> Result<(), Failure> {
    let mut parent = Parent::new();
    let NodeOptions {
        id,
        folder,
        bind,
        snapshot,
        troubles,
    } = options;
    let transport = pair::meet(id, &folder, bind, &mut parent).await?;
    if let Some(snapshot) = snapshot {
        parent.hear().await?;
        let report = send(&transport, &snapshot, &troubles).await?;
        return pair::report(&report);
    }
    let receiver = Receiver::start(&transport, &folder.join("received")).await?;
    let memory = Memory::idle()?;
    println!("ready");
    parent.hear().await?;
    let memory = memory.ended()?;
    let bytes = receiver.stop().await?;
    pair::report(&Received { bytes, memory })
}

async fn send(
    transport: &Transport,
    snapshot: &Path,
    troubles: &[Trouble],
) -> Result<Report, Failure> {
    let peer = pair::other(SENDER)?;
    let mut network = pair::network(transport, &snapshot.with_extension("sent")).await;
    let bytes = tokio::fs::metadata(snapshot).await?.len();
    let mut events = transport.events();
    let memory = Memory::idle()?;
    let started = Instant::now();
    let (mut tries, mut made) = (0, 0);
    let sending = async {
        loop {
            tries += 1;
            let vote = openraft::Vote::new_committed(1, SENDER);
            let data = pair::open(snapshot).await?;
            let never = std::future::pending();
            let sent = network.full_snapshot(vote, data, never, pair::option());
            match sent.await {
                Ok(_) => return Ok::<_, Failure>(()),
                Err(error) => eprintln!("attempt {tries}: {error}"),
            }
            // Back off, as openraft does when a peer is unreachable.
            sleep(Duration::from_millis(50)).await;
            pair::linked(transport, peer).await?;
        }
    };
    let disturbing = async {
        let parts = troubles.len() as u64 + 1;
        for (part, trouble) in (1..).zip(troubles) {
            sent_reaches(transport, peer, bytes * part / parts).await;
            match trouble {
                Trouble::Cut => cut_link(transport, peer).await?,
                Trouble::Kill => {
                    // Wait for the event, because the link could go down and come back between two
                    // polls.
                    let mut events = transport.events();
                    println!("kill");
                    while !matches!(events.recv().await?, Event::LinkUp { .. }) {}
                }
            }
            made += 1;
        }
        std::future::pending::<Result<(), Failure>>().await
    };
    timeout(LIMIT, async {
        tokio::select! {
            sent = sending => sent,
            failed = disturbing => failed,
        }
    })
    .await??;
    let (seconds, memory) = (started.elapsed().as_secs_f64(), memory.ended()?);
    let mut resumes = 0;
    loop {
        match events.try_recv() {
            Ok(Event::SnapshotResumed { .. }) => resumes += 1,
            Ok(_) | Err(TryRecvError::Lagged(_)) => {}
            Err(TryRecvError::Empty | TryRecvError::Closed) => break,
        }
    }
    Ok(Report {
        sent_bytes: sent_bytes(transport, peer),
        troubles: made,
        resumes,
        tries,
        seconds,
        memory,
    })
}

fn sent_bytes(transport: &Transport, peer: NodeId) -> u64 {
    let lanes = transport.peer(peer).status().lanes;
    let snapshots = lanes.iter().find(|lane| lane.lane.name() == "snapshot");
    snapshots.map_or(0, |lane| lane.sent_bytes)
}

async fn sent_reaches(transport: &Transport, peer: NodeId, bytes: u64) {
    while sent_bytes(transport, peer) < bytes {
        sleep(Duration::from_millis(1)).await;
    }
}

async fn cut_link(transport: &Transport, peer: NodeId) -> Result<(), Failure> {
    if !transport.suspend_peer(peer) {
        return Err("the peer is not in the roster".into());
    }
    while transport.peer(peer).status().state == LinkState::Up {
        sleep(Duration::from_millis(1)).await;
    }
    if !transport.resume_peer(peer) {
        return Err("the peer is not in the roster any more".into());
    }
    Ok(())
}
