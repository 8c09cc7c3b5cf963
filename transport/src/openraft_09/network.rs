//! Implements openraft's network trait, which sends the RPCs of one group to one peer. Each RPC is
//! sent on the lane for its kind of traffic.
//!
//! openraft 0.9 uses one client for all RPCs, so this module tells appends apart by their content.
//! An append without entries is a heartbeat, and must not queue behind appends with entries. RPCs
//! are never retried here, because openraft retries them itself.

use std::fmt;
use std::future::pending;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::BytesMut;
use openraft09::error::{
    InstallSnapshotError, PayloadTooLarge, RPCError, RaftError, ReplicationClosed, Unreachable,
};
use openraft09::network::{Backoff, RPCOption};
use openraft09::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft09::{OptionalSend, RaftNetwork as Network, RaftTypeConfig, Snapshot};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::appends::{Appends, Unanswered};
use super::errors::{Failure, SnapshotFailure, rpc_error, snapshot_error};
use super::restart::is_resumed;
use super::wire::{
    AppendRange, AppendReply, Ids, SnapshotHead, Vote, VoteReply, VoteRequestBody, encode_head,
    method,
};
use crate::connection_state;
use crate::raft_common::client::{Client, raise_unsendable, refused_entry};
use crate::raft_common::errors::{CallFailure, Purpose, RaftCallError};
use crate::raft_common::snapshot::SnapshotIo;
use crate::raft_common::snapshot_sending::send_snapshot;
use crate::raft_common::wire::{FrameLimits, UnsendableEntry, encode};
use crate::raft_limits::{APPEND_BACKOFF_09_MAX, APPEND_BACKOFF_MIN};

/// Sends the Raft RPCs of one group to one peer. Created by [`RaftFactory`](super::RaftFactory).
///
/// This is a cheap handle. It opens no streams until the first call, and dropping it does not
/// affect other clients of the same peer.
pub struct RaftNetwork<C: RaftTypeConfig, S> {
    pub(super) client: Client<C::NodeId, S>,
    /// The append in flight and its stream. The mutex is never locked, because openraft calls the
    /// client through `&mut`. It only exists to make the client `Sync`, as openraft requires.
    appends: Mutex<Appends<C::NodeId>>,
    config: PhantomData<fn() -> C>,
}

impl<C, S> RaftNetwork<C, S>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
{
    pub(super) fn new(client: Client<C::NodeId, S>) -> Self {
        Self {
            client,
            appends: Mutex::default(),
            config: PhantomData,
        }
    }

    /// Rebuilds this client if the target's Raft ID now maps to a different certificate ID, so that
    /// RPCs go to the right peer.
    fn refresh(&mut self) {
        if let Some(client) = self.client.remapped() {
            *self = Self::new(client);
        }
    }

    /// Returns whether there is a link to the target node. The target's Raft ID is looked up again
    /// first, in case it now maps to a different peer.
    pub(super) fn is_linked(&mut self) -> bool {
        self.refresh();
        self.client.is_linked()
    }

    /// Drops the append request that is in flight, if any, and closes the append stream.
    pub(super) fn abandon_append(&mut self) {
        self.appends = Mutex::default();
    }

    fn failed(&self, purpose: Purpose, failure: impl Into<CallFailure>) -> Failure<C> {
        rpc_error(&self.client.ends, purpose, &failure.into())
    }

    /// Sends a heartbeat, which is an append without entries, and waits for the response.
    ///
    /// An earlier append may still be in flight if openraft has stopped waiting for it. This method
    /// keeps sending that append until the response to the heartbeat arrives.
    async fn heartbeat(
        &mut self,
        request: &AppendEntriesRequest<C>,
        limit: Duration,
    ) -> Result<AppendEntriesResponse<C::NodeId>, CallFailure> {
        let appends = self.appends.get_mut();
        appends.release_idle();

        let range = AppendRange::of(request);
        let head = encode_head(request).map(BytesMut::freeze);
        let decode = |reply: &[u8]| AppendReply::decode(reply)?.judge(&range, range.last.as_ref());
        let keep_sending = async {
            appends.advance().await;
            pending().await
        };
        tokio::select! {
            reply = self.client.call(method::HEARTBEAT, head, limit, decode) => reply,
            never = keep_sending => never,
        }
    }

    /// Sends an append with entries and waits for the response. If `request` is a retry of the
    /// append in flight, the entries are not sent again.
    ///
    /// openraft sends no heartbeats while an append is in flight, and a follower that hears nothing
    /// for too long starts an election. Each retry therefore also sends a heartbeat with the same
    /// vote.
    async fn replicate(
        &mut self,
        request: AppendEntriesRequest<C>,
        limit: Duration,
    ) -> Result<AppendEntriesResponse<C::NodeId>, Failure<C>> {
        let range = AppendRange::of(&request);
        let heartbeat = if self.appends.get_mut().carries(&request) {
            let head = encode_head(&request).map(BytesMut::freeze);
            // Free the entries now, because the append in flight has its own copy.
            drop(request);
            Some(head)
        } else {
            self.send(request)?;
            None
        };

        let client = &self.client;
        let send_heartbeat = async {
            if let Some(head) = heartbeat {
                // Ignore the response, because the append's own response contains the same
                // information.
                drop(
                    client
                        .call(method::HEARTBEAT, head, limit, |_| Ok(()))
                        .await,
                );
            }
            pending().await
        };
        let finished = tokio::select! {
            biased;
            finished = self.appends.get_mut().response() => finished,
            never = send_heartbeat => never,
        };

        let Some((sent, response)) = finished else {
            return Err(self.unanswered(&range, Unanswered::Ended));
        };
        let reply = response.map_err(|reason| self.unanswered(&sent, reason))?;
        AppendReply::decode(&reply)
            .and_then(|reply| reply.judge(&sent, range.last.as_ref()))
            .map_err(|error| self.failed(Purpose::Append, self.client.ends.route.wire(error)))
    }

