//! A name resolver whose records a test can change at any time.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quicraft_transport::PeerAddress;
use quicraft_transport::internal::Resolver;
use tokio::time::sleep;

use crate::lock;

/// The resolver that all nodes of a cluster use. Clones share the same records.
#[derive(Debug, Clone, Default)]
pub struct Names {
    known: Arc<Mutex<Records>>,
    faults: Arc<Mutex<Faults>>,
}

type Records = BTreeMap<String, Vec<SocketAddr>>;

#[derive(Debug, Default)]
struct Faults {
    fails: bool,
    latency: Duration,
    /// The records that lookups return instead of the current ones.
    frozen: Option<Records>,
}

impl Names {
    /// Makes `host` resolve to `addresses`, including their ports.
    pub fn set(&self, host: &str, addresses: Vec<SocketAddr>) {
        lock(&self.known).insert(host.to_owned(), addresses);
    }

    /// Sets whether all lookups of host names fail.
    pub fn set_fail(&self, fail: bool) {
        lock(&self.faults).fails = fail;
    }

    /// Sets how long the lookup of a host name takes.
    pub fn set_latency(&self, latency: Duration) {
        lock(&self.faults).latency = latency;
    }

    /// Hides later changes to the records, as a cache does.
    pub fn freeze(&self) {
        lock(&self.faults).frozen = Some(lock(&self.known).clone());
    }

    /// Makes lookups return the current records immediately.
    pub fn heal(&self) {
        *lock(&self.faults) = Faults::default();
    }

    /// Returns the result of a lookup, and how long the lookup takes.
    fn find(&self, address: &PeerAddress) -> (io::Result<Vec<SocketAddr>>, Duration) {
        if let Ok(ip) = address.host().parse::<IpAddr>() {
            return (
                Ok(vec![SocketAddr::new(ip, address.port())]),
                Duration::ZERO,
            );
        }

        let faults = lock(&self.faults);
        let known = lock(&self.known);
        let records = faults.frozen.as_ref().unwrap_or(&known);
        let found = match records.get(address.host()) {
            _ if faults.fails => Err(io::Error::other("the name server is not responding")),
            Some(found) => Ok(found.clone()),
            None => Err(io::Error::new(io::ErrorKind::NotFound, "unknown host name")),
        };
        (found, faults.latency)
    }
}

impl Resolver for Names {
    fn resolve(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let (found, latency) = self.find(&address);
        async move {
            // Even a sleep of zero would wait for the end of the current millisecond.
            if !latency.is_zero() {
                sleep(latency).await;
            }
            found
        }
        .boxed()
    }
}
