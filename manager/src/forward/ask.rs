//! The shell around a route: asks this node or another one, waits, and gives up at the deadline.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::openraft_010::ValueForm;
use quicraft_transport::{CallError, NodeId, RefusalCode, chance};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::route::{Route, Step};
use super::{Answer, GroupClient, MemberError, method};
use crate::RequestError;

/// Asks the Raft of this node without a detour by way of bytes.
pub(crate) trait AskHere<T>: Sync {
    fn ask(&self) -> impl Future<Output = Result<T, MemberError>> + Send;
}

impl<T, H, A> AskHere<T> for H
where
    H: Fn() -> A + Sync,
    A: Future<Output = Result<T, MemberError>> + Send,
{
    fn ask(&self) -> impl Future<Output = Result<T, MemberError>> + Send {
        self()
    }
}

/// The type of [`Question::here`] where there is none.
pub(super) enum Nowhere {}

impl<T> AskHere<T> for Nowhere {
    async fn ask(&self) -> Result<T, MemberError> {
        match *self {}
    }
}

/// What is asked of a leader.
pub(super) struct Question<'b, H> {
    pub(super) method: u16,
    /// Whether asking twice does no harm.
    pub(super) repeatable: bool,
    pub(super) deadline: Instant,
    pub(super) here: Option<H>,
    /// In the form in which the asked node reads the host's types.
    pub(super) body: &'b (dyn Fn(ValueForm) -> Result<Bytes, MemberError> + Send + Sync),
}

/// How long a leader that was replaced may take to show that it is there, beside three round trips.
const SIGN_OF_LIFE: Duration = Duration::from_millis(50);

/// How much longer one that is there may take to say what has become of a command. It learns that from the first
/// commit of its successor, which waits for disks.
const LAST_WORD: Duration = Duration::from_secs(1);

