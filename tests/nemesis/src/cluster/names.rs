//! A simulated name server for the nodes' host names.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_transport::{PeerAddress, Resolver};

/// The bound address of each node, by host name. Clones share the same records.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    bound: Arc<Mutex<BTreeMap<String, SocketAddr>>>,
    fail: Arc<AtomicBool>,
}

impl Names {
    /// Returns the host name of `node`.
    pub(super) fn of(node: u64) -> String {
        format!("node-{node}")
    }

    /// Records the address that `node` is bound to.
    pub(super) fn set(&self, node: u64, bound: SocketAddr) {
        self.bound().insert(Self::of(node), bound);
    }

    /// Sets whether name lookups fail.
    pub(super) fn set_fail(&self, fail: bool) {
        self.fail.store(fail, Ordering::Relaxed);
    }

    fn find(&self, address: &PeerAddress) -> io::Result<Vec<SocketAddr>> {
        if let Ok(number) = address.host().parse() {
            return Ok(vec![SocketAddr::new(number, address.port())]);
        }
        if self.fail.load(Ordering::Relaxed) {
            return Err(io::Error::other("the name server is not responding"));
        }
        let bound = self.bound().get(address.host()).copied();
        let unknown = || io::Error::other("unknown host name");
        bound.map(|bound| vec![bound]).ok_or_else(unknown)
    }

    fn bound(&self) -> MutexGuard<'_, BTreeMap<String, SocketAddr>> {
        self.bound.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Resolver for Names {
    fn resolve(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let found = self.find(&address);
        async move { found }.boxed()
    }
}
