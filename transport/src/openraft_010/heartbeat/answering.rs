//! Receives frames of batched heartbeats and sends the responses back in batches.
//!
//! All heartbeats in a frame are passed to the services of their groups concurrently, so a slow or
//! stuck group does not delay the others. Responses that are ready within the batching window are
//! returned in the reply to the frame. Later responses are sent in separate calls.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::{timeout, timeout_at};

use super::{HEARTBEATS, Heartbeats};
use crate::event::Event;
use crate::limits::CONTROL_BODY_BYTES_MAX;
use crate::link::{CallLane, LocalNode, Request, unknown_group};
use crate::openraft_010::wire::beats::{self, AnswerFrame, BeatAnswer};
use crate::openraft_010::wire::method;
use crate::raft_common::dispatcher::undecodable;
use crate::raft_limits::HEARTBEATS_ANSWERED_MAX;
use crate::service::{CallContext, Service};
use crate::{Refusal, RefusalCode};

/// The node-level service that receives heartbeats for all groups.
struct HeartbeatService {
    heartbeats: Arc<Heartbeats>,
    /// The local node. The reference is weak because the node owns this service.
    local: Weak<LocalNode>,
}

/// Creates the service that receives heartbeats for all groups on this node. The service holds a
/// strong reference to `heartbeats` and only a weak reference to the node.
pub(super) fn service(heartbeats: Arc<Heartbeats>, local: &Arc<LocalNode>) -> Arc<dyn Service> {
    Arc::new(HeartbeatService {
        heartbeats,
        local: Arc::downgrade(local),
    })
}

impl Service for HeartbeatService {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let heartbeats = Arc::clone(&self.heartbeats);
        let local = self.local.upgrade();
        Box::pin(async move {
            let Some(local) = local else {
                let text = "this node is shutting down";
                return Err(Refusal::new(RefusalCode::ShuttingDown, text));
            };
            match context.method {
                method::BEATS => handle_frame(&local, &heartbeats, context, body).await,
                method::LATE_ANSWERS => handle_late_responses(&heartbeats, &context, &body),
                unknown => {
                    let text = format!("method {unknown} is not a heartbeat method");
                    Err(Refusal::new(RefusalCode::UnknownMethod, text))
                }
            }
        })
    }
}

/// Handles a frame of delayed heartbeat responses. The peer sends such a frame for responses that
/// were not ready when it replied to the heartbeat frame.
fn handle_late_responses(
    heartbeats: &Heartbeats,
    context: &CallContext,
    body: &Bytes,
) -> Result<Bytes, Refusal> {
    let (number, rest) = beats::number(body).map_err(undecodable)?;
    let sent = heartbeats.with_peer(context.from.node(), |peer| peer.sent.upgrade());
    // If no sending task exists, no heartbeat is waiting for these responses.
    if let Some(sent) = sent {
        sent.settle(number, body, rest).map_err(undecodable)?;
    }
    Ok(Bytes::new())
}

