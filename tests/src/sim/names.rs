//! A name resolver whose records a test can change at any time.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use quicraft_transport::{PeerAddress, Resolver};

use crate::lock;

/// The resolver that all nodes of a cluster use. Clones share the same records.
#[derive(Debug, Clone, Default)]
pub struct Names {
    known: Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>,
    fails: Arc<AtomicBool>,
}

impl Names {
    /// Makes `host` resolve to `addresses`, including their ports.
    pub fn set(&self, host: &str, addresses: Vec<SocketAddr>) {
        lock(&self.known).insert(host.to_owned(), addresses);
    }

    /// Sets whether all lookups of host names fail.
    pub fn set_fail(&self, fail: bool) {
        self.fails.store(fail, Ordering::Relaxed);
    }

    fn find(&self, address: &PeerAddress) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = address.host().parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, address.port())]);
        }
        if self.fails.load(Ordering::Relaxed) {
            return Err(io::Error::other("the name server is not responding"));
        }
        match lock(&self.known).get(address.host()) {
            Some(found) => Ok(found.clone()),
            None => Err(io::Error::new(io::ErrorKind::NotFound, "unknown host name")),
        }
    }
}

impl Resolver for Names {
    fn resolve(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        ready(self.find(&address)).boxed()
    }
}
