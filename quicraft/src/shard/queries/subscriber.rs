//! Follows the queries that this node has left waiting on a shard's leader. One task polls the leader
//! for all of them, so that they cause no traffic of their own while they wait.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quicraft_manager::RemoteGroup;
use quicraft_transport::chance;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::subscriptions::POLL_TIME;
use super::wire::{Request, Response, Ticket};
use crate::shard::entry::Types;
use crate::shard::limits::TIMEOUT;

/// The number of cancelled queries that the leader is told about without waiting for the next poll.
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
    /// The epoch that the leader has given to the subscription, and the task that polls it.
    polled: Option<(u64, AbortOnDropHandle<()>)>,
    next_number: u64,
    /// Dropping a sender makes its query be repeated.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    released: Vec<u64>,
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
        Some(self.subscription()).filter(|it| it.token == Some(token))
    }

    /// Issues a ticket. Call this before sending the query, which may be woken before it has a
    /// response.
    pub(crate) fn enrol(self: &Arc<Self>) -> Enrolled<'_> {
        let (mut it, (sender, woken)) = (self.subscription(), oneshot::channel());
        let (token, number) = (*it.token.get_or_insert_with(chance::random), it.next_number);
        it.next_number += 1;
        it.waiting.insert(number, sender);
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

    /// Polls the leader until the subscription is lost, or has been unused for a whole poll.
    async fn poll(self: Arc<Self>, group: RemoteGroup<Types>, token: u64, epoch: u64) {
        while let Some(released) = self.current(token).map(|mut it| take(&mut it.released)) {
            let request = Request::Poll {
                token,
                epoch,
                released,
            }
            .encode();
            let response = tokio::select! {
                biased;
                response = group.far().long_poll(request, Instant::now() + POLL_TIME + TIMEOUT) => response,
                () = self.has_many_released.notified() => continue,
            };
            let Some(Response::Woken(woken)) = response.ok().and_then(Response::decode) else {
                sleep(RETRY_PAUSE).await;
                break;
            };
            match self.current(token) {
                Some(mut it) if !woken.is_empty() || !it.waiting.is_empty() => {
                    for number in woken {
                        it.waiting.remove(&number);
                        it.released.push(number);
                    }
                }
                _ => break,
            }
        }
        if let Some(mut it) = self.current(token) {
            *it = Subscription::default();
        }
    }
}

impl Enrolled<'_> {
    /// Waits until the query, which the leader keeps under `epoch`, should be repeated.
    pub(crate) async fn wait(mut self, runtime: &Handle, group: RemoteGroup<Types>, epoch: u64) {
        let token = self.ticket.token;
        if let Some(mut it) = self.subscriber.current(token) {
            let poll = || runtime.spawn(Arc::clone(self.subscriber).poll(group, token, epoch));
            // Another epoch means that the leader has changed, and lacks the earlier queries.
            if it
                .polled
                .get_or_insert_with(|| (epoch, AbortOnDropHandle::new(poll())))
                .0
                != epoch
            {
                *it = Subscription::default();
            }
        }
        drop((&mut self.woken).await);
    }
}

impl Drop for Enrolled<'_> {
    fn drop(&mut self) {
        let Ticket { token, number } = self.ticket;
        if let Some(mut it) = self.subscriber.current(token)
            && it.waiting.remove(&number).is_some()
            && it.polled.is_some()
        {
            it.released.push(number);
            if it.released.len() == RELEASED_MAX {
                self.subscriber.has_many_released.notify_one();
            }
        }
    }
}