/// Passes each heartbeat in a frame to its group. Returns a frame with the responses that are ready
/// within the batching window, and sends the other responses later from a background task.
async fn handle_frame(
    local: &Arc<LocalNode>,
    heartbeats: &Heartbeats,
    context: CallContext,
    body: Bytes,
) -> Result<Bytes, Refusal> {
    let window = heartbeats.window;
    let peer_id = context.from.node();
    let unanswered = heartbeats.with_peer(peer_id, |peer| Arc::clone(&peer.unanswered));
    let (number, rest) = beats::number(&body).map_err(undecodable)?;
    let received = beats::heartbeats(rest).map_err(undecodable)?;

    let running = FuturesUnordered::new();
    for (index, (group, bytes)) in (0..).zip(received) {
        let context = CallContext {
            group,
            method: method::HEARTBEAT,
            ..context.clone()
        };
        let handling = handle_heartbeat(
            Arc::clone(local),
            Arc::clone(&unanswered),
            context,
            body.slice_ref(bytes),
        );
        running.push(handling.map(move |response| (index, response)));
    }

    let mut responses = Responses {
        ready: Vec::new(),
        running,
    };
    responses.gather(window).await;
    let reply = responses.take_frame(None);
    if responses.is_empty() {
        return Ok(reply);
    }

    let peer = local.peer(peer_id);
    let deadline = context.deadline;
    let send_late_responses = async move {
        while !responses.is_empty() {
            responses.gather(window).await;
            let frame = responses.take_frame(Some(number));
            let request = Request::new(HEARTBEATS, method::LATE_ANSWERS, frame);
            let leader = peer.clone();
            peer.local.spawn_isolated(Box::pin(async move {
                // The sender times out at the same deadline, so a failure can be ignored.
                drop(leader.call(CallLane::Control, request, deadline).await);
            }));
        }
    };
    // Protocol rule L12: an unanswered heartbeat is dropped at its deadline.
    let task = timeout_at(deadline, send_late_responses).map(drop);
    local.spawn_isolated(Box::pin(task));
    Ok(reply)
}

/// Passes a heartbeat to its group's service and returns the response.
async fn handle_heartbeat(
    local: Arc<LocalNode>,
    unanswered: Arc<Semaphore>,
    context: CallContext,
    body: Bytes,
) -> BeatAnswer {
    let peer = context.from.node();
    let group = context.group;
    let handling = async {
        let service = local.service(group).ok_or_else(|| unknown_group(group))?;
        let _permit = unanswered.try_acquire().map_err(|_| {
            let text = format!("{HEARTBEATS_ANSWERED_MAX} heartbeats from this peer are pending");
            Refusal::new(RefusalCode::Busy, text)
        })?;
        service.call(context, body).await
    };

    match AssertUnwindSafe(handling).catch_unwind().await {
        Ok(response) => response,
        Err(_) => {
            local.events.raise(Event::HandlerPanicked { peer, group });
            // Protocol rule R3: the heartbeat may have taken effect.
            let text = "the heartbeat handler panicked";
            Err(Refusal::new(RefusalCode::HandlerPanicked, text))
        }
    }
}

/// The finished and pending responses to the heartbeats in one frame. Each response is paired with
/// the index of its heartbeat in the frame.
struct Responses<F> {
    ready: Vec<(u32, BeatAnswer)>,
    running: FuturesUnordered<F>,
}

impl<F: Future<Output = (u32, BeatAnswer)>> Responses<F> {
    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.running.is_empty()
    }

    /// Waits for one response, then collects further responses for up to `window`.
    async fn gather(&mut self, window: Duration) {
        let Self { ready, running } = self;
        if ready.is_empty()
            && let Some(first) = running.next().await
        {
            ready.push(first);
        }

        let others = async {
            while let Some(response) = running.next().await {
                ready.push(response);
            }
        };
        drop(timeout(window, others).await);
    }

    /// Removes as many finished responses as fit in one frame, and returns that frame.
    ///
    /// Pass `None` as `number` for the direct reply to a heartbeat frame. For responses that are
    /// sent later, pass the number of the heartbeat frame that they belong to.
    fn take_frame(&mut self, number: Option<u64>) -> Bytes {
        let mut frame = AnswerFrame::new(number, CONTROL_BODY_BYTES_MAX);
        self.ready.sort_unstable_by_key(|(index, _)| *index);

        let mut taken = 0;
        for (index, response) in &self.ready {
            let was_added = frame.put(*index, response);
            if was_added {
                taken += 1;
            } else if frame.is_empty() {
                // The response does not even fit in an empty frame, so a refusal replaces it.
                let text = format!("the response exceeds {CONTROL_BODY_BYTES_MAX} bytes");
                frame.put(*index, &Err(Refusal::new(RefusalCode::TooLarge, text)));
                taken += 1;
            } else {
                break;
            }
        }
        self.ready.drain(..taken);
        frame.finish()
    }
}
