//! Sends a snapshot to a peer, after asking how much of it the peer already has.
//!
//! Nothing is retried here. openraft retries with a freshly opened snapshot.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::client::Client;
use super::errors::{CallFailure, Purpose, RaftCallError, Verdict};
use super::openraft_version::RaftTypes;
use super::snapshot::{HashedChunks, HashedPrefix, Offer, SnapshotIo, hash_prefix};
use super::snapshot_watch::{SnapshotWatch, TransferInfo};
use super::wire::{
    SnapshotOfferReply, SnapshotOfferRequest, SnapshotReply, decode, encode, encode_head,
    transfer_length,
};
use crate::link::{Peer, Request};
use crate::raft_limits::{SNAPSHOT_OFFER_INTERVAL, SNAPSHOT_STALL_LIMIT};
use crate::{CallError, NodeId, RefusalCode, SnapshotDirection};

/// The state of one outgoing snapshot.
struct SnapshotSending<'a, C: RaftTypes, S, H> {
    client: &'a Client<C::NodeId, S>,
    peer: &'a Peer,
    vote: &'a C::Vote,
    last_log_id: Option<&'a C::LogId>,
    head: H,
    /// How long the transfer may go without progress.
    stall_limit: Duration,
}

/// What the peer does with the part of the snapshot that it already has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PartialData {
    Keep,
    Discard,
}

/// Reports the end of an attempt when it is dropped.
struct Attempt<'a, S: SnapshotIo> {
    snapshots: &'a S,
    follower: NodeId,
    is_complete: bool,
}

impl<S: SnapshotIo> Drop for Attempt<'_, S> {
    fn drop(&mut self) {
        self.snapshots
            .transfer_ended(self.follower, self.is_complete);
    }
}

/// Sends a snapshot to the peer, and waits until the peer has installed it or rejected it because
/// of a higher vote. Returns the peer's vote.
///
/// `vote` is the vote of the sending leader. The function `head` builds the header from the length
/// of the snapshot and the starting offset.
///
/// `limit` is openraft's snapshot timeout (200 ms by default). That is far too short for a whole
/// snapshot, so it only applies to periods in which the transfer makes no progress.
///
/// # Cancel safety
///
/// Dropping the future stops the transfer. A later transfer can resume from what the peer has
/// stored.
pub(crate) async fn send_snapshot<C: RaftTypes, S: SnapshotIo, H: Serialize + DeserializeOwned>(
    client: &Client<C::NodeId, S>,
    vote: &C::Vote,
    last_log_id: Option<&C::LogId>,
    data: S::Data,
    limit: Duration,
    head: impl Fn(u64, u64) -> H,
) -> Result<C::Vote, CallFailure> {
    let sending = SnapshotSending::<C, _, _> {
        client,
        peer: client.peer()?,
        vote,
        last_log_id,
        head,
        stall_limit: client.stall_limit(SNAPSHOT_STALL_LIMIT.max(limit)),
    };

    let mut attempt = Attempt::<S> {
        snapshots: &client.snapshots,
        follower: sending.peer.id(),
        is_complete: false,
    };
    let sent = sending.send(data).await;
    attempt.is_complete = sent.is_ok();
    drop(attempt);

    sent.map_err(|failure| {
        let is_unreadable = failure.verdict(Purpose::Snapshot) == Verdict::LocalStorage;
        if is_unreadable && client.snapshots.replaces_unreadable() {
            CallFailure::Raft(RaftCallError::SnapshotUnreadable {
                route: client.ends.route,
                reason: failure.to_string(),
            })
        } else {
            failure
        }
    })
}

