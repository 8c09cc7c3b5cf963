//! Resolves a peer's names. A lookup that takes longer than a dial can wait continues in the
//! background.
//!
//! If the first name server is down, every lookup takes several seconds. Restarting the lookup for
//! each dial would then never give a result, and would occupy more and more threads.

use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::PeerAddress;
use crate::limits::RESOLVE_LIMIT;
use crate::link::node::LocalNode;
use crate::lock::lock;

/// The time after which a lookup is abandoned. With its default settings, glibc needs at most half
/// of this time.
const LOOKUP_LIMIT: Duration = Duration::from_secs(60);

/// The socket addresses of a name, or the reason why there are none.
pub(crate) type Resolved = Result<Vec<SocketAddr>, LookupError>;

/// The reason a name could not be resolved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    #[error("{address} does not resolve: {source}")]
    Failed {
        address: PeerAddress,
        source: io::Error,
    },
    #[error("the resolver panicked while resolving {0}")]
    Panicked(PeerAddress),
    #[error("{0} did not resolve within {RESOLVE_LIMIT:?}, and is still being looked up")]
    Slow(PeerAddress),
    #[error("{0} did not resolve within {LOOKUP_LIMIT:?}")]
    TimedOut(PeerAddress),
    #[error("this node is shutting down")]
    ShuttingDown,
}

/// The lookups for one peer whose results no dial has used yet. There is at most one for each name.
#[derive(Debug, Default)]
pub(crate) struct Lookups(Mutex<Vec<SlowLookup>>);

/// A lookup that continues in the background.
#[derive(Debug)]
struct SlowLookup {
    address: PeerAddress,
    result: oneshot::Receiver<Resolved>,
}

impl Lookups {
    /// Forgets the lookups of names that are no longer `listed`.
    pub(crate) fn retain(&self, listed: &[PeerAddress]) {
        lock(&self.0).retain(|lookup| listed.contains(&lookup.address));
    }

    /// Resolves `address`, or continues its earlier lookup. Waits for at most [`RESOLVE_LIMIT`].
    pub(crate) async fn resolve(&self, local: &LocalNode, address: &PeerAddress) -> Resolved {
        let slow = match self.remove(address) {
            Some(mut earlier) => match timeout(RESOLVE_LIMIT, &mut earlier.result).await {
                Ok(Ok(resolved)) => return resolved,
                Ok(Err(_)) => return Err(LookupError::ShuttingDown),
                Err(_) => earlier,
            },
            None => {
                let mut lookup = look_up(local, address.clone());
                if let Ok(resolved) = timeout(RESOLVE_LIMIT, &mut lookup).await {
                    return resolved;
                }

                let (done, result) = oneshot::channel();
                local.spawn(async move { drop(done.send(lookup.await)) });
                SlowLookup {
                    address: address.clone(),
                    result,
                }
            }
        };

        lock(&self.0).push(slow);
        Err(LookupError::Slow(address.clone()))
    }

    fn remove(&self, address: &PeerAddress) -> Option<SlowLookup> {
        let mut lookups = lock(&self.0);
        let index = lookups
            .iter()
            .position(|lookup| lookup.address == *address)?;
        Some(lookups.remove(index))
    }
}

/// Resolves `address` with the application's resolver, within [`LOOKUP_LIMIT`].
pub(crate) fn look_up(local: &LocalNode, address: PeerAddress) -> BoxFuture<'static, Resolved> {
    let resolver = Arc::clone(&local.resolver);
    let name = address.clone();
    // The application supplies the resolver. If it panics, the dial must still report an outcome.
    let lookup = AssertUnwindSafe(async move { resolver.resolve(name).await }).catch_unwind();
    timeout(LOOKUP_LIMIT, lookup)
        .map(move |result| match result {
            Ok(Ok(Ok(resolved))) => Ok(resolved),
            Ok(Ok(Err(source))) => Err(LookupError::Failed { address, source }),
            Ok(Err(_panic)) => Err(LookupError::Panicked(address)),
            Err(_elapsed) => Err(LookupError::TimedOut(address)),
        })
        .boxed()
}
