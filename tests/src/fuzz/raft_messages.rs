//! Fuzzes the decoding of each Raft message with arbitrary bytes.

use quicraft_transport::internal::fuzzing::{RaftMessage, encoded_again};

use crate::raft::TypeConfig;

/// Decodes a message. If it is accepted, checks that it re-encodes to no more bytes than the input
/// and then round-trips unchanged. This catches a codec that reads too little, and an encoding that
/// our own decoder would reject.
fn message(message: RaftMessage, data: &[u8]) -> bool {
    let again = |bytes| {
        encoded_again::<TypeConfig>(message, bytes)
            .unwrap_or_else(|error| panic!("{message:?} decoded and does not encode: {error}"))
    };
    let Some(once) = again(data) else {
        return false;
    };
    // In the named encoding the input may omit a field, which re-encoding adds.
    let may_grow = matches!(message, RaftMessage::Append | RaftMessage::SnapshotHead);
    assert!(may_grow || once.len() <= data.len(), "{message:?} grew");
    assert_eq!(again(&once), Some(once.clone()), "{message:?} changed");
    true
}

macro_rules! targets {
    ($($name:ident, $message:ident;)*) => {
        $(
            #[doc = concat!("Decodes arbitrary bytes as `", stringify!($message), "`.")]
            ///
            /// # Panics
            ///
            /// If an invariant is violated.
            pub fn $name(data: &[u8]) -> bool {
                message(RaftMessage::$message, data)
            }
        )*
    };
}

targets! {
    append, Append;
    append_reply, AppendReply;
    vote, Vote;
    vote_reply, VoteReply;
    leader_transfer, LeaderTransfer;
    leader_transfer_reply, LeaderTransferReply;
    snapshot_head, SnapshotHead;
    snapshot_reply, SnapshotReply;
    snapshot_offer, SnapshotOffer;
    snapshot_offer_reply, SnapshotOfferReply;
}
