//! Handles the encoded requests that are addressed to a group's leader. A request is never
//! forwarded a second time, so it cannot loop between nodes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine;
use openraft::{RaftTypeConfig, ReadPolicy};
use quicraft_transport::frame::PROTOCOL_VERSION;
use quicraft_transport::openraft_010::{
    Codec as _, CodecError, RaftCodec, ValueEncoder, ValueForm, decode_value,
};
use quicraft_transport::{Refusal, RefusalCode};
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;

use super::change::MembershipChanger;
use super::leader::LeaderState;
use super::parked::Parked;
use super::reads::Reader;
use super::transfer::Transfer;
use super::writes::{Cycles, Writer};
use super::{LocalRaft, Queries, errors, leases};
use crate::change::GroupRefusal;
use crate::clock::Stamping;
use crate::forward::{
    Answer, Checked, Guide, LAST_WORD, MemberError, Written, answer_bytes_max, encoded, fits_log,
    method, parked,
};
use crate::{ClusterNode, Comparison};

/// The first protocol version in which a caller can collect the outcome of a parked proposal.
const PARKING_SINCE: u16 = 7;

/// A forwarded proposal that has been started.
type Proposal<C> = BoxFuture<'static, Result<Written<C>, MemberError>>;

/// Decodes each request, passes it to the type that is responsible, and encodes the response.
pub(super) struct RequestHandler<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    pub(super) writer: Arc<Writer<C, SM>>,
    pub(super) reader: Reader<C, SM>,
    membership: MembershipChanger<C, SM>,
    queries: Option<Queries>,
    /// Tracks proposals forwarded by peers that have not received a response yet.
    forwarded: TaskTracker,
    parked: Parked<Proposal<C>>,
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
    ) -> Arc<Self> {
        Arc::new(Self {
            raft: Arc::clone(raft),
            writer: Arc::new(Writer::new(Arc::clone(raft), cycles, stamping)),
            reader: Reader::new(Arc::clone(raft)),
            membership: MembershipChanger {
                raft: Arc::clone(raft),
                keep_nodes,
            },
            queries,
            forwarded: TaskTracker::new(),
            parked: Parked::new(raft.origin.config.requests_max),
        })
    }

    /// Waits until every proposal that a peer forwarded to this node has a response, because no
    /// other node can report the outcome of those proposals.
    ///
    /// Returns immediately unless another node is the leader. While this node leads, new proposals
    /// would keep arriving.
    pub(super) async fn settle_forwarded(&self, deadline: Instant) {
        let leader = self.raft.named_leader();
        if leader.is_some_and(|leader| leader != self.raft.origin.me()) {
            self.forwarded.close();
            drop(timeout_at(deadline, self.forwarded.wait()).await);
        }
    }

    /// Handles an encoded request for the group's leader and returns the encoded response.
    /// `version` is the caller's protocol version. Futures for rare requests are boxed, to keep the
    /// future of every proposal small.
    pub(super) async fn handle(
        self: Arc<Self>,
        method: u16,
        version: u16,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        let response = match method {
            method::PROPOSE | method::PROPOSE_NAMED => {
                return self
                    .propose(method::form(method), version, body, deadline)
                    .await;
            }
            method::OUTCOME => return self.outcome(version, &body).boxed().await,
            method::READ_POINT => {
                self.raft.timers.record_request();
                Answer::from(self.reader.read_point(policy_of(&body)?).await).encode()
            }
            method::CHANGE => {
                let goal = decoded(&body)?;
                let change = self.membership.change(&self.reader, goal, deadline).boxed();
                or_refusal(change.await).encode()
            }
            method::SET_VOTERS => {
                let change = self.membership.set_voters(decoded(&body)?, deadline);
                or_refusal(change.boxed().await).encode()
            }
            method::TRUST => {
                Answer::from(self.trust(decoded(&body)?, deadline).boxed().await).encode()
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
                let response = self.raft.participant.serve_peer(&step, version, deadline);
                encoded(&response.boxed().await)
            }
            method::QUERY => {
                let text = "this node does not serve queries";
                let queries = self.queries.as_ref();
                let queries =
                    queries.ok_or_else(|| Refusal::new(RefusalCode::UnknownMethod, text))?;
                let response = queries.serve(&self.raft, &self.reader, body, deadline);
                Answer::from(response.boxed().await).encode()
            }
            other => {
                let text = format!("method {other} is not served here");
                return Err(Refusal::new(RefusalCode::UnknownMethod, text));
            }
        };
        response.map_err(|error| Refusal::new(RefusalCode::Internal, error.in_full()))
    }

    /// Proposes an encoded command, and returns its outcome or the ticket with which it is parked.
    async fn propose(
        &self,
        form: ValueForm,
        version: u16,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        // The sender checked the size too, but against its own limits.
        fits_log(self.raft.origin.handle.config(), form, &body)
            .map_err(|error| Refusal::new(RefusalCode::TooLarge, error.to_string()))?;
        let command = decode_value(form, &body).map_err(undecodable)?;
        let (command, size) = (self.check_for_older_nodes(command)?, body.len());
        drop(body);
        let (writer, token) = (Arc::clone(&self.writer), self.forwarded.token());
        let (park, is_parked) = oneshot::channel::<()>();
        let mut proposal: Proposal<C> = Box::pin(async move {
            let _token = token;
            writer
                .submit_one(command, size, deadline, || drop(park))
                .await
        });
        let written = tokio::select! {
            biased;
            written = &mut proposal => written,
            _ = is_parked, if form == ValueForm::Named && version >= PARKING_SINCE => {
                match self.parked.insert(proposal, deadline) {
                    Ok(ticket) => return Ok(parked(ticket)),
                    Err(proposal) => proposal.await,
                }
            }
        };
        self.encode(written, ValueEncoder::new(form, version))
    }

    /// Waits for the outcome of the proposal that is parked with `ticket`.
    async fn outcome(&self, version: u16, ticket: &[u8]) -> Result<Bytes, Refusal> {
        let ticket = ticket.try_into().map(u64::from_le_bytes);
        // The state machine may be stuck, and a caller without a replica sees no election. A caller
        // with a replica gives up sooner.
        let replaced = self.raft.until_replaced().then(|_| sleep(2 * LAST_WORD));
        let written = match ticket.ok().and_then(|it| self.parked.take(it)) {
            Some(proposal) => tokio::select! {
                biased;
                written = proposal => written,
                () = replaced => Err(MemberError::Unknown(
                    "it has lost its leadership, and has not applied the command yet".to_owned(),
                )),
            },
            None => Err(MemberError::Unknown(
                "it has forgotten the proposal".to_owned(),
            )),
        };
        self.encode(written, ValueEncoder::new(ValueForm::Named, version))
    }

    /// Encodes the outcome of a proposal.
    fn encode(
        &self,
        written: Result<Written<C>, MemberError>,
        encoder: ValueEncoder,
    ) -> Result<Bytes, Refusal> {
        let bytes_max = answer_bytes_max(self.raft.origin.handle.config());
        let response = Answer::from(written).encode_in(encoder, bytes_max);
        response.map_err(unsendable_response)
    }

    async fn compare(&self, deadline: Instant) -> Result<Comparison, MemberError> {
        let raft = &*self.raft;
        let progress = || LeaderState::of(raft).map(|state| state.progress());
        let write_blank = async {
            raft.timers.check_quorum()?;
            let written = raft.write_blank().await;
            written.map(drop).map_err(|it| errors::of_write(raft, it))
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

    /// Checks that nodes on an older protocol version can decode a forwarded command. The sender
    /// made the same check, but it may never have connected to those nodes, and so may not know
    /// their version.
    fn check_for_older_nodes(&self, command: C::D) -> Result<C::D, Refusal> {
        let handle = &self.raft.origin.handle;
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

/// Returns the refusal to send when a command was applied but its response cannot be encoded.
///
/// The caller must not retry, because a retry would apply the command again and fail in the same
/// way. The refusal uses the code `TooLarge`, the only code for which callers of every release
/// report an unknown outcome and do not retry.
fn unsendable_response(error: CodecError) -> Refusal {
    let cause = error.in_full();
    let text = format!("the command was applied, but its response cannot be sent: {cause}");
    Refusal::new(RefusalCode::TooLarge, text)
}

fn undecodable(error: CodecError) -> Refusal {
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

    fn another_than(&self, leader: Option<u64>) -> BoxFuture<'_, ()> {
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
        Box::pin(self.handle(method, PROTOCOL_VERSION, body, deadline))
    }
}
