//! Limits the total size of the query outputs that are waiting to be sent to each peer.
//!
//! The size of an output is known only once its query has run. An output that does not fit in the
//! peer's budget is therefore dropped, and its query runs again once enough of the budget is free.
//! That costs extra work only while queries produce their outputs faster than the link carries
//! them.
//!
//! A shard's query makes that decision on its own thread, through an [`OutputRoom`]. Otherwise the
//! outputs of many threads would pile up until the runtime's workers receive them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use quicraft_transport::GroupId;
use quicraft_transport::internal::limits::REPLY_FREE_BYTES_MAX;
use quicraft_transport::internal::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The total size of the large outputs that may wait for one peer: 32 MiB. An output above this
/// size takes the whole budget.
const WAITING_BYTES_MAX: u32 = 32 << 20;

/// The part of a peer's budget that one group may reserve for queries that run again. Such a query
/// may be slow, and must not stop the other groups from using the link.
const RERUN_BYTES_MAX: u32 = WAITING_BYTES_MAX / 2;

/// The byte budgets for the outputs that are waiting to be sent, one for each peer.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    rooms: Budgets<u64>,
    /// Limits how much of each peer's budget each group reserves for queries that run again.
    reruns: Budgets<(u64, GroupId)>,
}

/// The part of a peer's budget that is reserved for one output.
#[derive(Debug, Default)]
pub(super) struct Reserved(Option<OwnedSemaphorePermit>);

/// The access of one run of a query to the budget of its peer.
#[derive(Debug)]
pub struct OutputRoom {
    budget: Arc<Semaphore>,
    /// The bytes that are reserved for this run, because the output of the previous run did not fit.
    reserved_bytes: u32,
}

/// The output of a query after [`OutputRoom::admit`] has kept or dropped it.
#[derive(Debug)]
pub struct QueryOutput(Admission);

#[derive(Debug)]
enum Admission {
    /// The output is small, or has taken its own part of the budget.
    Kept { output: Bytes, reserved: Reserved },
    /// The output uses the part of the budget that was reserved for its run.
    FitsReservation(Bytes),
    /// The budget had no room for the output.
    Dropped { bytes_needed: u32 },
}

impl Outputs {
    /// Calls `query` of `group` until its output fits into the budget for `peer`. That takes at
    /// most two calls, unless the output keeps growing.
    pub(super) async fn produce<E, F: Future<Output = Result<QueryOutput, E>>>(
        &self,
        peer: u64,
        group: GroupId,
        query: impl Fn(OutputRoom) -> F,
    ) -> Result<(Bytes, Reserved), E> {
        let budget = self.rooms.get(peer, WAITING_BYTES_MAX);
        let room_with = |reserved_bytes| OutputRoom {
            budget: Arc::clone(&budget),
            reserved_bytes,
        };

        // The reservation stays in this future, so that a caller that gives up releases it. The
        // query may keep its thread for much longer.
        let mut for_rerun = Reserved::default();
        let mut latest = query(room_with(0)).await?;
        loop {
            let bytes = match latest.0 {
                Admission::Kept { output, reserved } => return Ok((output, reserved)),
                Admission::FitsReservation(output) => return Ok((output, for_rerun)),
                Admission::Dropped { bytes_needed } => bytes_needed,
            };
            drop(for_rerun);

            let reruns = self.reruns.get((peer, group), RERUN_BYTES_MAX);
            let _share = reruns.acquire_many(bytes.min(RERUN_BYTES_MAX)).await;
            for_rerun = Reserved(Arc::clone(&budget).acquire_many_owned(bytes).await.ok());
            latest = query(room_with(bytes)).await?;
        }
    }
}

impl OutputRoom {
    /// Keeps `output` if it fits into the budget, and otherwise drops it. Call this on the thread that
    /// has produced the output.
    pub fn admit(self, output: Bytes) -> QueryOutput {
        if output.len() <= REPLY_FREE_BYTES_MAX {
            return QueryOutput::small(output);
        }

        let bytes_needed = u32::try_from(output.len()).unwrap_or(u32::MAX);
        let bytes_needed = bytes_needed.min(WAITING_BYTES_MAX);
        // Accept an output of up to twice the reserved size, because the state, and so the output,
        // may have changed since the first run.
        if self.reserved_bytes >= bytes_needed / 2 {
            return QueryOutput(Admission::FitsReservation(output));
        }

        match self.budget.try_acquire_many_owned(bytes_needed) {
            Ok(permit) => QueryOutput(Admission::Kept {
                output,
                reserved: Reserved(Some(permit)),
            }),
            Err(_) => QueryOutput(Admission::Dropped { bytes_needed }),
        }
    }
}

impl QueryOutput {
    /// Wraps an output that is too small to count against the budget.
    pub fn small(output: Bytes) -> Self {
        debug_assert!(output.len() <= REPLY_FREE_BYTES_MAX, "the output is small");
        Self(Admission::Kept {
            output,
            reserved: Reserved::default(),
        })
    }
}

