//! The background load, which runs at full rate alongside the heartbeats until it is stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use quicraft_transport::limits::SNAPSHOT_CHUNK_BYTES;

use crate::pair::MIB;
use crate::peers::own::OwnCaller;
use crate::peers::tonic::TonicCaller;
use crate::peers::{Caller, PeerFailure};

/// The size of each back-to-back snapshot, in MiB. It is small so that the load stops promptly.
const SNAPSHOT_MIB: u64 = 64;

/// The message size for tonic's snapshots. This size delays other calls least.
const TONIC_MESSAGE_BYTES: usize = 64 * 1024;

/// The size of an append batch in MiB, which is the maximum frame size.
const BATCH_MIB: usize = 8;

/// The kind of background load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    Idle,
    Snapshot,
    Append,
}

impl Load {
    pub(crate) const ALL: [Self; 3] = [Self::Idle, Self::Snapshot, Self::Append];

    /// Returns the name used in JSON keys and in the table.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Snapshot => "snapshot",
            Self::Append => "append",
        }
    }
}

/// A transport that carries both the heartbeats and the background load.
pub(crate) trait Carrier: Caller {
    /// Sends one snapshot of `mib` MiB.
    fn snapshot(&self, mib: u64) -> impl Future<Output = Result<(), PeerFailure>> + Send;

    /// Sends batches until `stop` is set, and returns the number of bytes delivered.
    fn append(
        &self,
        batch: Bytes,
        stop: Arc<AtomicBool>,
    ) -> impl Future<Output = Result<u64, PeerFailure>> + Send;
}

impl Carrier for OwnCaller {
    async fn snapshot(&self, mib: u64) -> Result<(), PeerFailure> {
        let chunk = Bytes::from(vec![7; SNAPSHOT_CHUNK_BYTES]);
        let count = mib * MIB / chunk.len() as u64;
        self.bulk(chunk, count).await
    }

    async fn append(&self, batch: Bytes, stop: Arc<AtomicBool>) -> Result<u64, PeerFailure> {
        self.append(batch, stop).await
    }
}

impl Carrier for TonicCaller {
    async fn snapshot(&self, mib: u64) -> Result<(), PeerFailure> {
        let message = Bytes::from(vec![7; TONIC_MESSAGE_BYTES]);
        let count = mib * MIB / message.len() as u64;
        self.bulk(message, count).await
    }

    async fn append(&self, batch: Bytes, stop: Arc<AtomicBool>) -> Result<u64, PeerFailure> {
        self.append(batch, stop).await
    }
}

/// Runs a load until `stop` is set, and returns its throughput in MB/s.
pub(crate) async fn carry<C: Carrier>(
    carrier: C,
    load: Load,
    stop: Arc<AtomicBool>,
) -> Result<f64, PeerFailure> {
    let started = Instant::now();
    let mut bytes = 0;
    match load {
        Load::Idle => {}
        Load::Snapshot => {
            // Send at least one snapshot so that the rate is defined.
            loop {
                carrier.snapshot(SNAPSHOT_MIB).await?;
                bytes += SNAPSHOT_MIB * MIB;
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
        }
        Load::Append => {
            let batch = Bytes::from(vec![7; BATCH_MIB * 1024 * 1024]);
            bytes = carrier.append(batch, stop).await?;
        }
    }
    Ok(bytes as f64 / 1e6 / started.elapsed().as_secs_f64())
}
