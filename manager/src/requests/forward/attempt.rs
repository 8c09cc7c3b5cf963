//! Waits for one node's response to a batch of requests, for as long as that is worthwhile.
//!
//! If the wait ends without a response, [`Delivery`] says whether a command may have been applied.
//! [`OnNewLeader`] says whether an election ends the wait.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, CatchUnwind, OptionFuture, ready};
use futures_util::{FutureExt as _, TryFutureExt as _};
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::{CallError, NodeId};
use tokio::time::{Instant, sleep, sleep_until};

use super::pending::{Ended, Pending, Proposing, Question, Reply, Replying};
use super::{GroupClient, MemberError, Outcome, method};

/// How long to wait for a former leader to respond to a liveness probe. Three round-trip times are
/// added to this value.
const SIGN_OF_LIFE: Duration = Duration::from_millis(50);

/// The extra time that a former leader gets to report a command's outcome, provided that it is
/// still responsive. The former leader learns the outcome from the new leader's first commit, which
/// has to wait for disk writes.
pub(crate) const LAST_WORD: Duration = Duration::from_secs(1);

/// Where and when a batch was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) node: u64,
    /// The node that was believed to be the leader when `node` was chosen.
    pub(super) leader: Option<u64>,
    /// The value of the queue's `round` counter when the batch was sent.
    pub(super) round: u64,
    pub(super) at: Instant,
    /// Whether `node` has parked the proposal: it is in the leader's log, and only its result is
    /// outstanding. A parked proposal is alone in its batch.
    pub(super) is_parked: bool,
}

/// Requests of one group that are sent together, and that
/// [may share a call](super::pending::Question::may_join).
pub(super) struct Attempt {
    pub(super) sent: Sent,
    pub(super) requests: Vec<Pending>,
    /// For a parked proposal, the future of its result and the future that ends the wait after a
    /// leader change. A parked proposal is not sent again.
    parked: Option<(Proposing, Replaced)>,
}

/// A future that returns the new leader, once the leader has changed and any extra time for the
/// former leader's response has passed.
type Replaced = BoxFuture<'static, u64>;

/// The parked proposals of a batch, and their results.
pub(super) type Parked = Vec<(Pending, Proposing)>;

impl Attempt {
    pub(super) const fn new(sent: Sent, requests: Vec<Pending>) -> Self {
        Self {
            sent,
            requests,
            parked: None,
        }
    }

    /// Creates an attempt for each `parked` proposal. They all share the batch's `replaced` future.
    fn of_parked(sent: Sent, parked: Parked, replaced: Replaced) -> Vec<Self> {
        if parked.is_empty() {
            return Vec::new();
        }
        let replaced = replaced.shared();
        parked
            .into_iter()
            .map(|(request, result)| Self {
                sent: Sent {
                    is_parked: true,
                    ..sent
                },
                requests: vec![request],
                parked: Some((result, replaced.clone().boxed())),
            })
            .collect()
    }

