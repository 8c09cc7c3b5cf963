//! Measures the cost of a flood of unfinished handshakes: memory, bytes sent, and the time that a
//! legitimate peer needs to connect. The target node is a child process, and this process plays the
//! attackers and the peer. The simulations check the last two, but cannot measure the memory.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use quicraft_certs::{CredentialStore, NodeId};
use quicraft_tests::half_open::HalfOpen;
use quicraft_transport::{RosterEntry, TransportConfig};
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Failure;
use crate::child::{self, Child};
use crate::peers::nodes::{self, CLIENT, Nodes, SERVER};
use crate::report::{Report, Table, number};
use crate::resources::Growth;

/// Time for the last handshakes to be abandoned and forgotten: the 3 s TLS timeout, plus half a
/// second during which quinn keeps their state.
const ABANDONED: Duration = Duration::from_secs(4);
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
}

/// Options of the child process that runs the flooded node.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeOptions {
    directory: PathBuf,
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

/// Runs each kind of flood and checks its cost against the limits.
pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let floods = match &options.flood[..] {
        [] => Flood::value_variants(),
        named => named,
    };
    let (mut report, mut costs) = (Report::default(), Vec::new());
    let mut table = Table::new(
        "Flood | Handshakes | Extra memory, MiB | Bytes sent per byte received | Peer connects in, ms",
    );
    for &flood in floods {
        let cost = measure(flood, &options).await?;
        let amplification = cost.bytes_out as f64 / cost.bytes_in as f64;
        let name = flood.to_possible_value().ok_or("the flood has no name")?;
        let (name, peer_ms) = (name.get_name(), cost.peer_seconds * 1e3);
        for (what, value, limit) in [
            ("growth in MiB", cost.growth_mib, options.growth_mib as f64),
            ("amplification", amplification, options.answered),
            ("time to connect in ms", peer_ms, options.peer_ms as f64),
        ] {
            report.require_below(&format!("{name}: the {what}"), value, limit);
        }
        table.row([
            format!("`{name}`"),
            number(cost.handshakes as f64, 0),
            number(cost.growth_mib, 1),
            number(amplification, 2),
            number(peer_ms, 0),
        ]);
        costs.push(cost);
    }
    report.set("floods", costs);
    report.push(table);
    Ok(report)
}

async fn measure(flood: Flood, options: &Options) -> Result<Cost, Failure> {
    let (directory, nodes) = (tempfile::tempdir()?, Nodes::issue()?);
    nodes.server.write(directory.path())?;
    let credentials = nodes.store(&nodes.client)?;
    let mut node = Child::start(&["handshake-flood-node", &directory.path().to_string_lossy()])?;
    let target: SocketAddr = node.receive().await?;
    let (hosts, ports) = match flood {
        Flood::OneSource | Flood::Validated => (1, 1),
        Flood::Ports => (1, options.handshakes),
        Flood::TenHosts => (10, 1),
    };
    let validated = matches!(flood, Flood::Validated | Flood::TenHosts);
    // The attackers use other loopback addresses than the peer.
    let hosts = (0..hosts).map(|number| Ipv4Addr::new(127, 0, 0, 2 + number));
    let attackers = hosts.map(|host| Attacker::new(host, ports, target, &credentials, validated));
    let mut attackers = attackers.collect::<Result<Vec<_>, _>>()?;

    let growth = Growth::start(node.pid()?)?;
    let duration = Duration::from_secs(options.seconds.into());
    let (start, each) = (Instant::now(), options.handshakes / attackers.len());
    let peer = tokio::spawn(async move {
        sleep(duration / 2).await;
        let started = Instant::now();
        let transport = nodes::start(credentials, TransportConfig::default())?;
        nodes::connect(&transport, SERVER, target).await?;
        Ok::<_, Failure>(started.elapsed())
    });
    for step in 1..=STEPS {
        for attacker in &mut attackers {
            attacker.begin(each * step / STEPS)?;
            // With thousands of sockets, leave the datagrams buffered until the end.
            if flood != Flood::Ports {
                attacker.listen()?;
            }
        }
        sleep_until(start + duration * step as u32 / STEPS as u32).await;
    }
    let end = Instant::now() + ABANDONED;
    while Instant::now() < end {
        attackers.iter_mut().try_for_each(Attacker::listen)?;
        sleep(Duration::from_millis(50)).await;
    }
    Ok(Cost {
        flood,
        handshakes: each * attackers.len(),
        peer_seconds: peer.await??.as_secs_f64(),
        growth_mib: growth.peak_mib()?,
        bytes_in: attackers.iter().map(|it| it.sent_bytes).sum(),
        bytes_out: attackers.iter().map(|it| it.received_bytes).sum(),
    })
}

/// Runs the flooded node, which sends its address to the parent.
pub(crate) async fn run_node(options: NodeOptions) -> Result<(), Failure> {
    let credentials = child::credentials(&options.directory, SERVER)?;
    let transport = nodes::start(credentials, TransportConfig::default())?;
    // The node knows the peer's IP address but not its port, so any link was dialled by the peer.
    let elsewhere = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    let peer = RosterEntry::new(NodeId::new(CLIENT)?, vec![elsewhere.local_addr()?.into()]);
    transport.roster().insert(peer.by_need())?;
    child::send(nodes::address(&transport)?);
    child::parent_exited().await
}

/// One source address with one or more ports, whose handshakes never finish.
struct Attacker {
    sockets: Vec<UdpSocket>,
    target: SocketAddr,
    clients: HalfOpen,
    validated: bool,
    begun: usize,
    sent_bytes: u64,
    received_bytes: u64,
}

impl Attacker {
    fn new(
        host: Ipv4Addr,
        ports: usize,
        target: SocketAddr,
        credentials: &Arc<CredentialStore>,
        validated: bool,
    ) -> Result<Self, Failure> {
        let mut sockets = Vec::with_capacity(ports);
        for number in 0..ports {
            let socket = UdpSocket::bind((host, 0)).map_err(|error| {
                format!("cannot bind socket {number} on {host}: {error}; raise the open file limit")
            })?;
            socket.set_nonblocking(true)?;
            sockets.push(socket);
        }
        Ok(Self {
            sockets,
            target,
            clients: HalfOpen::new(credentials),
            validated,
            begun: 0,
            sent_bytes: 0,
            received_bytes: 0,
        })
    }

    /// Starts handshakes until `count` have been started in total, rotating through the ports.
    fn begin(&mut self, count: usize) -> io::Result<()> {
        while self.begun < count {
            let packet = if self.validated {
                self.clients.validated(self.target)
            } else {
                self.clients.silent(self.target)
            };
            self.send(self.begun % self.sockets.len(), &packet)?;
            self.begun += 1;
        }
        Ok(())
    }

    /// Reads the incoming datagrams and responds to any Retry packets.
    fn listen(&mut self) -> io::Result<()> {
        let mut buffer = [0; 2_048];
        for number in 0..self.sockets.len() {
            loop {
                let length = match self.sockets[number].recv_from(&mut buffer) {
                    Ok((length, _)) => length,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error),
                };
                self.received_bytes += length as u64;
                if let Some(packet) = self.clients.answer(self.target, &buffer[..length]) {
                    self.send(number, &packet)?;
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, number: usize, packet: &[u8]) -> io::Result<()> {
        let sent = self.sockets[number].send_to(packet, self.target)?;
        self.sent_bytes += sent as u64;
        Ok(())
    }
}
