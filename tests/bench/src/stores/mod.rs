//! Runs `kv` and etcd as three processes on loopback, and puts them under load.

pub(crate) mod etcd;
mod http2;
pub(crate) mod kv;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::Failure;
use crate::load::{self, Measured, Timing};

/// The number of concurrent writes in [`preload`].
pub(crate) const PRELOADING_CLIENTS: usize = 256;

/// A client's handle to a key-value store.
pub(crate) trait Client: Clone + Send + Sync + 'static {
    /// Performs write `number` and waits until it is committed.
    fn write(&self, number: u64) -> impl Future<Output = Result<(), Failure>> + Send;
    /// Performs a linearizable read of the key of write `number`.
    fn read(&self, number: u64) -> impl Future<Output = Result<(), Failure>> + Send;
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Write,
    Read,
}

impl Operation {
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Write => "writes",
            Self::Read => "reads",
        }
    }
}

/// Writes the first `keys` keys.
pub(crate) async fn preload(client: impl Client, keys: u64) -> Result<(), Failure> {
    let writes = stream::iter(0..keys).map(|key| client.write(key));
    writes
        .buffer_unordered(PRELOADING_CLIENTS)
        .try_collect()
        .await
}

/// Closed-loop clients that cycle through the first `keys` keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) operation: Operation,
    pub(crate) clients: usize,
    pub(crate) keys: u64,
    pub(crate) timing: Timing,
}

impl Load {
    pub(crate) async fn measure(self, client: impl Client) -> Result<Measured, Failure> {
        let measured = load::measure(self.clients, self.timing, |_, mut requests| {
            let client = client.clone();
            async move {
                for number in &mut requests {
                    match self.operation {
                        Operation::Write => client.write(number % self.keys).await?,
                        Operation::Read => client.read(number % self.keys).await?,
                    }
                }
                Ok(requests)
            }
        });
        measured.await
    }
}