    /// Sends the requests once, and passes all of them to `report` together with their outcomes.
    /// `report` returns the parked proposals, and this method returns a new attempt for each.
    ///
    /// The attempt is abandoned if another node becomes the leader. The old leader may be dead, and
    /// the transport declares the link lost only about a second after the election. If the requests
    /// are safe to send twice, the attempt is abandoned without any further wait.
    pub(super) async fn run(self, mut report: impl FnMut(Ended) -> Parked) -> Vec<Self> {
        let sent = self.sent;
        let requests = self.requests;
        let Some(first) = requests.first() else {
            return Vec::new();
        };
        debug_assert!(
            requests[1..]
                .iter()
                .all(|request| request.question.may_join(&first.question)),
            "the first request does not represent its batch"
        );
        debug_assert_eq!(
            sent.is_parked,
            self.parked.is_some(),
            "a parked proposal must not be sent again"
        );

        let client = first.client.clone();
        let Ok(id) = NodeId::new(sent.node) else {
            let error = MemberError::Unreachable("0 is not a valid node ID".to_owned());
            report(failed(requests, &error));
            return Vec::new();
        };

        let handle = &client.origin.handle;
        let peer = (id != handle.node_id()).then(|| handle.peer(id));
        let flight = Flight::begin(&first.question, peer.as_ref(), sent);
        let latest_deadline = requests
            .iter()
            .map(|request| request.question.deadline)
            .fold(first.question.deadline, Instant::max);

        let (mut reply, mut replaced) = match self.parked {
            Some((result, replaced)) => (catch_panics(|| reply_of_one(result)), replaced),
            None => {
                let awaited_peer = match flight.on_new_leader {
                    OnNewLeader::AwaitLastWord => flight.peer.cloned(),
                    OnNewLeader::KeepWaiting | OnNewLeader::Abandon => None,
                };
                let replaced = client.clone().until_replaced(sent, awaited_peer).boxed();
                let reply = catch_panics(|| client.send(flight.peer, &requests, latest_deadline));
                (reply, replaced)
            }
        };

        // An expired request leaves an empty slot, so that the others still match their outcomes.
        let mut requests: Vec<_> = requests.into_iter().map(Some).collect();
        let result = loop {
            let next_expiry = requests
                .iter()
                .flatten()
                .map(|request| request.question.deadline)
                .filter(|&deadline| !flight.start.call_enforces(deadline, latest_deadline))
                .min();
            // Check `may_cancel` again after the last caller leaves, because a link may have come
            // up and the proposal may have been sent.
            let cancelled = all_closed(&mut requests).map(|()| flight.may_cancel());

            let now = tokio::select! {
                biased;
                true = cancelled, if flight.may_cancel() => break Err(MemberError::late()),
                result = &mut reply => break result.unwrap_or_else(|_| panicked()),
                Some(()) = OptionFuture::from(next_expiry.map(sleep_until)) => Instant::now(),
                new_leader = &mut replaced, if flight.on_new_leader != OnNewLeader::KeepWaiting => {
                    break Err(flight.delivery().abandoned_for(new_leader));
                }
            };

            let expired = requests
                .iter_mut()
                .filter_map(|slot| slot.take_if(|request| request.question.deadline <= now));
            report(failed(expired, &MemberError::late()));
            if requests.iter().all(Option::is_none) {
                return Vec::new();
            }
        };

        let parked = report(ended(requests, result));
        Self::of_parked(sent, parked, replaced)
    }
}

/// The facts that decide when an attempt in flight is given up, and with which error.
struct Flight<'a> {
    /// The node that the requests are for, unless that is this node.
    peer: Option<&'a Peer>,
    is_proposal: bool,
    start: Start,
    on_new_leader: OnNewLeader,
}

impl<'a> Flight<'a> {
    /// Records the facts for a batch whose first request is `question`. This must be called before
    /// the batch is sent.
    fn begin(question: &Question, peer: Option<&'a Peer>, sent: Sent) -> Self {
        let start = if sent.is_parked {
            Start::Parked
        } else if let Some(peer) = peer {
            Start::Call(Link::to(peer))
        } else {
            Start::Local
        };
        Self {
            peer,
            is_proposal: question.method == method::PROPOSE,
            start,
            on_new_leader: OnNewLeader::of(question.method, question.repeatable, peer.is_some()),
        }
    }

    /// Returns whether the requests may have reached their node by now.
    fn delivery(&self) -> Delivery {
        match self.peer {
            Some(peer) => self.start.delivery(&|| Link::to(peer)),
            None => Delivery::Possible,
        }
    }

    /// Returns whether the attempt may end once all of its callers have left. A proposal that was
    /// sent stays in the window, because it still loads the network.
    fn may_cancel(&self) -> bool {
        !self.is_proposal || self.delivery() == Delivery::Unsent
    }
}

/// The way in which an attempt began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    /// The requests were passed to this node.
    Local,
    /// The proposal was already in the leader's log.
    Parked,
    /// The requests were passed to a new call, while the link to the peer had this state.
    Call(Link),
}

impl Start {
    /// Decides whether the requests may have reached their node. `current_link` returns the state
    /// of the link now, and is called only if the result depends on that state.
    fn delivery(self, current_link: &dyn Fn() -> Link) -> Delivery {
        match self {
            // Without any link since the attempt began, the requests cannot have been sent.
            Self::Call(link @ Link::Down { .. }) if current_link() == link => Delivery::Unsent,
            Self::Call(_) | Self::Local | Self::Parked => Delivery::Possible,
        }
    }

