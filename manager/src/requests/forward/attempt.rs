//! Waits for one node's response to a batch of requests, for as long as that is worthwhile.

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

use super::pending::{Ended, Pending, Proposing, Reply, Replying};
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
    /// The queue's round of retries.
    pub(super) round: u64,
    pub(super) at: Instant,
    /// Whether `node` has parked the proposal, which is then alone in its batch.
    pub(super) is_parked: bool,
}

/// Requests of one group that are sent together, and that
/// [may share a call](super::pending::Question::may_join).
pub(super) struct Attempt {
    pub(super) sent: Sent,
    pub(super) requests: Vec<Pending>,
    /// The result of a parked proposal, which is not sent again, and the end of the wait for it.
    parked: Option<(Proposing, Replaced)>,
}

/// Returns the node that has replaced the leader, once the response of that leader is no longer awaited.
type Replaced = BoxFuture<'static, u64>;

/// The parked proposals of a batch, and their results.
pub(super) type Parked = Vec<(Pending, Proposing)>;

impl Attempt {
    pub(super) const fn new(sent: Sent, requests: Vec<Pending>) -> Self {
        let parked = None;
        Self {
            sent,
            requests,
            parked,
        }
    }

    /// Creates an attempt for each `parked` proposal. They continue their batch's wait for `replaced`.
    fn of_parked(sent: Sent, parked: Parked, replaced: Replaced) -> Vec<Self> {
        if parked.is_empty() {
            return Vec::new();
        }
        let (is_parked, replaced) = (true, replaced.shared());
        let attempt = |(request, result)| Self {
            sent: Sent { is_parked, ..sent },
            requests: vec![request],
            parked: Some((result, replaced.clone().boxed())),
        };
        parked.into_iter().map(attempt).collect()
    }

    /// Sends the requests once, and passes all of them to `report` together with their outcomes. `report`
    /// returns the parked ones, and this method returns the attempts that wait for those.
    ///
    /// The attempt is abandoned if another node becomes the leader. The old leader may be dead, and
    /// the transport declares the link lost only about a second after the election. If the requests
    /// are safe to send twice, the attempt is abandoned without any further wait.
    pub(super) async fn run(self, mut report: impl FnMut(Ended) -> Parked) -> Vec<Self> {
        let (sent, requests) = (self.sent, self.requests);
        let Some(first) = requests.first() else {
            return Vec::new();
        };
        let (client, method) = (first.client.clone(), first.question.method);
        let (handle, repeatable) = (&client.origin.handle, first.question.repeatable);
        let Ok(id) = NodeId::new(sent.node) else {
            let error = MemberError::Unreachable("0 is not a valid node ID".to_owned());
            report(failed(requests, &error));
            return Vec::new();
        };
        let peer = (id != handle.node_id()).then(|| handle.peer(id));
        let peer = peer.as_ref();
        // A request that may itself change the leader keeps waiting for the node that it was sent
        // to. The local Raft responds anyway as soon as it learns of a new leader.
        let may_leave = matches!(method, method::PROPOSE | method::READ_POINT | method::QUERY)
            && (peer.is_some() || repeatable);
        let called = peer.filter(|_| !sent.is_parked);
        let before = called.and_then(links_without_one);
        // If there has been no link since the attempt began, the request cannot have been sent.
        let is_unsent = || before.is_some() && before == peer.and_then(links_without_one);
        // A proposal that was sent stays in the window, because it still loads the network.
        let may_cancel = || method != method::PROPOSE || is_unsent();
        let deadlines = requests.iter().map(|it| it.question.deadline);
        let latest = deadlines.fold(first.question.deadline, Instant::max);
        let (mut reply, mut replaced) = match self.parked {
            Some((result, replaced)) => (shielded(|| alone(result)), replaced),
            None => {
                let awaited = peer.filter(|_| !repeatable).cloned();
                let replaced = client.clone().replaced(sent, awaited).boxed();
                (shielded(|| client.send(peer, &requests, latest)), replaced)
            }
        };
        let mut requests = Vec::from_iter(requests.into_iter().map(Some));
        let result = loop {
            // A new call enforces the latest deadline, and knows whether it has sent anything by then.
            let deadlines = requests.iter().flatten().map(|it| it.question.deadline);
            let due = deadlines
                .filter(|&it| called.is_none() || it < latest)
                .min();
            let cancelled = all_closed(&mut requests).map(|()| may_cancel());
            let now = tokio::select! {
                biased;
                true = cancelled, if may_cancel() => break Err(MemberError::late()),
                result = &mut reply => break result.unwrap_or_else(|_| panicked()),
                Some(()) = OptionFuture::from(due.map(sleep_until)) => Instant::now(),
                now = &mut replaced, if may_leave => {
                    let text = format!("no answer before node {now} led");
                    break match is_unsent() {
                        true => Err(MemberError::Unreachable(text)),
                        false => Err(MemberError::Unknown(text)),
                    };
                }
            };
            let is_late = |it: &mut Pending| it.question.deadline <= now;
            let late = requests.iter_mut().filter_map(|it| it.take_if(is_late));
            report(failed(late, &MemberError::late()));
            if requests.iter().all(Option::is_none) {
                return Vec::new();
            }
        };
        Self::of_parked(sent, report(ended(requests, result)), replaced)
    }
}