impl GroupClient {
    /// The node that answered, and its answer.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        question: &Question<'_, impl AskHere<T>>,
    ) -> Result<(u64, T), RequestError> {
        let measure = self.origin.meter.begin(question.method);
        let answered = match self.origin.admit() {
            Ok(_place) => self.answered(question).await,
            Err(error) => Err(error),
        };
        measure.end(answered.as_ref().err());
        answered
    }

    /// The same for a request that is admitted and measured.
    pub(super) async fn answered<T: DeserializeOwned>(
        &self,
        question: &Question<'_, impl AskHere<T>>,
    ) -> Result<(u64, T), RequestError> {
        let (origin, guide) = (&*self.origin, &*self.guide);
        let started = Instant::now();
        let mut route = Route::new(origin.backoff());
        let (mut last, mut lost) = (None, None);
        // A removed node still drives the rest of its own removal, so only proposals end for that.
        let is_stopped =
            || origin.is_closed() || question.method == method::PROPOSE && guide.is_removed();
        while Instant::now() < question.deadline && !is_stopped() {
            let leader = guide.leader();
            let node = match route.next(leader, || guide.others(), chance::random()) {
                Step::Ask(node) => node,
                Step::Wait(pause) => {
                    let until = question.deadline.min(Instant::now() + pause);
                    drop(timeout_at(until, guide.another_than(leader)).await);
                    continue;
                }
            };
            let answer = self.attempt(question, node, leader).await;
            guide.note(node, answer.is_ok());
            let error = match answer {
                Ok(result) => return Ok((node, result)),
                Err(error) => error,
            };
            route.missed(node, &error);
            last = Some(format!("{}: {error}", origin.node_at(node)));
            match error {
                MemberError::NotLeader(_)
                | MemberError::NotHosted(_)
                | MemberError::NotNow(_)
                | MemberError::Unreachable(_) => {}
                MemberError::Unknown(_) if question.repeatable => {
                    lost = Some(origin.error(node, error));
                }
                _ => return Err(origin.error(node, error)),
            }
        }
        match lost {
            // An attempt may have done it, although no later one was answered.
            Some(unknown) if question.method == method::PROPOSE => Err(unknown),
            _ if is_stopped() => Err(origin.stopped()),
            _ => {
                let last = last.unwrap_or_else(|| "no leader is known".to_owned());
                Err(origin.no_leader(guide.leader(), started.elapsed(), last))
            }
        }
    }

    /// One attempt at `node`, made while this node took `leader` for the leader.
    ///
    /// A request is not left with a leader that was replaced: it may be gone, and its link is taken for lost only
    /// a second after another was elected. What may be asked twice goes on at once.
    async fn attempt<T: DeserializeOwned>(
        &self,
        question: &Question<'_, impl AskHere<T>>,
        node: u64,
        leader: Option<u64>,
    ) -> Result<T, MemberError> {
        let handle = &self.origin.handle;
        let id = NodeId::new(node);
        let id = id.map_err(|_| MemberError::Unreachable("0 is no node".to_owned()))?;
        let peer = (id != handle.node_id()).then(|| handle.peer(id));
        let peer = peer.as_ref();
        // A question that may itself change the leader waits for the answer of the one that it asked. And the Raft
        // of this node answers as soon as it hears of another leader.
        let may_leave = matches!(question.method, method::PROPOSE | method::READ_POINT)
            && (peer.is_some() || question.repeatable);
        let before = peer.and_then(links_without_one);
        // Pinned here, or `select!` would copy it twice.
        let answered = pin!(async {
            match (&question.here, peer) {
                (Some(here), None) => here.ask().await,
                // Boxed, because every proposal would have its size.
                _ => Box::pin(self.ask_in_bytes(question, peer)).await,
            }
        });
        let replaced = async {
            let now = self.another_leads(node, leader).await;
            if let Some(peer) = peer.filter(|_| !question.repeatable) {
                Box::pin(self.last_word(peer)).await;
            }
            now
        };
        tokio::select! {
            biased;
            answer = answered => answer,
            // A call to a peer ends then by itself.
            () = sleep_until(question.deadline), if peer.is_none() => {
                Err(MemberError::late())
            }
            now = replaced, if may_leave => {
                let text = format!("no answer before node {now} led");
                // As long as there was no link, it was not sent, and may go to another node.
                if before.is_some() && before == peer.and_then(links_without_one) {
                    Err(MemberError::Unreachable(text))
                } else {
                    Err(MemberError::Unknown(text))
                }
            }
        }
    }

    /// Leaves a leader that was replaced the time to answer: a moment, and more if it is still there.
    async fn last_word(&self, peer: &Peer) {
        let until = Instant::now() + SIGN_OF_LIFE + 3 * peer.rtt().unwrap_or_default();
        // Every release answers this at once, or refuses it.
        let probe = Request::new(self.origin.id, method::PROGRESS, Bytes::new());
        match peer.call(CallLane::Call, probe, until).await {
            Ok(_) | Err(CallError::Refused { .. }) => sleep_until(until + LAST_WORD).await,
            Err(_) => sleep_until(until).await,
        }
    }

    /// Asks a peer, or this node as one.
    async fn ask_in_bytes<T: DeserializeOwned>(
        &self,
        question: &Question<'_, impl AskHere<T>>,
        peer: Option<&Peer>,
    ) -> Result<T, MemberError> {
        let form = peer.map_or(ValueForm::Named, ValueForm::of);
        let body = (question.body)(form)?;
        let method = method::in_form(question.method, form);
        let reply = if let Some(peer) = peer {
            let request = Request::new(self.origin.id, method, body);
            let reply = peer.call(CallLane::Call, request, question.deadline);
            reply.await.map_err(not_answered)?
        } else {
            let reply = Arc::clone(&self.guide).answer(method, body, question.deadline);
            reply
                .await
                .map_err(|refusal| refused(refusal.code, refusal.text))?
        };
        let answer = Answer::decode(&reply, method::form(method));
        match answer.map_err(|error| MemberError::Unknown(error.in_full()))? {
            // The group goes on without a member that has failed.
            Answer::Failed(why) if question.repeatable && !(peer.is_none() && self.is_hosted) => {
                Err(MemberError::Unknown(why))
            }
            answer => answer.into(),
        }
    }

    /// Waits until this node takes another one than `asked` for the leader, whom it takes for it now
    /// aside, and returns who that is.
    async fn another_leads(&self, asked: u64, mut leader: Option<u64>) -> u64 {
        loop {
            self.guide.another_than(leader).await;
            leader = self.guide.leader();
            if let Some(now) = leader.filter(|&now| now != asked) {
                return now;
            }
        }
    }
}

/// How many links there ever were to a peer, if there is none now.
fn links_without_one(peer: &Peer) -> Option<u64> {
    let status = (!peer.is_linked()).then(|| peer.status())?;
    (status.links == 0).then_some(status.links_total)
}

/// What the transport's errors mean for a request that may be run only once.
fn not_answered(error: CallError) -> MemberError {
    let text = error.to_string();
    match error {
        CallError::Unreachable { .. } => MemberError::Unreachable(text),
        CallError::TooLarge { size, limit, .. } => MemberError::TooLarge { size, limit },
        CallError::Refused { refusal, .. } => refused(refusal.code, text),
        // It was sent; and a later kind of error says nothing about what was done.
        _ => MemberError::Unknown(text),
    }
}

/// The same for a refusal.
const fn refused(code: RefusalCode, text: String) -> MemberError {
    match code {
        RefusalCode::UnknownGroup => MemberError::NotHosted(text),
        // Refused before the group saw it.
        RefusalCode::Busy
        | RefusalCode::UnknownMethod
        | RefusalCode::Undecodable
        | RefusalCode::ShuttingDown
        | RefusalCode::Corrupt
        | RefusalCode::OriginMismatch
        | RefusalCode::NotResumable
        | RefusalCode::OtherOpenraft => MemberError::NotNow(text),
        // A request over the limits of this node is not sent, so this is about the answer, or the
        // peer has smaller limits. Both would be so again: also what may be repeated ends here.
        RefusalCode::TooLarge => MemberError::Unanswerable(text),
        // The group may have seen it; and a code of a later version says nothing about what was done.
        _ => MemberError::Unknown(text),
    }
}