    /// Returns whether the call enforces a request's `deadline`, so that the attempt needs no timer
    /// for it. A new call enforces the `latest` deadline of its batch, and knows whether it has
    /// sent anything by then.
    fn call_enforces(self, deadline: Instant, latest: Instant) -> bool {
        matches!(self, Self::Call(_)) && deadline >= latest
    }
}

/// The state of this node's link to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Up,
    /// `links_total` counts the links to the peer that were ever established. It reveals a link
    /// that came up and was lost again between two checks.
    Down {
        links_total: u64,
    },
}

impl Link {
    fn to(peer: &Peer) -> Self {
        if peer.is_linked() {
            return Self::Up;
        }
        let status = peer.status();
        if status.links > 0 {
            return Self::Up;
        }
        Self::Down {
            links_total: status.links_total,
        }
    }
}

/// Whether the requests of an attempt may have reached their node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    /// The requests have not left this node, so they have had no effect.
    Unsent,
    /// The node may have received the requests, so a command may have been applied.
    Possible,
}

impl Delivery {
    /// Returns the error of an attempt that is abandoned because `new_leader` has been elected.
    fn abandoned_for(self, new_leader: u64) -> MemberError {
        let text = format!("no answer before node {new_leader} led");
        match self {
            Self::Unsent => MemberError::Unreachable(text),
            Self::Possible => MemberError::Unknown(text),
        }
    }
}

/// The reaction of an attempt when another node becomes the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnNewLeader {
    /// The attempt continues to wait for the node that it was sent to.
    KeepWaiting,
    /// The attempt ends immediately, because its requests are safe to send twice.
    Abandon,
    /// The former leader first gets [some time](LAST_WORD) to report the outcome.
    AwaitLastWord,
}

impl OnNewLeader {
    /// Returns the reaction for requests with this `method`. `is_remote` is whether they are for
    /// another node.
    const fn of(method: u16, is_repeatable: bool, is_remote: bool) -> Self {
        if !matches!(method, method::PROPOSE | method::READ_POINT | method::QUERY) {
            // Any other request may itself change the leader.
            Self::KeepWaiting
        } else if is_repeatable {
            Self::Abandon
        } else if is_remote {
            Self::AwaitLastWord
        } else {
            // The local Raft responds anyway as soon as it learns of a new leader.
            Self::KeepWaiting
        }
    }
}

/// Pairs the remaining `requests` of a batch with their outcomes.
fn ended(requests: Vec<Option<Pending>>, result: Reply) -> Ended {
    match result {
        Ok(outcomes) => {
            debug_assert_eq!(
                outcomes.len(),
                requests.len(),
                "each request needs one outcome"
            );
            let mut ended = Vec::with_capacity(outcomes.len());
            for (slot, outcome) in requests.into_iter().zip(outcomes) {
                if let Some(request) = slot {
                    ended.push((request, outcome));
                }
            }
            ended
        }
        Err(error) => failed(requests.into_iter().flatten(), &error),
    }
}

/// Pairs each of the `requests` with `error`.
fn failed(requests: impl IntoIterator<Item = Pending>, error: &MemberError) -> Ended {
    requests
        .into_iter()
        .map(|request| (request, Outcome::Ready(Err(error.clone()))))
        .collect()
}

/// Returns the reply to a batch that has only the proposal with this `result`.
fn reply_of_one(result: Proposing) -> Replying {
    result
        .map_ok(|response| vec![Outcome::Ready(Ok(response))])
        .boxed()
}

/// Calls `send`, and catches a panic in it or in its future. The application's code must not
/// end the task that sends the requests of all groups.
fn catch_panics(send: impl FnOnce() -> Replying) -> CatchUnwind<AssertUnwindSafe<Replying>> {
    let reply = catch_unwind(AssertUnwindSafe(send)).unwrap_or_else(|_| ready(panicked()).boxed());
    AssertUnwindSafe(reply).catch_unwind()
}

fn panicked() -> Reply {
    Err(MemberError::Unanswerable("it panicked".to_owned()))
}

