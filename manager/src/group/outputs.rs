//! Limits the bytes of the queries' outputs that wait for the link to each peer.
//!
//! The size of an output is known only once its query has run. An output for which there is no room is
//! therefore dropped, and its query runs again when there is. That costs extra work only while queries produce
//! their outputs faster than the link carries them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use quicraft_transport::limits::REPLY_FREE_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::lock::lock;

/// The total size of the large outputs that may wait for one peer: 32 MiB. A larger output waits alone.
const WAITING_BYTES_MAX: u32 = 32 << 20;

/// How long the room is kept for a query that runs again. The groups share the room, so a slow query must
/// not hold it while the link is idle.
const RESERVATION_TIME: Duration = Duration::from_millis(100);

/// The room that is left for each peer that has outputs waiting.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    rooms: Mutex<BTreeMap<u64, Weak<Semaphore>>>,
}

/// The room for one output.
#[derive(Debug, Default)]
pub(super) struct Reserved(Option<OwnedSemaphorePermit>);

impl Outputs {
    /// Calls `query` until its output fits into the room for `peer`.
    pub(super) async fn produce<E, F: Future<Output = Result<Bytes, E>>>(
        &self,
        peer: u64,
        query: impl Fn() -> F,
    ) -> Result<(Bytes, Reserved), E> {
        let mut reserved = Reserved::default();
        loop {
            let mut running = pin!(query());
            let output = if reserved.bytes() == 0 {
                running.await?
            } else if let Ok(output) = timeout(RESERVATION_TIME, &mut running).await {
                output?
            } else {
                reserved = Reserved::default();
                running.await?
            };
            if output.len() <= REPLY_FREE_BYTES_MAX {
                return Ok((output, Reserved::default()));
            }
            let bytes = u32::try_from(output.len()).unwrap_or(u32::MAX);
            let bytes = bytes.min(WAITING_BYTES_MAX);
            // The state may have changed since the first run, and the output with it.
            if reserved.bytes() >= bytes as usize / 2 {
                return Ok((output, reserved));
            }
            drop(reserved);
            let room = self.room(peer);
            if let Ok(permit) = Arc::clone(&room).try_acquire_many_owned(bytes) {
                return Ok((output, Reserved(Some(permit))));
            }
            drop(output);
            reserved = Reserved(room.acquire_many_owned(bytes).await.ok());
        }
    }

    fn room(&self, peer: u64) -> Arc<Semaphore> {
        let mut rooms = lock(&self.rooms);
        if let Some(room) = rooms.get(&peer).and_then(Weak::upgrade) {
            return room;
        }
        rooms.retain(|_, room| room.strong_count() > 0);
        let room = Arc::new(Semaphore::new(WAITING_BYTES_MAX as usize));
        rooms.insert(peer, Arc::downgrade(&room));
        room
    }
}

impl Reserved {
    fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Returns `reply` as bytes that keep the room until the link has sent and dropped them.
    pub(super) fn attach(self, reply: Bytes) -> Bytes {
        match self.0 {
            Some(_permit) => Bytes::from_owner(Reply { reply, _permit }),
            None => reply,
        }
    }
}

struct Reply {
    reply: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Reply {
    fn as_ref(&self) -> &[u8] {
        &self.reply
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use futures_util::FutureExt as _;
    use tokio::task::yield_now;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_query_that_runs_again_keeps_its_room_only_briefly() {
        let outputs = Outputs::default();
        let output = || Ok::<_, ()>(Bytes::from(vec![0; WAITING_BYTES_MAX as usize]));
        let first = outputs.produce(2, || ready(output())).await;
        let slow = outputs.produce(2, || sleep(100 * RESERVATION_TIME).map(|()| output()));
        let quick = async {
            sleep(101 * RESERVATION_TIME).await;
            drop(first);
            yield_now().await;
            timeout(2 * RESERVATION_TIME, outputs.produce(2, || ready(output()))).await
        };
        let (slow, quick) = tokio::join!(slow, quick.map(|result| result.is_ok()));
        assert!(slow.is_ok() && quick);
    }

    #[tokio::test]
    async fn large_output_waits_for_room_and_delays_neither_small_ones_nor_other_peers() {
        let outputs = Outputs::default();
        let runs = &Cell::new(0);
        let produce = |peer, bytes| {
            outputs.produce(peer, move || {
                runs.set(runs.get() + 1);
                ready(Ok::<_, ()>(Bytes::from(vec![0; bytes])))
            })
        };
        let full = produce(2, WAITING_BYTES_MAX as usize).now_or_never();
        let (output, reserved) = full.unwrap().unwrap();
        let reply = reserved.attach(output);

        let mut large = pin!(produce(2, REPLY_FREE_BYTES_MAX + 1));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(produce(2, REPLY_FREE_BYTES_MAX).now_or_never().is_some());
        assert!(produce(3, 1 << 20).now_or_never().is_some());
        assert_eq!(runs.get(), 4);
        drop(reply);
        assert!(large.now_or_never().is_some());
        assert_eq!(runs.get(), 5);
    }
}
