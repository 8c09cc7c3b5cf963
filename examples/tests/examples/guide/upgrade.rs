//! Checks the claim in docs/from-0.9.md that openraft 0.10 reads and writes the same serde encoding
//! as 0.9.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use quicraft_transport::openraft_09::openraft as openraft09;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::stages::app::Types;

openraft09::declare_raft_types!(
    /// The application's types, declared for openraft 0.9.
    Old: D = super::stages::app::Command, R = (), SnapshotData = std::io::Cursor<Vec<u8>>
);

/// Encodes a value with 0.9, decodes it with 0.10 and checks that it re-encodes identically, in
/// JSON and bincode.
fn reread<New: Serialize + DeserializeOwned + Debug>(old: &impl Serialize) {
    let text = serde_json::to_string(old).unwrap();
    let new: New = serde_json::from_str(&text).unwrap();
    assert_eq!(serde_json::to_string(&new).unwrap(), text);

    let config = bincode::config::standard();
    let bytes = bincode::serde::encode_to_vec(old, config).unwrap();
    let (new, read): (New, usize) = bincode::serde::decode_from_slice(&bytes, config).unwrap();
    assert_eq!(read, bytes.len());
    assert_eq!(bincode::serde::encode_to_vec(&new, config).unwrap(), bytes);
}

#[test]
fn openraft_0_10_reads_data_written_by_0_9() {
    let leader = openraft09::CommittedLeaderId::new(3, 2);
    let id = openraft09::LogId::new(leader, 17);
    reread::<LogIdOf<Types>>(&id);
    reread::<VoteOf<Types>>(&openraft09::Vote::new_committed(3, 2_u64));

    let nodes = BTreeMap::from([(1, openraft09::BasicNode::new("a:1"))]);
    let membership = openraft09::Membership::new(vec![BTreeSet::from([1_u64])], nodes);
    let word = "word".to_owned();
    let command = super::stages::app::Command::Put {
        key: word.clone(),
        value: word,
    };
    for payload in [
        openraft09::EntryPayload::Blank,
        openraft09::EntryPayload::Normal(command),
        openraft09::EntryPayload::Membership(membership.clone()),
    ] {
        let entry = openraft09::Entry::<Old> {
            log_id: id,
            payload,
        };
        reread::<EntryOf<Types>>(&entry);
    }

    let last_membership = openraft09::StoredMembership::new(Some(id), membership);
    reread::<StoredMembershipOf<Types>>(&last_membership);
    let meta = |snapshot_id: &str| openraft09::SnapshotMeta {
        last_log_id: Some(id),
        last_membership: last_membership.clone(),
        snapshot_id: snapshot_id.to_owned(),
    };
    reread::<SnapshotMetaOf<Types>>(&meta(""));
    // 0.10 reads the snapshot ID and discards it.
    let config = bincode::config::standard();
    let bytes = bincode::serde::encode_to_vec(meta("3-2-17"), config).unwrap();
    let new = bincode::serde::decode_from_slice(&bytes, config).unwrap();
    let (new, read): (SnapshotMetaOf<Types>, usize) = new;
    assert_eq!((new.last_log_id.unwrap().index, read), (17, bytes.len()));
}