/// Completes once the callers of all `requests` have stopped waiting.
fn all_closed(requests: &mut [Option<Pending>]) -> impl Future<Output = ()> {
    poll_fn(move |context| {
        for request in requests.iter_mut().flatten() {
            if request.caller.poll_closed(context).is_pending() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    })
}

impl GroupClient {
    /// Waits until the leader is a node other than the one to which a batch was `sent`, and returns that
    /// node. If the response of a `peer` is still needed, that peer first gets some time to send it.
    async fn until_replaced(self, sent: Sent, peer: Option<Peer>) -> u64 {
        let mut leader = sent.leader;
        let new_leader = loop {
            self.guide.until_leader_changes(leader).await;
            leader = self.guide.leader();
            if let Some(node) = leader
                && node != sent.node
            {
                break node;
            }
        };

        if let Some(peer) = peer {
            Box::pin(self.wait_for_last_word(&peer)).await;
        }
        new_leader
    }

    /// Waits so that a former leader has time to respond to a pending request. The wait is short,
    /// unless `peer` responds to a liveness probe or is otherwise known to be alive.
    async fn wait_for_last_word(&self, peer: &Peer) {
        let until = Instant::now() + SIGN_OF_LIFE + 3 * peer.rtt().unwrap_or_default();
        // Every version responds to this request or refuses it immediately.
        let probe = Request::new(self.origin.id, method::PROGRESS, Bytes::new());
        let probed = peer.call(CallLane::Call, probe, until).await;
        if matches!(probed, Ok(_) | Err(CallError::Refused { .. })) {
            sleep_until(until + LAST_WORD).await;
            return;
        }

        sleep_until(until).await;
        // A busy node may be alive and still miss the probe's short deadline.
        while self.guide.is_alive(peer.id().get()) && Instant::now() < until + LAST_WORD {
            sleep(SIGN_OF_LIFE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOWN: Link = Link::Down { links_total: 3 };

    #[test]
    fn request_is_unsent_only_if_there_has_been_no_link_since_the_call_began() {
        let lost_again = Link::Down { links_total: 4 };
        for (at_start, now, expected) in [
            (DOWN, DOWN, Delivery::Unsent),
            (DOWN, Link::Up, Delivery::Possible),
            (DOWN, lost_again, Delivery::Possible),
            (Link::Up, Link::Up, Delivery::Possible),
            (Link::Up, DOWN, Delivery::Possible),
        ] {
            let delivery = Start::Call(at_start).delivery(&|| now);
            assert_eq!(delivery, expected, "{at_start:?}, then {now:?}");
        }
    }

    #[test]
    fn local_or_parked_command_may_have_been_applied_even_without_a_link() {
        for start in [Start::Local, Start::Parked] {
            assert_eq!(start.delivery(&|| DOWN), Delivery::Possible, "{start:?}");
        }
    }

    #[test]
    fn abandoned_attempt_is_safe_to_retry_only_if_it_was_unsent() {
        assert!(Delivery::Unsent.abandoned_for(2).is_temporary());
        let error = Delivery::Possible.abandoned_for(2);
        assert!(matches!(error, MemberError::Unknown(_)), "{error:?}");
    }

    #[test]
    fn only_the_latest_deadline_of_a_new_call_is_left_to_that_call() {
        let earlier = Instant::now();
        let latest = earlier + Duration::from_secs(1);
        assert!(Start::Call(DOWN).call_enforces(latest, latest));
        assert!(!Start::Call(DOWN).call_enforces(earlier, latest));
        assert!(!Start::Local.call_enforces(latest, latest));
        assert!(!Start::Parked.call_enforces(latest, latest));
    }

    #[test]
    fn reaction_to_a_new_leader_depends_on_the_request_and_its_destination() {
        use OnNewLeader::{Abandon, AwaitLastWord, KeepWaiting};

        for (method, is_repeatable, on_this_node, on_a_peer) in [
            (method::PROPOSE, false, KeepWaiting, AwaitLastWord),
            (method::PROPOSE, true, Abandon, Abandon),
            (method::READ_POINT, true, Abandon, Abandon),
            (method::QUERY, true, Abandon, Abandon),
            (method::CHANGE, true, KeepWaiting, KeepWaiting),
            (method::TRANSFER, true, KeepWaiting, KeepWaiting),
        ] {
            assert_eq!(OnNewLeader::of(method, is_repeatable, false), on_this_node);
            assert_eq!(OnNewLeader::of(method, is_repeatable, true), on_a_peer);
        }
    }
}
