//! Answers what peers ask of a group: Raft's own messages go to the transport's Raft service, the
//! rest is answered here. It never forwards again, so no request can go in a circle of nodes.
//!
//! Both are one service, told apart by the method, so a group that is not here refuses both with the same code, and
//! removing it is one step.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftTypeConfig, ReadPolicy};
use quicraft_transport::link::SnapshotStreamBody;
use quicraft_transport::openraft_010::{
    Codec as _, CodecError, RaftCodec, RaftService, SnapshotIo, decode_value,
};
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use quicraft_transport::{Refusal, RefusalCode};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::LocalRaft;
use super::goal::GroupRefusal;
use crate::ClusterNode;
use crate::forward::{Answer, MemberError, answer_bytes_max, fits_log, method};

/// One group of this node as its peers see it.
pub(super) struct GroupService<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    protocol: Box<dyn Service>,
    /// The places for requests of peers, which have their own: those of this node's host cannot lock them out, nor
    /// they the host's.
    requests: Arc<Semaphore>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> GroupService<C, SM> {
    pub(super) fn new<S>(raft: Arc<LocalRaft<C, SM>>, snapshots: S) -> Self
    where
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo,
    {
        let (origin, ids) = (&raft.origin, raft.ids.clone());
        let openraft = Raft::clone(&raft);
        let mut protocol =
            RaftService::with_ids(&origin.handle, origin.id, openraft, snapshots, ids);
        if let Some(returned) = &raft.returned {
            protocol = protocol.guarded(Arc::clone(returned) as _);
        }
        Self {
            protocol: Box::new(protocol),
            requests: Arc::new(Semaphore::new(origin.config.requests_max)),
            raft,
        }
    }
}

impl<C, SM> LocalRaft<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    /// Answers what is asked of the leader of the group, in the bytes in which it travels. What is asked seldom is
    /// boxed, so that each proposal need not have room for it.
    pub(super) async fn serve(
        self: Arc<Self>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        let answer = match method {
            method::PROPOSE | method::PROPOSE_NAMED => {
                let (form, config) = (method::form(method), self.origin.handle.config());
                // Who sent the command has looked at its size too, but by the settings of its own node.
                fits_log(config, form, &body)
                    .map_err(|error| Refusal::new(RefusalCode::TooLarge, error.to_string()))?;
                let command = decode_value(form, &body).map_err(undecodable)?;
                let size = body.len();
                drop(body);
                let _unanswered = self.forwarded.token();
                let written = self.propose(command, size, deadline).await;
                Answer::from(written).encode_in(form, answer_bytes_max(config))
            }
            method::READ_POINT => Answer::from(self.read_point(policy_of(&body)?).await).encode(),
            method::CHANGE => {
                or_refusal(self.change(decoded(&body)?, deadline).boxed().await).encode()
            }
            method::PROGRESS => {
                let () = decoded(&body)?;
                let progress = self.leading().map(|metrics| self.seen(&metrics));
                Answer::from(progress).encode()
            }
            method::TRANSFER => {
                or_refusal(self.transfer(decoded(&body)?, deadline).boxed().await).encode()
            }
            other => {
                let text = format!("method {other} is not served here");
                return Err(Refusal::new(RefusalCode::UnknownMethod, text));
            }
        };
        answer.map_err(|error| Refusal::new(RefusalCode::Internal, error.in_full()))
    }
}

/// That a leader refuses is an answer, and ends the request.
fn or_refusal<T>(result: Result<T, MemberError>) -> Answer<Result<T, GroupRefusal>> {
    match result {
        Err(MemberError::Refused(refusal)) => Answer::Done(Err(refusal)),
        other => other.map(Ok).into(),
    }
}

/// The body of a question for a read point.
pub(crate) const fn policy_byte(policy: &ReadPolicy) -> u8 {
    match policy {
        ReadPolicy::ReadIndex => 0,
        ReadPolicy::LeaseRead => 1,
    }
}

fn policy_of(body: &[u8]) -> Result<ReadPolicy, Refusal> {
    match body {
        [0] => Ok(ReadPolicy::ReadIndex),
        [1] => Ok(ReadPolicy::LeaseRead),
        other => {
            let text = format!(
                "a read policy of {} bytes, or of another number",
                other.len()
            );
            Err(Refusal::new(RefusalCode::Undecodable, text))
        }
    }
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    RaftCodec::decode(body).map_err(undecodable)
}

fn undecodable(error: CodecError) -> Refusal {
    Refusal::new(RefusalCode::Undecodable, error.in_full())
}

impl<C, SM> Service for GroupService<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        if context.method < method::PROPOSE {
            return self.protocol.call(context, body);
        }
        let admitted = Arc::clone(&self.requests).try_acquire_owned();
        let raft = Arc::clone(&self.raft);
        async move {
            let text = "too many forwarded requests of the group";
            let _turn = admitted.map_err(|_| Refusal::new(RefusalCode::Busy, text))?;
            raft.serve(context.method, body, context.deadline).await
        }
        .boxed()
    }

    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        self.protocol.append_stream(context, requests)
    }

    fn snapshot_stream(
        &self,
        context: CallContext,
        head: Bytes,
        body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.protocol.snapshot_stream(context, head, body)
    }
}
