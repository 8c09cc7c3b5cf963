//! Reads and sets the field that marks a vote request as part of a leadership transfer.
//!
//! In openraft 0.10.0-alpha.37, the field is `leadership_transfer: bool`. In 0.10.2, it is
//! `leadership_transfer_from`, which holds the vote of the leader that authorized the transfer.
//! Rust code cannot name a field that may not exist, so these functions access it through serde.
//! They only do so during a leadership transfer.

use openraft::RaftTypeConfig;
use openraft::raft::VoteRequest;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A candidate's unverified statement, in its vote request, about whether a leader has transferred
/// leadership to it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TransferClaim<C: RaftTypeConfig> {
    /// The request belongs to an ordinary election, not to a leadership transfer.
    None,
    /// The request is part of a leadership transfer, but does not say which leader authorized it.
    Anonymous,
    /// The request is part of a leadership transfer that the leader with this vote authorized.
    From(VoteOf<C>),
}

/// A vote request with the fields of both openraft versions. When a version deserializes this
/// struct, it ignores the field that it does not know.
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

/// Returns whether `request` is marked as part of a leadership transfer and, if the request says
/// so, which leader authorized the transfer.
pub(crate) fn transfer_claim<C: RaftTypeConfig>(request: &VoteRequest<C>) -> TransferClaim<C> {
    let unmarked = VoteRequest::new(request.vote.clone(), request.last_log_id.clone());
    if *request == unmarked {
        return TransferClaim::None;
    }

    let fields: Option<Fields<C>> = convert(request);
    match fields.and_then(|fields| fields.leadership_transfer_from) {
        Some(leader) => TransferClaim::From(leader),
        None => TransferClaim::Anonymous,
    }
}

/// Marks `request` as part of a leadership transfer. `from` is the vote of the leader that
/// authorized the transfer.
///
/// The mark is set by converting the request through serde. If the application's vote type cannot
/// be serialized and deserialized again, the request is returned unmarked. That is safe, because
/// the voter then waits for the leader's lease to expire.
pub fn transfer_vote_request<C: RaftTypeConfig>(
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

/// Converts `value` into another type that has fields with the same names.
fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Option<T> {
    let bytes = rmp_serde::to_vec_named(value).ok()?;
    rmp_serde::from_slice(&bytes).ok()
}