    /// Starts sending `request` as one frame.
    #[expect(clippy::result_large_err, reason = "openraft requires this error type")]
    fn send(&mut self, request: AppendEntriesRequest<C>) -> Result<(), Failure<C>> {
        let client = &self.client;
        let group = client.ends.route.group;
        let peer = client
            .peer()
            .map_err(|error| self.failed(Purpose::Append, error))?;

        // Skip encoding if the peer is down.
        let limit = client.stall_limit(client.handle.config().append_stall_limit);
        if let Some(error) = peer.fails_at_once(group, Instant::now() + limit) {
            return Err(self.failed(Purpose::Append, error));
        }

        let limits = FrameLimits::of(peer);
        self.appends
            .get_mut()
            .begin(request, limits, &client.verified, || {
                peer.append_stream(group, method::APPEND, limit)
            });
        Ok(())
    }

    /// Converts `reason` to the error for the failed append of the range `sent`. If an entry cannot
    /// be sent or the peer cannot decode it, also reports that entry, because it blocks the group.
    fn unanswered(&self, sent: &AppendRange<C::NodeId>, reason: Unanswered) -> Failure<C> {
        let route = self.client.ends.route;
        let failure: CallFailure = match reason {
            Unanswered::TooMany(fits) => return PayloadTooLarge::new_entries_hint(fits).into(),
            Unanswered::Unsendable(entry) => {
                self.report_unsendable(&entry);
                route.unsendable(entry).into()
            }
            Unanswered::Unencodable(error) => route.wire(error).into(),
            Unanswered::Failed(error) => {
                let first_index = sent.prev.as_ref().map_or(0, |prev| prev.index + 1);
                if let Some(entry) = refused_entry(&error, first_index) {
                    self.report_unsendable(&entry);
                }
                error.into()
            }
            Unanswered::Ended => RaftCallError::SessionEnded(route).into(),
        };
        self.failed(Purpose::Append, failure)
    }

    fn report_unsendable(&self, entry: &UnsendableEntry) {
        if let Ok(peer) = self.client.peer() {
            let group = self.client.ends.route.group;
            raise_unsendable(&self.client.handle, peer, group, entry);
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        option: &RPCOption,
    ) -> Result<SnapshotResponse<C::NodeId>, SnapshotFailure<C>> {
        let Snapshot { meta, snapshot } = snapshot;
        let result = send_snapshot::<Ids<_>, _, _>(
            &self.client,
            &vote,
            meta.last_log_id.as_ref(),
            *snapshot,
            option.hard_ttl(),
            |length, offset| SnapshotHead::new(vote.clone(), meta.clone(), length, offset),
        )
        .await;
        match result {
            Ok(peer_vote) => Ok(SnapshotResponse { vote: peer_vote }),
            Err(failure) => Err(snapshot_error(&self.client.ends, &meta, &failure)),
        }
    }
}

impl<C, S> Network<C> for RaftNetwork<C, S>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
{
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<C::NodeId>, Failure<C>> {
        self.refresh();
        if is_resumed(&self.client.handle, self.client.ends.route.group, &rpc.vote) {
            let text = "this node has restarted, and must win an election before it leads again";
            return Err(Unreachable::new(&std::io::Error::other(text)).into());
        }
        if rpc.entries.is_empty() {
            self.heartbeat(&rpc, option.soft_ttl())
                .await
                .map_err(|failure| self.failed(Purpose::Append, failure))
        } else {
            // No timeout is needed here. openraft drops this future when its own timeout expires,
            // and the append continues for as long as it makes progress.
            self.replicate(rpc, option.soft_ttl()).await
        }
    }

    /// Always fails with `Unreachable`. openraft never calls this, because [`Self::full_snapshot`]
    /// sends each snapshot as one transfer rather than in chunks.
    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<C>,
        _option: RPCOption,
    ) -> Result<
        InstallSnapshotResponse<C::NodeId>,
        RPCError<C::NodeId, C::Node, RaftError<C::NodeId, InstallSnapshotError>>,
    > {
        let text = "this network sends a snapshot in one piece (full_snapshot), never in chunks";
        Err(Unreachable::new(&std::io::Error::other(text)).into())
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C::NodeId>,
        option: RPCOption,
    ) -> Result<VoteResponse<C::NodeId>, Failure<C>> {
        self.refresh();
        let body = encode(&VoteRequestBody::from(rpc));
        self.client
            .call(method::VOTE, body, option.soft_ttl(), VoteReply::decode)
            .await
            .map_err(|failure| self.failed(Purpose::Vote, failure))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C::NodeId>, SnapshotFailure<C>> {
        self.refresh();
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            result = self.send_snapshot(vote, snapshot, &option) => result,
        }
    }

    /// Returns the delays between retries, which double from 50 ms up to 500 ms. openraft sends no
    /// heartbeats to the peer during such a delay.
    fn backoff(&self) -> Backoff {
        let mut delays = connection_state::Backoff::new(APPEND_BACKOFF_MIN, APPEND_BACKOFF_09_MAX);
        Backoff::new(std::iter::repeat_with(move || delays.next_bound()))
    }
}

impl<C: RaftTypeConfig, S> fmt::Debug for RaftNetwork<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftNetwork")
            .field("route", &self.client.ends.route)
            .finish_non_exhaustive()
    }
}
