//! Resolves a peer's names, and keeps a lookup running that takes longer than a dial waits for it.
//!
//! If the first name server is down, every lookup takes several seconds. Starting again with each dial
//! would then never give a result, and would occupy more and more threads.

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

/// The time after which a lookup is abandoned. glibc needs at most half of it with its default settings.
const LOOKUP_LIMIT: Duration = Duration::from_secs(60);

/// The socket addresses of a name, or the reason why there are none.
pub(crate) type Resolved = Result<Vec<SocketAddr>, String>;

/// The lookups for one peer whose results no dial has used yet. There is at most one for each name.
#[derive(Debug, Default)]
pub(crate) struct Lookups(Mutex<Vec<(PeerAddress, oneshot::Receiver<Resolved>)>>);

impl Lookups {
    /// Forgets the lookups of names that are no longer `listed`.
    pub(crate) fn retain(&self, listed: &[PeerAddress]) {
        lock(&self.0).retain(|(address, _)| listed.contains(address));
    }

    /// Resolves `address`, or continues its earlier lookup. Waits for at most [`RESOLVE_LIMIT`].
    pub(crate) async fn resolve(&self, local: &LocalNode, address: &PeerAddress) -> Resolved {
        let earlier = lock(&self.0).extract_if(.., |it| it.0 == *address).next();
        let result = match earlier {
            Some((_, mut result)) => match timeout(RESOLVE_LIMIT, &mut result).await {
                Ok(Ok(resolved)) => return resolved,
                Ok(Err(_)) => return Err("this node is shutting down".to_owned()),
                Err(_) => result,
            },
            None => {
                let mut lookup = look_up(local, address.clone());
                if let Ok(resolved) = timeout(RESOLVE_LIMIT, &mut lookup).await {
                    return resolved;
                }
                let (done, result) = oneshot::channel();
                local.spawn(async move { drop(done.send(lookup.await)) });
                result
            }
        };
        lock(&self.0).push((address.clone(), result));
        Err(format!(
            "{address} did not resolve within {RESOLVE_LIMIT:?}, and is still being looked up"
        ))
    }
}

pub(crate) fn look_up(local: &LocalNode, address: PeerAddress) -> BoxFuture<'static, Resolved> {
    let (resolver, text) = (Arc::clone(&local.resolver), address.to_string());
    // The application supplies the resolver. If it panics, the dial must still report an outcome.
    let lookup = AssertUnwindSafe(async move { resolver.resolve(address).await }).catch_unwind();
    let lookup = timeout(LOOKUP_LIMIT, lookup).map(move |result| match result {
        Ok(Ok(Ok(resolved))) => Ok(resolved),
        Ok(Ok(Err(error))) => Err(format!("{text} does not resolve: {error}")),
        Ok(Err(_)) => Err(format!("the resolver panicked while resolving {text}")),
        Err(_) => Err(format!("{text} did not resolve within {LOOKUP_LIMIT:?}")),
    });
    lookup.boxed()
}
