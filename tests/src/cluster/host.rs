//! The state that survives a node's restart: its directory, credentials, address and disk.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use quicraft_certs::CredentialStore;
use tempfile::TempDir;

use super::credentials::Issued;
use super::{Application, Cluster, address_of};
use crate::directory::{copied, new_directory};

/// The state that survives a node's restart.
#[derive(Debug)]
pub struct Host<A: Application> {
    /// The directory in which the transport stores its incarnation.
    pub directory: TempDir,
    /// The application's stored data.
    pub disk: A::Disk,
    /// The address that the node binds to when it starts.
    pub bound: SocketAddr,
    /// The IPv4 address of a dual-stack node, whose `bound` is then an IPv6 address.
    pub second: Option<SocketAddr>,
    /// The credentials of the node's transport.
    pub credentials: Arc<CredentialStore>,
    /// The address at which the network sees the node.
    pub(super) seen: Arc<Mutex<SocketAddr>>,
    pub(super) issued: Issued,
    /// The number of times that the node was started.
    pub(super) starts: u64,
}

/// A copy of a node's directory and disk.
#[derive(Debug)]
pub struct Backup<A: Application> {
    /// The number of the last incarnation that the copy knows.
    pub incarnation: u64,
    directory: TempDir,
    disk: A::Disk,
}

impl<A: Application> Host<A> {
    /// Returns the addresses that the node binds to.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = vec![self.bound];
        addresses.extend(self.second);
        addresses
    }

    /// Copies the data of a stopped node.
    pub fn back_up(&self) -> Backup<A> {
        Backup {
            incarnation: self.starts,
            directory: copied(&self.directory),
            disk: A::copy(&self.disk),
        }
    }

    /// Replaces the data of a stopped node with a backup.
    pub fn restore(&mut self, backup: &Backup<A>) {
        self.directory = copied(&backup.directory);
        self.disk = A::copy(&backup.disk);
    }

    /// Erases the data of a stopped node. The node keeps its credentials.
    pub fn wipe(&mut self) {
        self.directory = new_directory();
        self.disk = A::Disk::default();
    }
}

impl<A: Application> Cluster<A> {
    /// Returns the host of node `id`. A new node gets a certificate and an empty disk.
    pub fn host(&mut self, id: u64) -> &mut Host<A> {
        self.hosts.entry(id).or_insert_with(|| {
            let issued = self.issuer.issue(id, None);
            let credentials = self.issuer.credentials(&issued, &self.clocks.of(id));
            Host {
                directory: new_directory(),
                disk: A::Disk::default(),
                bound: address_of(id),
                second: None,
                seen: Arc::new(Mutex::new(address_of(id))),
                issued,
                credentials: CredentialStore::new(credentials.expect("a new certificate is valid")),
                starts: 0,
            }
        })
    }
}
