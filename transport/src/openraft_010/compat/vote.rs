//! The leadership transfer field of a vote request.
//!
//! The alpha has `leadership_transfer: bool`, and 0.10.2 has `leadership_transfer_from`, the vote of
//! the leader that authorized the transfer. Rust cannot name a field that may not exist, so these
//! functions reach it through serde. They only run during a leadership transfer.

use openraft::RaftTypeConfig;
use openraft::raft::VoteRequest;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A candidate's claim that a leader has transferred its leadership to it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TransferClaim<C: RaftTypeConfig> {
    /// The election is an ordinary one.
    None,
    /// The request does not name the leader.
    Anonymous,
    /// The request names the leader by its vote.
    From(VoteOf<C>),
}

/// The fields of both versions. Each version ignores the other's field when it deserializes.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Fields<C: RaftTypeConfig> {
    vote: VoteOf<C>,
    last_log_id: Option<LogIdOf<C>>,
    #[serde(default)]
    leadership_transfer: bool,
    #[serde(default)]
    leadership_transfer_from: Option<VoteOf<C>>,
}

/// Returns the claim that `request` makes.
pub(crate) fn transfer_claim<C: RaftTypeConfig>(request: &VoteRequest<C>) -> TransferClaim<C> {
    if *request == VoteRequest::new(request.vote.clone(), request.last_log_id.clone()) {
        return TransferClaim::None;
    }
    let from = convert(request).and_then(|fields: Fields<C>| fields.leadership_transfer_from);
    from.map_or(TransferClaim::Anonymous, TransferClaim::From)
}

/// Marks `request` as part of a leadership transfer that the leader with the vote `from` authorized.
///
/// If the application's vote type does not survive serde, the request stays an ordinary one. That
/// is safe: the voter then waits for the lease to expire.
pub(crate) fn transfer_vote_request<C: RaftTypeConfig>(
    request: VoteRequest<C>,
    from: VoteOf<C>,
) -> VoteRequest<C> {
    let fields = Fields::<C> {
        vote: request.vote.clone(),
        last_log_id: request.last_log_id.clone(),
        leadership_transfer: true,
        leadership_transfer_from: Some(from),
    };
    convert(&fields).unwrap_or(request)
}

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Option<T> {
    rmp_serde::from_slice(&rmp_serde::to_vec_named(value).ok()?).ok()
}