/// Validates a peer's report of how much of a snapshot it already has. `length` is the size of the
/// whole snapshot in bytes.
///
/// An invalid report is treated as if the peer had nothing, so the snapshot is sent from the start.
/// If the request for the report failed, its error is returned in only two cases:
///
/// - The same error would also make the transfer fail.
/// - The request timed out. The peer may then still have most of the snapshot.
fn validate_offer<V>(
    response: Result<SnapshotOfferReply<V>, CallFailure>,
    length: u64,
) -> Result<SnapshotOfferReply<V>, CallFailure> {
    match response {
        Ok(SnapshotOfferReply::Kept(offer)) if !(1..=length).contains(&offer.offset) => {
            Ok(SnapshotOfferReply::Nothing)
        }
        Err(CallFailure::Raft(_)) => Ok(SnapshotOfferReply::Nothing),
        Err(CallFailure::Call(CallError::Refused { refusal, .. }))
            if matches!(
                refusal.code,
                RefusalCode::UnknownMethod
                    | RefusalCode::Undecodable
                    | RefusalCode::HandlerPanicked
                    | RefusalCode::Internal
            ) =>
        {
            Ok(SnapshotOfferReply::Nothing)
        }
        response => response,
    }
}

impl<C, S, H, F> SnapshotSending<'_, C, S, F>
where
    C: RaftTypes,
    S: SnapshotIo,
    H: Serialize + DeserializeOwned,
    F: Fn(u64, u64) -> H,
{
    async fn send(&self, data: S::Data) -> Result<C::Vote, CallFailure> {
        let snapshots = &self.client.snapshots;
        if snapshots.is_deferred(&data) {
            if !self.peer.is_linked() {
                return Err(CallFailure::Raft(RaftCallError::SnapshotUnreadable {
                    route: self.client.ends.route,
                    reason: "it is written only once that node is connected".to_owned(),
                }));
            }
            // Writing the snapshot is expensive, so first check that the peer runs the group and
            // needs the data. The length is not known yet, and no partial data is valid for a
            // length of 0.
            let length = 0;
            let response = self.request_offer(length, PartialData::Keep).await;
            if let SnapshotOfferReply::Applied(vote) = validate_offer(response, length)? {
                return Ok(vote);
            }
        }

        let (length, mut source) = snapshots.open_for(data, self.peer.id()).await?;
        let response = self.request_offer(length, PartialData::Keep).await;
        let prefix = match validate_offer(response, length)? {
            SnapshotOfferReply::Applied(vote) => return Ok(vote),
            SnapshotOfferReply::Nothing => HashedPrefix::default(),
            SnapshotOfferReply::Kept(offer) => {
                let prefix = self.read_prefix(&mut source, length, &offer).await?;
                if prefix.hash() != offer.hash {
                    return Err(self.discard_mismatched_prefix(length, offer.offset).await);
                }
                prefix
            }
        };
        self.transfer(length, prefix, source).await
    }

    /// Asks the peer how much of the snapshot it already has, or tells it to discard that data.
    async fn request_offer(
        &self,
        length: u64,
        partial_data: PartialData,
    ) -> Result<SnapshotOfferReply<C::Vote>, CallFailure> {
        let discard = partial_data == PartialData::Discard;
        let request = SnapshotOfferRequest::<C>::new(
            self.vote.clone(),
            self.last_log_id.cloned(),
            length,
            discard,
        );
        let body = encode(&request);
        self.client
            .call(
                C::SNAPSHOT_OFFER,
                body,
                self.stall_limit,
                SnapshotOfferReply::decode,
            )
            .await
    }

    /// Reads and hashes the part of the local snapshot that the peer says it already has.
    ///
    /// Hashing puts as much load on the disk as sending does, so this method acquires a permit from
    /// the limit on concurrent snapshot transfers. The transfer that follows acquires its own
    /// permit. If reading from `source` stalls, the permit is released after the stall timeout, as
    /// it is during a transfer.
    async fn read_prefix(
        &self,
        source: &mut S::Source,
        length: u64,
        offer: &Offer,
    ) -> Result<HashedPrefix, CallFailure> {
        let _slot = self.client.handle.snapshot_slot().await;
        let mut hashing = pin!(hash_prefix(source, offer.offset, self.stall_limit));
        loop {
            // Hashing pauses while `check_still_offered` waits for its response. Otherwise that
            // request could reach the peer after the transfer has started, and would end the
            // transfer.
            match timeout(SNAPSHOT_OFFER_INTERVAL, &mut hashing).await {
                Ok(Ok(hashed)) => return Ok(hashed?),
                Ok(Err(_stalled)) => {
                    return Err(CallFailure::Call(CallError::Timeout {
                        peer: self.peer.id(),
                        group: self.client.ends.route.group,
                        address: None,
                        limit: self.stall_limit,
                    }));
                }
                Err(_) => self.check_still_offered(length, offer).await?,
            }
        }
    }

    /// Protocol rule R14: asks the peer again how much of the snapshot it has, and fails if the
    /// response differs from `offer`. The request keeps the peer's partial snapshot from expiring
    /// while this node is hashing.
    async fn check_still_offered(&self, length: u64, offer: &Offer) -> Result<(), CallFailure> {
        match self.request_offer(length, PartialData::Keep).await {
            Ok(SnapshotOfferReply::Kept(kept)) if kept == *offer => Ok(()),
            // The offer has changed, so stop hashing. The retry will ask for the new offer.
            Ok(_) | Err(CallFailure::Raft(_)) => {
                Err(CallFailure::Raft(RaftCallError::OfferChanged {
                    route: self.client.ends.route,
                    length: offer.offset,
                }))
            }
            // The link may recover before the next request. If it does not, the transfer fails.
            Err(_) => Ok(()),
        }
    }

    /// Tells the peer to discard its partial snapshot, which differs from the snapshot on this
    /// node. Returns an error that makes openraft retry immediately. The retry is needed because
    /// the snapshot source cannot be read twice.
    async fn discard_mismatched_prefix(&self, length: u64, offset: u64) -> CallFailure {
        match self.request_offer(length, PartialData::Discard).await {
            Ok(_) | Err(CallFailure::Raft(_)) => CallFailure::Raft(RaftCallError::PrefixMismatch {
                route: self.client.ends.route,
                length: offset,
            }),
            Err(error) => error,
        }
    }

    async fn transfer(
        &self,
        length: u64,
        prefix: HashedPrefix,
        source: S::Source,
    ) -> Result<C::Vote, CallFailure> {
        let route = self.client.ends.route;
        let offset = prefix.length();
        let Some(transfer_length) = transfer_length(length, offset) else {
            return Err(
                io::Error::other("the snapshot is too large to send (nearly 2^64 bytes)").into(),
            );
        };

        let head = encode_head(&(self.head)(length, offset)).map_err(|error| route.wire(error))?;
        let request = Request::new(route.group, C::SNAPSHOT, head);

        let info = TransferInfo {
            peer: self.peer.id(),
            group: route.group,
            direction: SnapshotDirection::Sent,
            offset,
            length,
        };
        let handle = self.client.handle.clone();
        let mut watch = SnapshotWatch::begin(info, Arc::new(move |event| handle.raise(event)));

        let remaining = self.client.snapshots.chunks(source, length - offset);
        let chunks = HashedChunks::after(prefix, remaining, length)
            .inspect_ok(|chunk| watch.add_bytes(chunk.len() as u64));
        let sent = self
            .peer
            .snapshot_chunks(request, transfer_length, chunks, self.stall_limit)
            .await;
        let reply = match sent {
            Ok(reply) => reply,
            Err(error) => {
                watch.failed(&error);
                return Err(error.into());
            }
        };

        let SnapshotReply::<C> { vote } = decode(&reply).map_err(|error| route.wire(error))?;
        // A peer that has installed the snapshot has also adopted this leader's vote.
        let is_installed = vote == *self.vote;
        watch.finished(is_installed);
        Ok(vote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_common::errors::tests::{GROUP, ROUTE};
    use crate::raft_common::wire::WireError;
    use crate::{LinkEnd, NodeId, Refusal, UnreachableReason};

    /// The result of asking a peer how much of a snapshot it has. The vote type does not matter in
    /// these tests.
    type Answer = Result<SnapshotOfferReply<u64>, CallFailure>;

    fn kept(offset: u64) -> Answer {
        let hash = blake3::hash(b"prefix");
        Ok(SnapshotOfferReply::Kept(Offer { offset, hash }))
    }

    fn refused(code: RefusalCode) -> Answer {
        Err(CallFailure::Call(CallError::Refused {
            peer: NodeId::new(2).unwrap(),
            group: GROUP,
            refusal: Refusal::new(code, "no"),
        }))
    }

    fn starts_at_0(response: Answer, length: u64) -> bool {
        validate_offer(response, length).unwrap() == SnapshotOfferReply::Nothing
    }

    /// Protocol rule R14: a peer may report that it has the whole snapshot, in which case only the
    /// hash is sent. A report of more bytes than the snapshot contains is ignored.
    #[test]
    fn an_offer_is_taken_up_to_the_length_and_not_one_past_it() {
        for offset in [1, 999, 1_000] {
            let Ok(SnapshotOfferReply::Kept(offer)) = validate_offer(kept(offset), 1_000) else {
                panic!("{offset}");
            };
            assert_eq!(offer.offset, offset);
        }
        for offset in [0, 1_001, u64::MAX] {
            assert!(starts_at_0(kept(offset), 1_000));
        }
        assert!(starts_at_0(kept(0), 0));
    }

    /// Protocol rule R14: if the peer has no partial snapshot, or cannot say how much it has, the
    /// snapshot is sent from the start.
    #[test]
    fn peer_without_an_offer_receives_the_whole_snapshot() {
        let nothing = Ok(SnapshotOfferReply::Nothing);
        let garbage = Err(ROUTE.wire(WireError::Malformed("no tag")).into());
        let refusals = [
            RefusalCode::UnknownMethod,
            RefusalCode::Undecodable,
            RefusalCode::HandlerPanicked,
            RefusalCode::Internal,
        ];
        let answers = [nothing, garbage].into_iter();
        for response in answers.chain(refusals.map(refused)) {
            assert!(starts_at_0(response, 1_000));
        }
        let applied = validate_offer(Ok(SnapshotOfferReply::Applied(3)), 1_000);
        assert_eq!(applied.unwrap(), SnapshotOfferReply::Applied(3));
    }

    /// If asking the peer about its partial snapshot fails with an error that would also stop the
    /// transfer, that error is returned. Sending from the start instead would discard the peer's
    /// partial data.
    #[test]
    fn failed_offer_request_is_returned_as_an_error() {
        let refusals = [
            RefusalCode::UnknownGroup,
            RefusalCode::Busy,
            RefusalCode::OriginMismatch,
            RefusalCode::Stopped,
            RefusalCode::ShuttingDown,
        ];
        let peer = NodeId::new(2).unwrap();
        let unreachable = CallError::Unreachable {
            peer,
            group: GROUP,
            address: None,
            reason: UnreachableReason::Dialling,
        };
        let timeout = CallError::Timeout {
            peer,
            group: GROUP,
            address: None,
            limit: Duration::from_secs(10),
        };
        let cut = CallError::Cut {
            peer,
            group: GROUP,
            address: None,
            end: LinkEnd::StreamOnly,
            reason: "reset".to_owned(),
        };
        let failed = [cut, unreachable, timeout].map(|error| Err(CallFailure::Call(error)));
        for response in failed.into_iter().chain(refusals.map(refused)) {
            let error = format!("{:?}", response.as_ref().unwrap_err());
            assert_eq!(
                format!("{:?}", validate_offer(response, 1_000).unwrap_err()),
                error
            );
        }
    }
}
