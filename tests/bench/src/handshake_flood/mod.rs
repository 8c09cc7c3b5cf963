//! Measures the cost of a flood of unfinished handshakes: memory, bytes sent, and the time that a
//! legitimate peer needs to connect. The target node is a child process, and this process plays the
//! attackers and the peer.

mod attacker;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use quicraft_transport::{PeerAddress, RosterEntry};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use self::attacker::Attacker;
use crate::memory;
use crate::pair::{self, Failure, Home, MIB, Node, Parent, RECEIVER, SENDER};

/// The legitimate peer. It has the lower ID, so it dials.
const PEER: u64 = SENDER;
const VICTIM: u64 = RECEIVER;
/// Time for the last handshakes to be abandoned and forgotten: the 3 s TLS timeout, plus half a
/// second during which quinn keeps their state.
const GIVEN_UP: Duration = Duration::from_secs(4);
/// Number of bursts in which the flood is sent, at least a millisecond apart.
const STEPS: usize = 1_000;

/// A kind of flood.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Flood {
    /// One address, with clients that go silent after their first packet.
    OneSource,
    /// A different port for each handshake.
    Ports,
    /// One address, with clients that respond to a Retry and then go silent.
    Validated,
    /// Like `validated`, but from ten addresses.
    TenHosts,
}

/// Options of the `handshake-flood` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of handshakes to start.
    #[arg(long, default_value_t = 5_000)]
    handshakes: usize,
    /// Kinds of flood to measure (default: all).
    #[arg(long, value_enum)]
    flood: Vec<Flood>,
    /// Seconds over which the handshakes are started. If this exceeds the TLS timeout, handshake
    /// slots are freed and reused.
    #[arg(long, default_value_t = 1)]
    seconds: u32,
    /// Fail if the node's memory grows by this many MiB.
    #[arg(long, default_value_t = 8)]
    growth_mib: u64,
    /// Fail if the node sends this many bytes per byte received.
    #[arg(long, default_value_t = 3.0)]
    answered: f64,
    /// Fail if the legitimate peer needs more than this many milliseconds to connect.
    #[arg(long, default_value_t = 1_000)]
    peer_ms: u64,
    /// Print the results as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

/// Options of the child process that runs the flooded node.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeOptions {
    #[arg(long)]
    folder: PathBuf,
}

/// The node's resident memory before the flood and at its peak, in bytes.
#[derive(Debug, Serialize, Deserialize)]
struct Memory {
    before: u64,
    peak: u64,
}

/// The cost of one kind of flood.
#[derive(Debug, Serialize)]
struct Cost {
    flood: Flood,
    handshakes: usize,
    growth_mib: f64,
    bytes_in: u64,
    bytes_out: u64,
    peer_seconds: f64,
}

impl Cost {
    fn ratio(&self) -> f64 {
        self.bytes_out as f64 / self.bytes_in as f64
    }

    /// Describes the first limit that was exceeded, if any.
    fn broken(&self, options: &Options) -> Option<String> {
        let longest = options.peer_ms as f64 / 1_000.0;
        if self.growth_mib >= options.growth_mib as f64 {
            return Some(format!("the node grew by {:.1} MiB", self.growth_mib));
        }
        if self.ratio() >= options.answered {
            return Some(format!("amplification factor {:.2}", self.ratio()));
        }
        (self.peer_seconds > longest).then(|| format!("the peer took {:.2} s", self.peer_seconds))
    }
}

/// Runs each kind of flood and checks its cost against the limits.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let home = Home::new(0).await?;
    let floods = match &options.flood[..] {
        [] => Flood::value_variants(),
        named => named,
    };
    let mut costs = Vec::new();
    for &flood in floods {
        let cost = measure(flood, &options, home.path()).await?;
        println!(
            "{flood:?}: {} handshakes; the node grew by {:.1} MiB, received {} bytes and sent {} \
             (amplification {:.2}); the peer connected after {:.3} s",
            cost.handshakes,
            cost.growth_mib,
            cost.bytes_in,
            cost.bytes_out,
            cost.ratio(),
            cost.peer_seconds,
        );
        costs.push(cost);
    }
    if options.json {
        println!("{}", serde_json::json!({ "floods": costs }));
    }
    let broken = costs.iter().find_map(|cost| {
        let broken = cost.broken(&options)?;
        Some(format!("{:?}: {broken}", cost.flood))
    });
    broken.map_or(Ok(()), |broken| Err(broken.into()))
}

