//! Handles the encoded requests that are addressed to a group's leader. A request is never
//! forwarded a second time, so it cannot loop between nodes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine;
use openraft::{RaftTypeConfig, ReadPolicy};
use quicraft_transport::internal::{Codec as _, RaftCodec};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{Refusal, RefusalCode};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::change::MembershipChanger;
use super::forwarded::Forwarded;
use super::leader::LeaderState;
use super::outputs::{Outputs, Reserved};
use super::queries::Incoming;
use super::reads::Reader;
use super::transfer::Transfer;
use super::writes::{Cycles, Writer};
use super::{LocalRaft, Queries, errors, leases};
use crate::data::change::GroupRefusal;
use crate::observation::clock::Stamping;
use crate::requests::forward::batch::Commands;
use crate::requests::forward::{Answer, Guide, MemberError, encoded, method};
use crate::{ClusterNode, Comparison};

/// Decodes each request, passes it to the type that is responsible, and encodes the response.
pub(super) struct RequestHandler<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    pub(super) writer: Arc<Writer<C, SM>>,
    pub(super) reader: Reader<C, SM>,
    membership: MembershipChanger<C, SM>,
    queries: Option<Queries>,
    outputs: Arc<Outputs>,
    pub(super) forwarded: Forwarded<C, SM>,
}

impl<C, SM> RequestHandler<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    /// Creates the handler. See [`MembershipChanger`] for `keep_nodes`.
    pub(super) fn new(
        raft: &Arc<LocalRaft<C, SM>>,
        keep_nodes: bool,
        stamping: Option<Stamping<C::D>>,
        queries: Option<Queries>,
        cycles: Arc<Cycles>,
        outputs: Arc<Outputs>,
    ) -> Arc<Self> {
        let writer = Arc::new(Writer::new(Arc::clone(raft), cycles, stamping));
        Arc::new(Self {
            raft: Arc::clone(raft),
            forwarded: Forwarded::new(raft, &writer),
            writer,
            reader: Reader::new(Arc::clone(raft)),
            membership: MembershipChanger {
                raft: Arc::clone(raft),
                keep_nodes,
            },
            queries,
            outputs,
        })
    }

    /// Handles an encoded request for the group's leader and returns the encoded response.
    /// `from` is the calling node. Futures for rare requests are
    /// boxed, to keep the future of every proposal small.
    pub(super) async fn handle(
        self: Arc<Self>,
        method: u16,
        from: u64,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        let response = match method {
            method::PROPOSE => {
                return self.forwarded.propose(from, body, deadline).await;
            }
            method::PROPOSE_MANY => {
                let batch = Commands::decode(body).map_err(|malformed| {
                    Refusal::new(RefusalCode::Undecodable, malformed.to_string())
                })?;
                return self.forwarded.propose_many(from, batch, deadline).await;
            }
            method::OUTCOME => return self.forwarded.outcome(&body).boxed().await,
            method::READ_POINT => {
                self.raft.timers.record_request();
                let policy = policy_of(&body)?;
                Answer::from(self.reader.read_point(policy).await).encode()
            }
            method::CHANGE | method::PREPARE => {
                let goal = decoded(&body)?;
                let keeps_votes = method == method::PREPARE;
                let changed = self
                    .membership
                    .change(&self.reader, goal, keeps_votes, deadline)
                    .boxed()
                    .await;
                or_refusal(changed).encode()
            }
            method::SET_VOTERS => {
                let change = decoded(&body)?;
                let step = self.membership.set_voters(change, deadline).boxed().await;
                or_refusal(step).encode()
            }
            method::TRUST => {
                let node = decoded(&body)?;
                Answer::from(self.trust(node, deadline).boxed().await).encode()
            }
            method::PROGRESS => {
                let () = decoded(&body)?;
                let progress = LeaderState::of(&self.raft).map(|state| state.progress());
                Answer::from(progress).encode()
            }
            method::TRANSFER => {
                let to = decoded(&body)?;
                let transfer = Transfer::new(&self.raft, deadline).run(to).boxed();
                or_refusal(transfer.await).encode()
            }
            method::LEASE => {
                let () = decoded(&body)?;
                encoded(&leases::granted_millis(&self.raft))
            }
            method::COMPARE => {
                let () = decoded(&body)?;
                Answer::from(self.compare(deadline).boxed().await).encode()
            }
            method::DIGEST => {
                let step = decoded(&body)?;
                let response = self.raft.participant.serve_peer(&step, from, deadline);
                encoded(&response.boxed().await)
            }
            method::QUERY => return self.query(body, from, deadline).boxed().await,
            other => {
                let text = format!("method {other} is not served here");
                return Err(Refusal::new(RefusalCode::UnknownMethod, text));
            }
        };
        response.map_err(unencodable)
    }

    async fn query(&self, query: Bytes, from: u64, deadline: Instant) -> Result<Bytes, Refusal> {
        let Some(queries) = &self.queries else {
            let text = "this node does not serve queries";
            return Err(Refusal::new(RefusalCode::UnknownMethod, text));
        };
        let incoming = Incoming {
            query,
            from,
            deadline,
            outputs: &self.outputs,
        };
        let (answer, reserved) = match queries.serve(&self.raft, &self.reader, incoming).await {
            Ok((output, reserved)) => (Answer::Done(output), reserved),
            Err(error) => (Answer::from(Err(error)), Reserved::default()),
        };
        let reply = answer.encode().map_err(unencodable)?;
        Ok(reserved.attach(reply))
    }

    async fn compare(&self, deadline: Instant) -> Result<Comparison, MemberError> {
        let raft = &*self.raft;
        let progress = || LeaderState::of(raft).map(|state| state.progress());
        let write_blank = async {
            raft.timers.check_quorum()?;
            raft.write_blank()
                .await
                .map_err(|error| errors::of_write(raft, error))?;
            Ok(())
        };
        raft.participant
            .lead(&progress, write_blank.boxed(), deadline)
            .await
    }

    async fn trust(&self, node: u64, deadline: Instant) -> Result<(), MemberError> {
        let progress = LeaderState::of(&self.raft)?.progress();
        let members = progress.lag.into_keys().collect();
        self.raft.participant.trust(&members, node, deadline).await
    }
}

/// Converts a refusal by the leader into a regular response, so that the request is not retried.
fn or_refusal<T>(result: Result<T, MemberError>) -> Answer<Result<T, GroupRefusal>> {
    match result {
        Err(MemberError::Refused(refusal)) => Answer::Done(Err(refusal)),
        Err(error) => Answer::from(Err(error)),
        Ok(result) => Answer::Done(Ok(result)),
    }
}

pub(super) fn policy_of(body: &[u8]) -> Result<ReadPolicy, Refusal> {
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

fn unencodable(error: CodecError) -> Refusal {
    Refusal::new(RefusalCode::Internal, error.in_full())
}

pub(super) fn undecodable(error: CodecError) -> Refusal {
    Refusal::new(RefusalCode::Undecodable, error.in_full())
}

impl<C, SM> Guide for RequestHandler<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    fn leader(&self) -> Option<u64> {
        self.raft.live_leader()
    }

    fn others(&self) -> Vec<u64> {
        self.raft.other_voters().collect()
    }

    fn until_leader_changes(&self, leader: Option<u64>) -> BoxFuture<'_, ()> {
        self.raft.wait_for_leader_change(leader).boxed()
    }

    fn is_alive(&self, node: u64) -> bool {
        self.raft.is_node_alive(node)
    }

    fn serve(
        self: Arc<Self>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let me = self.raft.origin.me();
        Box::pin(self.handle(method, me, body, deadline))
    }
}
