//! A UDP proxy between nodes that can drop, delay, reorder and duplicate packets.
//!
//! Each node is configured to reach its peers at their front ports. The proxy forwards from each
//! front port through one socket per sender, so the receiving node sees each peer at a fixed
//! address, as with a NAT.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::draws::Draws;

/// Maximum number of delayed packets. Further packets are dropped, as by a full queue.
const IN_FLIGHT_MAX: usize = 65_536;

/// The maximum datagram size, in bytes.
const DATAGRAM: usize = 65_536;

/// The faults applied to packets.
#[derive(Debug, Clone, Default)]
pub(super) struct Impairment {
    /// Packets dropped per thousand.
    pub(super) lost: u64,
    /// Packets duplicated per thousand.
    pub(super) twice: u64,
    /// The minimum and maximum delay, in milliseconds. Each packet gets a random delay, so packets
    /// can be reordered.
    pub(super) delay: (u64, u64),
    /// The `(sender, receiver)` pairs whose packets are all dropped.
    pub(super) cut: BTreeSet<(u64, u64)>,
}

/// The proxy for all nodes. Dropping it closes the front ports.
#[derive(Debug)]
pub(super) struct Proxy {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

/// The state shared by all forwarding tasks.
#[derive(Debug)]
struct Shared {
    impairment: Mutex<(Impairment, Draws)>,
    permits: Arc<Semaphore>,
    /// The node ID for each real port.
    nodes: BTreeMap<u16, u64>,
}

impl Proxy {
    /// Starts the proxy. Each element of `fronts` is a node's ID, front port and real port.
    pub(super) async fn start(fronts: &[(u64, u16, u16)], seed: u64) -> io::Result<Self> {
        let impairment = (Impairment::default(), Draws::new("weather", seed));
        let shared = Arc::new(Shared {
            impairment: Mutex::new(impairment),
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            nodes: fronts.iter().map(|&(id, _, real)| (real, id)).collect(),
        });
        let mut tasks = JoinSet::new();
        for &(node, front, real) in fronts {
            let front = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, front)).await?);
            let mut behind = BTreeMap::new();
            for (&port, &peer) in shared.nodes.iter().filter(|&(_, &peer)| peer != node) {
                let socket = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
                socket.connect((Ipv4Addr::LOCALHOST, real)).await?;
                behind.insert(port, Arc::clone(&socket));
                let back = Way {
                    from: (node, peer),
                    to: To::Front(Arc::clone(&front), at(port)),
                };
                tasks.spawn(responses(Arc::clone(&shared), socket, back));
            }
            tasks.spawn(requests(Arc::clone(&shared), front, node, behind));
        }
        Ok(Self {
            shared,
            _tasks: tasks,
        })
    }

    pub(super) fn impair(&self, impairment: Impairment) {
        self.shared.lock().0 = impairment;
    }
}

const fn at(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

/// The socket through which a packet is forwarded.
#[derive(Debug, Clone)]
enum To {
    /// From a front port back to the given address.
    Front(Arc<UdpSocket>, SocketAddr),
    /// To the node that the front port belongs to.
    Node(Arc<UdpSocket>),
}

impl To {
    /// Sends a packet. A send error is treated as packet loss.
    async fn send(&self, packet: &[u8]) {
        drop(match self {
            Self::Front(front, to) => front.send_to(packet, to).await,
            Self::Node(socket) => socket.send(packet).await,
        });
    }
}

/// One direction of traffic: the `(sender, receiver)` pair and the outgoing socket.
#[derive(Debug, Clone)]
struct Way {
    from: (u64, u64),
    to: To,
}

async fn requests(
    shared: Arc<Shared>,
    front: Arc<UdpSocket>,
    node: u64,
    behind: BTreeMap<u16, Arc<UdpSocket>>,
) {
    let mut buffer = vec![0; DATAGRAM];
    loop {
        // A node that is down causes a socket error here. It may come back soon.
        let Ok((length, from)) = front.recv_from(&mut buffer).await else {
            continue;
        };
        let (Some(socket), Some(&peer)) =
            (behind.get(&from.port()), shared.nodes.get(&from.port()))
        else {
            continue;
        };
        let way = Way {
            from: (peer, node),
            to: To::Node(Arc::clone(socket)),
        };
        shared
            .pass(&way, buffer.get(..length).unwrap_or_default())
            .await;
    }
}

async fn responses(shared: Arc<Shared>, socket: Arc<UdpSocket>, way: Way) {
    let mut buffer = vec![0; DATAGRAM];
    loop {
        if let Ok(length) = socket.recv(&mut buffer).await {
            shared
                .pass(&way, buffer.get(..length).unwrap_or_default())
                .await;
        }
    }
}

impl Shared {
    fn lock(&self) -> std::sync::MutexGuard<'_, (Impairment, Draws)> {
        // Poisoning is ignored because no code panics while holding the lock.
        self.impairment
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the delay for each copy of a packet. An empty list drops the packet.
    fn delays(&self, from: (u64, u64)) -> Vec<Duration> {
        let mut shared = self.lock();
        let (impairment, draws) = &mut *shared;
        let mut share =
            |of_thousand: u64| of_thousand > 0 && draws.between((1, 1_000)) <= of_thousand;
        if impairment.cut.contains(&from) || share(impairment.lost) {
            return Vec::new();
        }
        let copies = 1 + usize::from(share(impairment.twice));
        let delay = impairment.delay;
        let delays = (0..copies).map(|_| Duration::from_millis(draws.between(delay)));
        delays.collect()
    }

    async fn pass(&self, way: &Way, packet: &[u8]) {
        for delay in self.delays(way.from) {
            if delay.is_zero() {
                way.to.send(packet).await;
            } else if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
                let (to, packet) = (way.to.clone(), packet.to_vec());
                tokio::spawn(async move {
                    sleep(delay).await;
                    to.send(&packet).await;
                    drop(permit);
                });
            }
        }
    }
}
