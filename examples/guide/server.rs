//! Everything that a node of the guide keeps from one start to the next: its address, its files and
//! the application's own storage. Stage 3 can therefore start where stage 2 has stopped.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quicraft_small_examples::memory::Log;
use quicraft_transport::certs::{Authority, ClusterName};
use quicraft_transport::{GroupId, NodeId};

use super::app::{Machine, Types};

/// The server on which one node runs.
pub struct Server {
    /// The node ID in the server's certificate.
    pub id: NodeId,
    /// The address of `socket`.
    pub address: SocketAddr,
    /// The socket on which the node listens.
    pub socket: UdpSocket,
    /// The directory with the node's certificate and key.
    pub certificates: PathBuf,
    /// The directory for Quicraft's data.
    pub data: PathBuf,
    /// The application's own storage.
    pub store: Store,
}

/// Sets up the servers of nodes 1 to `count`. Each gets a subdirectory of `directory`.
///
/// # Errors
///
/// Fails if a certificate, a directory or a socket cannot be created.
pub fn set_up(directory: &Path, count: u64) -> Result<Vec<Server>, Box<dyn Error>> {
    // A real deployment issues its certificates with `quicraft-certs init`.
    let authority = Authority::new(ClusterName::new("guide.example")?)?;
    let mut servers = Vec::new();
    for id in 1..=count {
        let id = NodeId::new(id)?;
        let certificates = directory.join(format!("node-{id}"));
        authority.issue(id)?.write(&certificates)?;
        let data = directory.join(format!("data-{id}"));
        fs::create_dir_all(&data)?;
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        servers.push(Server {
            id,
            address: socket.local_addr()?,
            socket,
            certificates,
            data,
            store: Store::default(),
        });
    }
    Ok(servers)
}

type Groups = BTreeMap<GroupId, (Log<Types>, Machine)>;

/// The log and the state machine of each group. A real application keeps them on disk. Clones share
/// the same groups.
#[derive(Clone, Default)]
pub struct Store(Arc<Mutex<Groups>>);

impl Store {
    /// Opens the log and the state machine of a group. Both are empty for a new group.
    pub fn open(&self, id: GroupId) -> (Log<Types>, Machine) {
        self.groups().entry(id).or_default().clone()
    }

    /// Deletes the log and the state machine of a group.
    pub fn delete(&self, id: GroupId) {
        self.groups().remove(&id);
    }

    fn groups(&self) -> MutexGuard<'_, Groups> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