/// Pairs the remaining `requests` of a batch with their outcomes.
fn ended(requests: Vec<Option<Pending>>, result: Reply) -> Ended {
    match result {
        Ok(outcomes) => {
            let mut ended = Vec::with_capacity(outcomes.len());
            let pairs = requests.into_iter().zip(outcomes);
            ended.extend(pairs.filter_map(|(request, outcome)| Some((request?, outcome))));
            ended
        }
        Err(error) => failed(requests.into_iter().flatten(), &error),
    }
}

fn failed(requests: impl IntoIterator<Item = Pending>, error: &MemberError) -> Ended {
    let fail = |request| (request, Outcome::Ready(Err(error.clone())));
    requests.into_iter().map(fail).collect()
}

/// Returns the reply to a batch that has only the proposal with this `result`.
fn alone(result: Proposing) -> Replying {
    result.map_ok(|it| vec![Outcome::Ready(Ok(it))]).boxed()
}

/// Calls `send`, and catches a panic in it or in its future. The application's code must not
/// end the task that sends the requests of all groups.
fn shielded(send: impl FnOnce() -> Replying) -> CatchUnwind<AssertUnwindSafe<Replying>> {
    let reply = catch_unwind(AssertUnwindSafe(send));
    AssertUnwindSafe(reply.unwrap_or_else(|_| ready(panicked()).boxed())).catch_unwind()
}

fn panicked() -> Reply {
    Err(MemberError::Unanswerable("it panicked".to_owned()))
}

/// Waits until no caller waits for any of the `requests`.
fn all_closed(requests: &mut [Option<Pending>]) -> impl Future<Output = ()> {
    poll_fn(move |context| {
        let mut callers = requests.iter_mut().flatten().map(|it| &mut it.caller);
        match callers.all(|it| it.poll_closed(context).is_ready()) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
}

impl GroupClient {
    /// Waits until the leader is a node other than the one to which a batch was `sent`, and returns that
    /// node. If the response of a `peer` is still needed, that peer first gets some time to send it.
    async fn replaced(self, sent: Sent, peer: Option<Peer>) -> u64 {
        let mut leader = sent.leader;
        let now = loop {
            self.guide.another_than(leader).await;
            leader = self.guide.leader();
            if let Some(now) = leader.filter(|&now| now != sent.node) {
                break now;
            }
        };
        if let Some(peer) = peer {
            Box::pin(self.last_word(&peer)).await;
        }
        now
    }

    /// Waits so that a former leader has time to respond to a pending request. The wait is short,
    /// unless `peer` responds to a liveness probe or is otherwise known to be alive.
    async fn last_word(&self, peer: &Peer) {
        let until = Instant::now() + SIGN_OF_LIFE + 3 * peer.rtt().unwrap_or_default();
        // Every version responds to this request or refuses it immediately.
        let probe = Request::new(self.origin.id, method::PROGRESS, Bytes::new());
        let probed = peer.call(CallLane::Call, probe, until).await;
        if matches!(probed, Ok(_) | Err(CallError::Refused { .. })) {
            return sleep_until(until + LAST_WORD).await;
        }
        sleep_until(until).await;
        // A busy node may be alive and still miss the probe's short deadline.
        while self.guide.is_alive(peer.id().get()) && Instant::now() < until + LAST_WORD {
            sleep(SIGN_OF_LIFE).await;
        }
    }
}

/// Returns `None` if this node has a link to `peer` now. Otherwise returns the number of links to
/// `peer` that were ever established.
fn links_without_one(peer: &Peer) -> Option<u64> {
    let status = (!peer.is_linked()).then(|| peer.status())?;
    (status.links == 0).then_some(status.links_total)
}