async fn measure(flood: Flood, options: &Options, folder: &Path) -> Result<Cost, Failure> {
    let path = folder.to_string_lossy();
    let mut node = Node::start("handshake-flood-node", &["--folder", &*path])?;
    let target: SocketAddr = node.hear().await?.parse()?;
    let mut attackers = attackers(flood, options.handshakes, target, folder)?;
    node.say("measure").await?;
    node.expect("measuring").await?;
    let step = Duration::from_secs(options.seconds.into()) / STEPS as u32;
    let (start, each) = (Instant::now(), options.handshakes / attackers.len());
    let mut peer = None;
    for number in 1..=STEPS {
        if number == STEPS / 2 {
            peer = Some(tokio::spawn(enter(folder.to_owned(), target)));
        }
        for attacker in &mut attackers {
            attacker.begin(each * number / STEPS)?;
            // With thousands of sockets, leave the datagrams buffered until the end.
            if flood != Flood::Ports {
                attacker.listen()?;
            }
        }
        tokio::time::sleep_until(start + step * number as u32).await;
    }
    let end = Instant::now() + GIVEN_UP;
    while Instant::now() < end {
        for attacker in &mut attackers {
            attacker.listen()?;
        }
        sleep(Duration::from_millis(50)).await;
    }
    let peer_seconds = match peer {
        Some(peer) => peer.await?.map_err(|error| error.to_string())?,
        None => return Err("the peer was not started".into()),
    };
    node.say("report").await?;
    let memory: Memory = node.report().await?;
    let sum = |bytes: fn(&Attacker) -> u64| attackers.iter().map(bytes).sum();
    Ok(Cost {
        flood,
        handshakes: each * attackers.len(),
        growth_mib: memory.peak.saturating_sub(memory.before) as f64 / MIB as f64,
        bytes_in: sum(Attacker::sent_bytes),
        bytes_out: sum(Attacker::received_bytes),
        peer_seconds,
    })
}

/// Creates the attackers, on loopback addresses other than the peer's.
fn attackers(
    flood: Flood,
    handshakes: usize,
    target: SocketAddr,
    folder: &Path,
) -> Result<Vec<Attacker>, Failure> {
    let (hosts, ports) = match flood {
        Flood::OneSource | Flood::Validated => (1, 1),
        Flood::Ports => (1, handshakes),
        Flood::TenHosts => (10, 1),
    };
    let validated = matches!(flood, Flood::Validated | Flood::TenHosts);
    let credentials = pair::credentials(PEER, folder)?;
    let attacker = |number: u8| {
        let host = IpAddr::from(Ipv4Addr::new(127, 0, 0, 2 + number));
        Attacker::new(host, ports, target, &credentials, validated)
    };
    (0..hosts).map(attacker).collect()
}

/// Starts the legitimate peer and returns the seconds until its link was up.
async fn enter(folder: PathBuf, victim: SocketAddr) -> Result<f64, String> {
    let describe = |error: Failure| error.to_string();
    let start = Instant::now();
    let bind = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let transport = pair::start(PEER, &folder, bind).map_err(describe)?;
    let node = pair::other(PEER).map_err(describe)?;
    let entry = RosterEntry::new(node, vec![PeerAddress::from(victim)]);
    let inserted = transport.roster().insert(entry);
    inserted.map_err(|error| error.to_string())?;
    let linked = timeout(Duration::from_secs(30), async {
        pair::linked(&transport, node).await.map_err(describe)
    });
    linked.await.map_err(|_| "the peer never connected")??;
    Ok(start.elapsed().as_secs_f64())
}

/// Runs the flooded node, which prints its address and later its memory usage.
pub(crate) async fn run_node(options: NodeOptions) -> Result<(), Failure> {
    let mut parent = Parent::new();
    let bind = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let transport = pair::start(VICTIM, &options.folder, bind)?;
    // The node knows the peer's IP address but does not dial it.
    let peer = RosterEntry::new(pair::other(VICTIM)?, vec!["127.0.0.1:9".parse()?]);
    transport.roster().insert(peer.by_need())?;
    println!("{}", transport.local_addr().ok_or("no address")?);
    parent.hear().await?;
    memory::reset_peak()?;
    let before = memory::resident()?;
    println!("measuring");
    parent.hear().await?;
    let peak = memory::peak()?;
    pair::report(&Memory { before, peak })
}
