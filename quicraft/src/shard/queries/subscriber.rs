//! Follows the queries that this node has left waiting on a shard's leader. One task polls the leader
//! for all of them, so that they cause no traffic of their own while they wait.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quicraft_manager::RemoteGroup;
use quicraft_transport::internal::chance;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::subscriptions::POLL_TIME;
use super::wire::{Request, Response, Ticket};
use crate::shard::entry::Types;
use crate::shard::limits::TIMEOUT;

/// Once this many queries have been cancelled, a new poll reports them to the leader immediately.
const RELEASED_MAX: usize = 1_000;

/// The pause before the queries of a lost subscription are repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(in crate::shard) struct Subscriber {
    subscription: Mutex<Subscription>,
    has_many_released: Notify,
}

#[derive(Debug, Default)]
struct Subscription {
    token: Option<u64>,
    poller: Option<Poller>,
    next_number: u64,
    /// Dropping a sender makes its query be repeated.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    released: Vec<u64>,
}

/// The task that polls the leader for a subscription.
#[derive(Debug)]
struct Poller {
    /// The epoch that the leader has given to the subscription.
    epoch: u64,
    _task: AbortOnDropHandle<()>,
}

/// A query that may be waiting on the leader.
pub(crate) struct Enrolled<'a> {
    subscriber: &'a Arc<Subscriber>,
    pub(crate) ticket: Ticket,
    woken: oneshot::Receiver<()>,
}

impl Subscriber {
    fn subscription(&self) -> MutexGuard<'_, Subscription> {
        self.subscription
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the subscription, unless it has been replaced since `token` was chosen.
    fn current(&self, token: u64) -> Option<MutexGuard<'_, Subscription>> {
        let subscription = self.subscription();
        if subscription.token != Some(token) {
            return None;
        }
        Some(subscription)
    }

    /// Issues a ticket. Call this before sending the query, because a poll may wake the query
    /// before the leader's response to it arrives.
    pub(crate) fn enrol(self: &Arc<Self>) -> Enrolled<'_> {
        let mut subscription = self.subscription();
        let token = *subscription.token.get_or_insert_with(chance::random);
        let number = subscription.next_number;
        subscription.next_number += 1;

        let (sender, woken) = oneshot::channel();
        subscription.waiting.insert(number, sender);
        Enrolled {
            subscriber: self,
            ticket: Ticket { token, number },
            woken,
        }
    }

    /// Abandons the subscription, and makes all of its queries be repeated.
    pub(in crate::shard) fn reset(&self) {
        *self.subscription() = Subscription::default();
    }

    /// Starts to poll the subscription `token`, which the leader keeps under `epoch`, unless a task
    /// already does.
    fn start_polling(
        self: &Arc<Self>,
        runtime: &Handle,
        group: RemoteGroup<Types>,
        token: u64,
        epoch: u64,
    ) {
        let Some(mut subscription) = self.current(token) else {
            return;
        };
        match &subscription.poller {
            Some(poller) if poller.epoch == epoch => {}
            // Another epoch means that the leader has changed, and lacks the earlier queries.
            Some(_) => *subscription = Subscription::default(),
            None => {
                let task = runtime.spawn(Arc::clone(self).poll(group, token, epoch));
                subscription.poller = Some(Poller {
                    epoch,
                    _task: AbortOnDropHandle::new(task),
                });
            }
        }
    }

    /// Takes the numbers of the released tickets, unless the subscription `token` has been replaced.
    fn take_released(&self, token: u64) -> Option<Vec<u64>> {
        let mut subscription = self.current(token)?;
        Some(mem::take(&mut subscription.released))
    }

    /// Polls the leader until the subscription is lost, or has been unused for a whole poll.
    async fn poll(self: Arc<Self>, group: RemoteGroup<Types>, token: u64, epoch: u64) {
        while let Some(released) = self.take_released(token) {
            let request = Request::Poll {
                token,
                epoch,
                released,
            }
            .encode();
            let deadline = Instant::now() + POLL_TIME + TIMEOUT;
            let response = tokio::select! {
                biased;
                response = group.far().long_poll(request, deadline) => response,
                () = self.has_many_released.notified() => continue,
            };
            let Some(Response::Woken(woken)) = response.ok().and_then(Response::decode) else {
                sleep(RETRY_PAUSE).await;
                break;
            };

            let Some(mut subscription) = self.current(token) else {
                break;
            };
            if woken.is_empty() && subscription.waiting.is_empty() {
                break;
            }
            for number in woken {
                subscription.waiting.remove(&number);
                subscription.released.push(number);
            }
        }

        if let Some(mut subscription) = self.current(token) {
            *subscription = Subscription::default();
        }
    }
}

impl Enrolled<'_> {
    /// Waits until the query, which the leader keeps under `epoch`, should be repeated.
    pub(crate) async fn wait(mut self, runtime: &Handle, group: RemoteGroup<Types>, epoch: u64) {
        let token = self.ticket.token;
        self.subscriber.start_polling(runtime, group, token, epoch);
        // The query is woken by dropping the sender.
        drop((&mut self.woken).await);
    }
}

impl Drop for Enrolled<'_> {
    fn drop(&mut self) {
        let Ticket { token, number } = self.ticket;
        let Some(mut subscription) = self.subscriber.current(token) else {
            return;
        };

        let was_waiting = subscription.waiting.remove(&number).is_some();
        if was_waiting && subscription.poller.is_some() {
            subscription.released.push(number);
            if subscription.released.len() == RELEASED_MAX {
                self.subscriber.has_many_released.notify_one();
            }
        }
    }
}
