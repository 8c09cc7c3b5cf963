//! Serves the requests that peers send to a group. Raft RPCs are passed to the transport's Raft
//! service, and the manager's own requests are handled here. A request is never forwarded a second
//! time, so it cannot loop between nodes.
//!
//! Both kinds of request share one service, and are distinguished by method number. A node without
//! the group therefore refuses both kinds with the same code, and a group can be unregistered in
//! one step.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftTypeConfig, ReadPolicy};
use quicraft_transport::link::SnapshotStreamBody;
use quicraft_transport::openraft_010::{
    Codec as _, CodecError, RaftCodec, RaftService, SnapshotIo, ValueEncoder, ValueForm,
    decode_value,
};
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use quicraft_transport::{Refusal, RefusalCode};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::LocalRaft;
use crate::ClusterNode;
use crate::forward::{
    Answer, Checked, GroupRefusal, MemberError, answer_bytes_max, encoded, fits_log, method,
};

/// The service through which peers reach one group on this node.
pub(super) struct GroupService<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    protocol: Box<dyn Service>,
    /// Limits the number of in-flight requests from peers. The local application has a separate
    /// limit, so that neither side can starve the other.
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
        let protocol = RaftService::with_ids(&origin.handle, origin.id, openraft, snapshots, ids)
            .guarded(Arc::clone(&raft) as _);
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
    /// Handles an encoded request for the group's leader and returns the encoded response.
    /// `version` is the caller's protocol version. Futures for rare requests are boxed, to keep the
    /// future of every proposal small.
    pub(super) async fn serve(
        self: Arc<Self>,
        method: u16,
        version: u16,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        let answer = match method {
            method::PROPOSE | method::PROPOSE_NAMED => {
                let (form, config) = (method::form(method), self.origin.handle.config());
                // The sender checked the size too, but against its own limits.
                fits_log(config, form, &body)
                    .map_err(|error| Refusal::new(RefusalCode::TooLarge, error.to_string()))?;
                let command = decode_value(form, &body).map_err(undecodable)?;
                let command = self.check_for_older_nodes(command)?;
                let size = body.len();
                drop(body);
                let _unanswered = self.forwarded.token();
                let written = self.propose(command, size, deadline).await;
                let encoder = ValueEncoder::new(form, version);
                let answer = Answer::from(written).encode_in(encoder, answer_bytes_max(config));
                return answer.map_err(unanswerable);
            }
            method::READ_POINT => {
                self.record_request();
                Answer::from(self.read_point(policy_of(&body)?).await).encode()
            }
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
            method::LEASE => {
                let () = decoded(&body)?;
                encoded(&self.lease_millis())
            }
            other => {
                let text = format!("method {other} is not served here");
                return Err(Refusal::new(RefusalCode::UnknownMethod, text));
            }
        };
        answer.map_err(|error| Refusal::new(RefusalCode::Internal, error.in_full()))
    }

    /// Checks that nodes on an older protocol version can decode a forwarded command. The sender
    /// made the same check, but it may never have connected to those nodes, and so may not know
    /// their version.
    fn check_for_older_nodes(&self, command: C::D) -> Result<C::D, Refusal> {
        let handle = &self.origin.handle;
        if ValueEncoder::for_cluster(handle) == ValueForm::Named.encoder() {
            return Ok(command);
        }
        let checked = Checked::new(handle, command, false);
        let checked =
            checked.map_err(|error| Refusal::new(RefusalCode::Undecodable, error.to_string()));
        Ok(checked?.command)
    }
}

/// Converts a refusal by the leader into a regular response, so that the request is not retried.
fn or_refusal<T>(result: Result<T, MemberError>) -> Answer<Result<T, GroupRefusal>> {
    match result {
        Err(MemberError::Refused(refusal)) => Answer::Done(Err(refusal)),
        other => other.map(Ok).into(),
    }
}

fn policy_of(body: &[u8]) -> Result<ReadPolicy, Refusal> {
    match body {
        [0] => Ok(ReadPolicy::ReadIndex),
        [1] => Ok(ReadPolicy::LeaseRead),
        other => {
            let text = format!(
                "invalid read policy of {} bytes: expected one byte, 0 or 1",
                other.len()
            );
            Err(Refusal::new(RefusalCode::Undecodable, text))
        }
    }
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    RaftCodec::decode(body).map_err(undecodable)
}

/// Returns the refusal to send when a command was applied but its response cannot be encoded.
///
/// The caller must not retry, because a retry would apply the command again and fail in the same
/// way. The refusal uses the code `TooLarge`, the only code for which callers of every release
/// report an unknown outcome and do not retry.
fn unanswerable(error: CodecError) -> Refusal {
    let cause = error.in_full();
    let text = format!("the command was applied, but its response cannot be sent: {cause}");
    Refusal::new(RefusalCode::TooLarge, text)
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
            let text = "too many forwarded requests for the group";
            let _turn = admitted.map_err(|_| Refusal::new(RefusalCode::Busy, text))?;
            raft.serve(context.method, context.version, body, context.deadline)
                .await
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