/// Budgets of bytes, each of which exists only while it is in use.
#[derive(Debug)]
struct Budgets<K>(Mutex<BTreeMap<K, Weak<Semaphore>>>);

impl<K> Default for Budgets<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord> Budgets<K> {
    /// Returns the budget for `key`. If there is none, creates a budget of size `bytes`.
    fn get(&self, key: K, bytes: u32) -> Arc<Semaphore> {
        let mut budgets = lock(&self.0);
        if let Some(budget) = budgets.get(&key).and_then(Weak::upgrade) {
            return budget;
        }
        budgets.retain(|_, budget| budget.strong_count() > 0);
        let budget = Arc::new(Semaphore::new(bytes as usize));
        budgets.insert(key, Arc::downgrade(&budget));
        budget
    }
}

impl Reserved {
    /// Returns `reply` as bytes that hold the reservation until the link has sent and dropped them.
    pub(super) fn attach(self, reply: Bytes) -> Bytes {
        match self.0 {
            Some(permit) => Bytes::from_owner(Reply {
                reply,
                _permit: permit,
            }),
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
    use std::future::{pending, ready};
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const GROUP: GroupId = GroupId::new(1);

    #[tokio::test(start_paused = true)]
    async fn slow_queries_run_at_most_twice_and_leave_room_for_another_group() {
        const QUERIES: u32 = 100;
        const QUERY_TIME: Duration = Duration::from_secs(1);

        let outputs = Outputs::default();
        let output = |room: OutputRoom| Ok::<_, ()>(room.admit(Bytes::from(vec![0; 1 << 20])));
        let runs = Cell::new(0);
        let slow_query = |room| {
            runs.set(runs.get() + 1);
            sleep(QUERY_TIME).map(move |()| output(room))
        };
        let slow = join_all((0..QUERIES).map(|_| async {
            let _sent = outputs.produce(2, GROUP, slow_query).await.unwrap();
            sleep(QUERY_TIME / 10).await;
        }));
        let quick = async {
            sleep(QUERY_TIME * 3 / 2).await;
            let produced = outputs.produce(2, GroupId::new(2), |room| ready(output(room)));
            produced.now_or_never().is_some()
        };
        let (_, had_room) = tokio::join!(slow, quick);
        assert!(had_room);
        assert_eq!(runs.get(), 2 * QUERIES - (WAITING_BYTES_MAX >> 20));
    }

    #[test]
    fn outputs_are_limited_before_their_tasks_run_again() {
        const QUERIES: usize = 100;
        const OUTPUT_BYTES: usize = 1 << 20;

        // Each query has run on another thread, but its task has not received the output yet.
        let outputs = Outputs::default();
        let document: Arc<[u8]> = vec![0; OUTPUT_BYTES].into();
        let query = |room: OutputRoom| {
            let output = room.admit(Bytes::from_owner(Arc::clone(&document)));
            pending::<()>().map(|()| Ok::<_, ()>(output))
        };
        let mut tasks = Vec::new();
        for _ in 0..QUERIES {
            let mut task = Box::pin(outputs.produce(2, GROUP, query));
            assert!(task.as_mut().now_or_never().is_none());
            tasks.push(task);
        }

        let kept_outputs = Arc::strong_count(&document) - 1;
        assert_eq!(kept_outputs, WAITING_BYTES_MAX as usize / OUTPUT_BYTES);
    }

    #[tokio::test]
    async fn abandoned_rerun_releases_its_reservation_while_the_query_still_runs() {
        let outputs = Outputs::default();
        let whole_budget = Bytes::from(vec![0; WAITING_BYTES_MAX as usize]);
        let quick_query = |room: OutputRoom| ready(Ok::<_, ()>(room.admit(whole_budget.clone())));
        let full = outputs.produce(2, GROUP, quick_query).await.unwrap();

        // The second run never ends, and its thread keeps the room.
        let room_on_thread = Cell::new(None);
        let slow_query = |room: OutputRoom| {
            if room.reserved_bytes == 0 {
                quick_query(room).left_future()
            } else {
                room_on_thread.set(Some(room));
                pending().right_future()
            }
        };
        let mut slow = Box::pin(outputs.produce(2, GROUP, slow_query));
        assert!(slow.as_mut().now_or_never().is_none());
        drop(full);
        assert!(slow.as_mut().now_or_never().is_none());
        let _room = room_on_thread.take().unwrap();

        drop(slow);
        let other = outputs.produce(2, GroupId::new(2), quick_query);
        assert!(other.now_or_never().is_some());
    }

    #[tokio::test]
    async fn large_output_waits_for_room_and_delays_neither_small_ones_nor_other_peers() {
        let outputs = Outputs::default();
        let runs = &Cell::new(0);
        let produce = |peer, bytes| {
            outputs.produce(peer, GROUP, move |room| {
                runs.set(runs.get() + 1);
                ready(Ok::<_, ()>(room.admit(Bytes::from(vec![0; bytes]))))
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
