//! Golden tests that fix the encoding of the manager's messages between nodes, and of the log and
//! snapshots of the `meta` group.
//!
//! During a rolling upgrade, two releases must read each other's data. If one of these tests fails,
//! add a new protocol version (PROTOCOL.md, V1) instead of updating the expected bytes. Every new
//! enum variant and method also needs expected bytes here.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::fmt::Debug;
use std::time::Duration;

use bytes::BytesMut;
use openraft::LogId;
use openraft::impls::leader_id_adv::LeaderId;
use quicraft_transport::GroupId;
use quicraft_transport::internal::{
    Codec as _, RaftCodec, ValueForm, decode_value, encode_value, written_form,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::GroupActed;
use crate::cluster::inspection::broadcast::Act;
use crate::data::change::{Changed, GroupGoal, GroupProgress, GroupStep, JointChange, Transferred};
use crate::data::meta::named::{Attempt, NamedCommand, NamedState};
use crate::data::meta::{GroupRecord, NodeEntry};
use crate::data::operations::{Intent, Operation, OperationCommand, Operations, Outcome, Stage};
use crate::data::replication::{MoveStage, MoveStep, ReplicaMove, Replication, ReplicationCommand};
use crate::data::zones::{GroupZones, SpreadRole, ZoneCommand, ZonePolicy, Zones};
use crate::group::ActionOutcome;
use crate::node::watch::{FollowerReport, GroupReport, HostFacts, LinkReport, NodeReport};
use crate::observation::compare::Step;
use crate::observation::peers::{Condition, Trouble};
use crate::raft_config::{TimingWarning, UnsafeTiming};
use crate::requests::control::{CONTROL, Close, Identity, Links, Neighbours, Seated};
use crate::requests::forward::Answer;
use crate::{
    CommandId, Comparison, FormationStage, GroupAction, GroupName, GroupRefusal, GroupRole,
    GroupSelection, GroupStatus, LinkStanding, Liveness, MetaCommand, MetaRefusal, MetaReply,
    MetaState, NewGroup, NodeRecord, NodeStanding, ReleaseCommand, ReleaseState, ReplicaDigest,
    SessionLimits, SessionTable,
};

fn encoded<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    RaftCodec::encode(value, &mut bytes).unwrap();
    bytes.to_vec()
}

/// Encodes an application value with its field names.
fn value(value: &(impl Serialize + DeserializeOwned)) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    encode_value(value, ValueForm::Named, usize::MAX, &mut bytes).unwrap();
    bytes.to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Asserts that `value` encodes to the `golden` bytes and decodes back.
fn has_bytes<T>(value: &T, golden: &str)
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let bytes = encoded(value);
    assert_eq!(hex(&bytes), golden.replace(' ', ""), "{value:?}");
    assert_eq!(&RaftCodec::decode::<T>(&bytes).unwrap(), value);
    let cut = RaftCodec::decode::<T>(&bytes[..bytes.len() - 1]);
    assert!(cut.is_err(), "{value:?} truncated by one byte");
    // When embedded in an application's command, the value is encoded with field names.
    let mut named = BytesMut::new();
    encode_value(value, ValueForm::Named, usize::MAX, &mut named).unwrap();
    assert_eq!(written_form(&named), Some(ValueForm::Named), "{value:?}");
    assert_eq!(&decode_value::<T>(ValueForm::Named, &named).unwrap(), value);
}

/// Returns the number of variants of an enum, parsed from serde's error for an invalid tag.
fn variants<T: DeserializeOwned + Debug>() -> usize {
    let error = RaftCodec::decode::<T>(&[250]).unwrap_err();
    let text = error.source().map(ToString::to_string).unwrap_or_default();
    let count = text
        .split("0 <= i < ")
        .nth(1)
        .unwrap_or_else(|| panic!("{text}"));
    let digits: String = count.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap()
}

/// Asserts that the value in each row encodes to the expected bytes, and that the rows cover every
/// variant of the enum.
fn all_variants<T>(rows: &[(T, &str)])
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let mut tags = BTreeSet::new();
    for (value, golden) in rows {
        has_bytes(value, golden);
        tags.insert(usize::from(encoded(value)[0]));
    }
    let missing: Vec<_> = (0..variants::<T>())
        .filter(|tag| !tags.contains(tag))
        .collect();
    let name = std::any::type_name::<T>();
    assert!(
        missing.is_empty(),
        "variants {missing:?} of {name} have no golden bytes"
    );
}

fn name(text: &str) -> GroupName {
    GroupName::parse(text).unwrap()
}

fn node() -> NodeRecord {
    NodeRecord::new(4, ["a:1"])
}

/// Parses the method constants from a source file.
fn methods(source: &'static str) -> impl Iterator<Item = (&'static str, u16)> {
    source.lines().filter_map(|line| {
        let (name, rest) = line
            .trim()
            .strip_prefix("pub(crate) const ")?
            .split_once(": u16 = ")?;
        let number = rest.trim_end_matches(';');
        let number = match number.strip_prefix("0x") {
            Some(digits) => u16::from_str_radix(digits, 16),
            None => number.parse(),
        };
        Some((name, number.unwrap()))
    })
}

/// One test case for an RPC method. The fields are the method's name, its number, its request and
/// its response. The request and the response are each a pair of the actual and the expected bytes.
type Row = (
    &'static str,
    u16,
    (Vec<u8>, &'static str),
    (Vec<u8>, &'static str),
);

fn done<T: Serialize + DeserializeOwned>(result: T) -> Vec<u8> {
    Answer::Done(result).encode().unwrap().to_vec()
}

fn changed() -> Changed {
    Changed {
        step: GroupStep::Promote,
        leader: 1,
        voters: vec![1, 2],
        learners: vec![4],
    }
}

fn progress() -> GroupProgress {
    GroupProgress {
        leader: 1,
        term: "T3-N1".to_owned(),
        voters: vec![1, 2],
        learners: vec![4],
        joint: true,
        last_log_index: Some(300),
        lag: BTreeMap::from([(2, Some(0)), (4, None)]),
        since_acked: BTreeMap::from([(2, Some(Duration::new(1, 2))), (4, None)]),
    }
}

fn rows_of_groups() -> Vec<Row> {
    let (term, node_id) = (3_u64, 1_u64);
    let log_id = LogId::new(LeaderId { term, node_id }, 7_u64);
    let (from, to, took) = (1, 2, Duration::new(0, 7));
    let transferred = Transferred { from, to, took };
    let goal = GroupGoal::new(node(), Some(GroupRole::Voter));
    let accepted: Result<Changed, GroupRefusal> = Ok(changed());
    let handed: Result<Transferred, GroupRefusal> = Ok(transferred);
    vec![
        (
            "READ_POINT",
            0x101,
            (
                crate::requests::forward::policy_body(&openraft::ReadPolicy::LeaseRead).to_vec(),
                "01",
            ),
            (done(log_id), "00 030107"),
        ),
        (
            "CHANGE",
            0x102,
            (encoded(&goal), "04 01 03 613a31 00 00 01 00 00"),
            (done(accepted), "00 00 04 01 02 01 02 01 04"),
        ),
        (
            "PROGRESS",
            0x103,
            (encoded(&()), ""),
            (
                done(progress()),
                "00 01 05 54332d4e31 02 01 02 01 04 01 01 fb2c01 \
                 02 02 01 00 04 00 02 02 01 01 02 04 00",
            ),
        ),
        (
            "TRANSFER",
            0x104,
            (encoded(&2_u64), "02"),
            (done(handed), "00 00 01 02 00 07"),
        ),
        (
            "PROPOSE",
            0x105,
            (value(&"command".to_owned()), "00 a7 636f6d6d616e64"),
            (
                Answer::Done((log_id, "applied".to_owned()))
                    .encode_named()
                    .unwrap()
                    .to_vec(),
                "00 00 92 82 a96c65616465725f6964 82 a47465726d 03 a76e6f64655f6964 01 \
                 a5696e646578 07 a76170706c696564",
            ),
        ),
        (
            "LEASE",
            0x106,
            (encoded(&()), ""),
            (encoded(&300_u64), "fb2c01"),
        ),
    ]
}

fn rows_of_comparisons() -> Vec<Row> {
    let (release, value) = (2, 9);
    let digest = ReplicaDigest { release, value };
    let comparison = Comparison {
        group: name("a/1"),
        index: 7,
        voters: BTreeSet::from([1, 2]),
        digests: BTreeMap::from([(1, digest)]),
        skipped: BTreeMap::from([(2, "b".to_owned())]),
    };
    all_variants(&[
        (Step::Prepare { after: 6 }, "00 06"),
        (Step::Collect, "01"),
        (
            Step::Conclude(comparison.clone()),
            "02 03 612f31 07 02 01 02 01 01 02 09 01 02 01 62",
        ),
        (Step::Trust { node: 2 }, "03 02"),
    ]);
    let (from, to) = (BTreeSet::from([1]), BTreeSet::from([1, 2]));
    let promoted: Result<_, GroupRefusal> = Ok(GroupStep::Promote);
    let collected: Result<_, String> = Ok(Some((7_u64, digest)));
    vec![
        (
            "COMPARE",
            0x107,
            (encoded(&()), ""),
            (
                done(comparison),
                "00 03 612f31 07 02 01 02 01 01 02 09 01 02 01 62",
            ),
        ),
        (
            "DIGEST",
            0x108,
            (encoded(&Step::Collect), "01"),
            (encoded(&collected), "00 01 07 02 09"),
        ),
        (
            "QUERY",
            0x109,
            (b"a".to_vec(), "61"),
            (done(bytes::Bytes::from_static(b"b")), "00 01 62"),
        ),
        (
            "SET_VOTERS",
            0x10a,
            (encoded(&JointChange { from, to }), "01 01 02 01 02"),
            (done(promoted), "00 00 04"),
        ),
        ("TRUST", 0x10b, (encoded(&2_u64), "02"), (done(()), "00")),
    ]
}

fn rows_of_nodes() -> Vec<Row> {
    let identity = Identity::Cluster {
        uid: 7,
        standing: Some(NodeStanding::Member),
        seated: true,
    };
    let close = Close {
        group: name("a/1"),
        id: 3,
    };
    let act = Act {
        groups: GroupSelection::Some([name("a/1")].into()),
        action: GroupAction::Purge { upto: 300 },
    };
    let acted = vec![
        GroupActed {
            group: name("a/1"),
            outcome: Ok(ActionOutcome::Purged { upto: 299 }),
        },
        GroupActed {
            group: name("b"),
            outcome: Err("no".to_owned()),
        },
    ];
    let neighbours = Neighbours {
        floor: 9,
        nodes: vec![node()],
    };
    let nothing = || (encoded(&()), "");
    vec![
        (
            "IDENTITY",
            1,
            nothing(),
            (encoded(&identity), "02 07 01 01 01"),
        ),
        (
            "SEAT",
            2,
            nothing(),
            (encoded(&Seated::Done { floor: 9 }), "00 09"),
        ),
        ("CLOSE", 3, (encoded(&close), "03 612f31 03"), nothing()),
        (
            "ACT",
            4,
            (encoded(&act), "01 01 03 612f31 01 fb2c01"),
            (
                encoded(&acted),
                "02 03 612f31 00 01 fb2b01 01 62 01 02 6e6f",
            ),
        ),
        ("STATUS", 5, nothing(), (encoded(&report()), REPORT)),
        (
            "NEIGHBOURS",
            6,
            nothing(),
            (encoded(&neighbours), "09 01 04 01 03 613a31 00 00"),
        ),
    ]
}

fn rows_of_exports_and_probes() -> Vec<Row> {
    let links = Links::from([(2, Some(Duration::new(5, 6))), (3, None)]);
    let condition = Condition {
        is_out: true,
        room: Some(-2),
        troubles: BTreeMap::from([(7, Trouble::Stuck)]),
        operations: BTreeMap::from([(2, "a".to_owned())]),
        is_impaired: true,
        down: BTreeSet::from([5]),
        copies: vec![copy_progress()],
        doubts: BTreeMap::new(),
    };
    vec![
        (
            "SNAPSHOT",
            7,
            (
                encoded(&crate::cluster::inspection::exports::Request::ReadAt {
                    token: 9,
                    offset: 7,
                }),
                "03 09 07",
            ),
            (
                encoded(&Ok::<_, String>(bytes::Bytes::from_static(&[7]))),
                "00 01 07",
            ),
        ),
        (
            "LINKS",
            8,
            (encoded(&BTreeSet::from([3_u64])), "01 03"),
            (encoded(&links), "02 02 01 05 06 03 00"),
        ),
        (
            "CLOCK",
            9,
            (encoded(&()), ""),
            (
                encoded(&crate::observation::clock::Reading {
                    wall: 5,
                    agreed: Some(6),
                }),
                "05 01 06",
            ),
        ),
        (
            "SIZES",
            10,
            (encoded(&()), ""),
            (encoded(&BTreeMap::from([(7_u64, 9_u64)])), "01 07 09"),
        ),
        (
            "CONDITION",
            17,
            (encoded(&()), ""),
            (
                encoded(&(crate::node::monitor::PeerReport::default(), condition)),
                "00 00 00 00 01 01 03 01 07 01 01 02 01 61 01 01 05 01 07 03 08 09 02 00",
            ),
        ),
        row_of_vitals(),
    ]
}

/// Protocol rule M19: the vitals of a node have a fixed encoding.
fn row_of_vitals() -> Row {
    use crate::Labelled;
    use crate::data::health::{CredentialExpiry, CrlInUse, Symptom, Vitals};

    let vitals = Vitals {
        is_ready: Some(false),
        symptoms: vec![Symptom {
            reason: Labelled::parse("a"),
            detail: "b".to_owned(),
            groups: vec![name("a/1")],
        }],
        data_bytes: Some(7),
        free_bytes: None,
        expiries: vec![CredentialExpiry {
            part: Labelled::parse("ca"),
            seconds_left: 9,
            is_near: true,
        }],
        credential_error: Some("c".to_owned()),
        crls: Some(vec![CrlInUse {
            scope_hash: "d".to_owned(),
            this_update: 5,
            revoked: 2,
            revoked_hash: "e".to_owned(),
        }]),
    };
    let bytes = "01 00 01 01 61 01 62 01 03 612f31 01 07 00 01 02 6361 09 01 01 01 63 \
                 01 01 01 64 05 02 01 65";
    ("VITALS", 18, (encoded(&()), ""), (encoded(&vitals), bytes))
}

fn copy_progress() -> crate::data::health::CopyProgress {
    use crate::data::health::{CopyProgress, CopyStage};

    CopyProgress::new(7, CopyStage::Loading, (8, 9), Duration::from_secs(2))
}

fn row_of_outcome() -> Row {
    use crate::requests::forward::{Awaited, parked};

    assert_eq!(hex(&parked(9, Awaited::Majority)), "060900000000000000");
    let parked = parked(9, Awaited::StateMachine);
    assert_eq!(hex(&parked), "050900000000000000");
    let ticket = (parked[1..].to_vec(), "0900000000000000");
    ("OUTCOME", 0x10c, ticket, (done(7_u64), "00 07"))
}

fn row_of_batch() -> Row {
    use crate::requests::forward::batch::{Commands, put_response};
    use crate::requests::forward::{Awaited, parked};

    let command = (Duration::from_millis(258), value(&"a".to_owned()).into());
    let batch = Commands {
        reply_bytes_max: 1 << 16,
        commands: vec![command; 2],
    };
    let mut reply = BytesMut::new();
    put_response(&mut reply, Ok(&parked(9, Awaited::StateMachine)));
    let refusal = quicraft_transport::Refusal::new(quicraft_transport::RefusalCode::TooLarge, "b");
    put_response(&mut reply, Err(&refusal));
    (
        "PROPOSE_MANY",
        0x10d,
        (
            batch.encode().to_vec(),
            "00000100 02010000 03000000 00a161 02010000 03000000 00a161",
        ),
        (
            reply.to_vec(),
            "ffffffff 09000000 050900000000000000 04000000 01000000 62",
        ),
    )
}

fn row_of_preparation() -> Row {
    let goal = GroupGoal::new(node(), Some(GroupRole::Voter));
    let not_taken: Result<_, GroupRefusal> = Ok(Changed {
        step: GroupStep::AwaitLag { entries: None },
        leader: 1,
        voters: vec![1],
        learners: vec![4],
    });
    (
        "PREPARE",
        0x10e,
        (encoded(&goal), "04 01 03 613a31 00 00 01 00 00"),
        (done(not_taken), "00 00 03 00 01 01 01 01 04"),
    )
}

/// Protocol rule M18: a value follows two messages of a repair.
#[test]
fn additions_to_the_messages_of_a_repair() {
    let newest = crate::group::NewestLogs {
        usable: None,
        outvoted: Some(bytes::Bytes::from_static(&[8])),
    };
    let newest = BTreeMap::from([(7_u64, newest)]);
    assert_eq!(hex(&encoded(&newest)), "010700010108");
    assert_eq!(hex(&encoded(&BTreeSet::from([7_u64]))), "0107");
}

fn rows_of_repairs() -> [Row; 4] {
    use crate::cluster::Holding;
    use crate::cluster::operations::repair::messages::{Inspect, Inspection, TakeOver};

    let position = || bytes::Bytes::from_static(&[8]);
    let inspect = Inspect {
        lost: [4].into(),
        is_final: true,
        positions: [(7, vec![position()])].into(),
    };
    let state = crate::plan::repair::ReplicaState {
        position: position(),
        last_index: Some(9),
        voters: vec![[2].into()],
        can_vote: true,
        is_outvoted: true,
    };
    let holdings = [Holding::Nothing, Holding::Pending, Holding::Contradicted];
    assert_eq!(hex(&encoded(&holdings)), "000102");
    let running = Holding::Running(state.clone());
    let inspection = Inspection {
        connected: None,
        replicas: [(7, Ok((state, vec![0])))].into(),
    };
    let heads = vec![crate::data::backup::GroupHead::empty(
        name("a/1"),
        GroupId::new(7),
    )];
    let take_over = TakeOver {
        operation: 3,
        positions: [(7, position())].into(),
    };
    [
        (
            "INSPECT",
            11,
            (encoded(&inspect), "01 04 01 01 07 01 01 08"),
            (
                encoded(&inspection),
                "00 01 07 00 01 08 01 09 01 01 02 01 01 00",
            ),
        ),
        (
            "BACKUP_CONTENTS",
            12,
            (encoded(&3_u64), "03"),
            (encoded(&heads), "01 03 612f31 07 00 00 00 00"),
        ),
        (
            "TAKE_OVER",
            13,
            (encoded(&take_over), "03 01 07 01 08"),
            (encoded(&()), ""),
        ),
        (
            "HOLDING",
            19,
            (encoded(&(name("a/1"), 7_u64)), "03 612f31 07"),
            (encoded(&running), "03 01 08 01 09 01 01 02 01"),
        ),
    ]
}

fn row_of_whereabouts() -> Row {
    (
        "WHEREABOUTS",
        20,
        (encoded(&7_u64), "07"),
        (
            encoded(&Some("1.2.3.4:5".to_owned())),
            "01 09 312e322e332e343a35",
        ),
    )
}

fn row_of_opened() -> Row {
    (
        "OPENED",
        23,
        (encoded(&GroupName::meta()), "04 6d657461"),
        (encoded(&()), ""),
    )
}

fn row_of_evidence() -> Row {
    use crate::cluster::evidence::Evidence;
    use crate::cluster::evidence::Replica::{Failed, FailedBefore, Running, Starting, Unused};

    let evidence = Evidence {
        release: 3,
        declared: Some([("a".to_owned(), 4)].into()),
        last_declared: [("b".to_owned(), 2)].into(),
        replicas: (5..)
            .zip([Running, Starting, Failed, FailedBefore, Unused])
            .collect(),
    };
    (
        "EVIDENCE",
        22,
        (encoded(&()), ""),
        (
            encoded(&evidence),
            "03 01 01 01 61 04 01 01 62 02 05 0500 0601 0702 0803 0904",
        ),
    )
}

fn row_of_diagnostics() -> Row {
    (
        "DIAGNOSTICS",
        21,
        (encoded(&"a"), "01 61"),
        (encoded(&Some("b")), "01 01 62"),
    )
}

fn check(rows: &[Row], source: &'static str) {
    let found = rows
        .iter()
        .map(|(name, _, question, answer)| (*name, hex(&question.0), hex(&answer.0)));
    let golden = rows.iter().map(|(name, _, question, answer)| {
        (
            *name,
            question.1.replace(' ', ""),
            answer.1.replace(' ', ""),
        )
    });
    assert_eq!(found.collect::<Vec<_>>(), golden.collect::<Vec<_>>());
    let shown: Vec<_> = rows
        .iter()
        .map(|(name, number, ..)| (*name, *number))
        .collect();
    let known: Vec<_> = methods(source)
        .filter(|(name, _)| *name != "FIRST")
        .collect();
    assert_eq!(known, shown, "a method has no golden bytes");
}

/// Protocol rules M1, M2, M8, M12: every request to a group, and its response, has a fixed encoding.
#[test]
fn every_method_of_a_group_has_golden_bytes() {
    let rows = [
        rows_of_groups(),
        rows_of_comparisons(),
        vec![row_of_outcome(), row_of_batch(), row_of_preparation()],
    ]
    .concat();
    check(&rows, include_str!("requests/forward/wire.rs"));
    let dry_run = GroupGoal::new(node(), None).dry();
    has_bytes(&dry_run, "04 01 03 613a31 00 00 00 01");
    let answers = [
        (Answer::Done(7_u64), "00 07"),
        (Answer::NotLeader(None), "01 00"),
        (Answer::NotLeader(Some(3)), "01 01 03"),
        (Answer::NotNow("a".to_owned()), "02 01 61"),
        (Answer::Unknown("b".to_owned()), "03 01 62"),
        (Answer::Failed("c".to_owned()), "04 01 63"),
    ];
    for (answer, golden) in answers {
        let bytes = answer.encode().unwrap();
        assert_eq!(hex(&bytes), golden.replace(' ', ""), "{answer:?}");
    }
}

/// Protocol rules M1, M3, M4, M6, M18, M20, M22, M27: every request to a node, and its response, has a fixed encoding.
#[test]
fn every_method_of_a_node_has_golden_bytes() {
    let mut rows = rows_of_nodes();
    rows.extend(rows_of_exports_and_probes());
    rows.extend(rows_of_repairs());
    rows.push(row_of_whereabouts());
    rows.push(row_of_diagnostics());
    rows.push(row_of_evidence());
    rows.push(row_of_opened());
    rows.sort_by_key(|row| row.1);
    check(&rows, include_str!("requests/control.rs"));
    assert_eq!(CONTROL.get(), u64::MAX);
    all_variants(&[
        (
            Identity::Empty {
                configured: BTreeSet::from([1, 2]),
                forced: true,
            },
            "00 02 01 02 01",
        ),
        (
            Identity::Starting { uid: 1 << 127 },
            "01 fe00000000000000000000000000000080",
        ),
        (
            Identity::Cluster {
                uid: 7,
                standing: None,
                seated: false,
            },
            "02 07 00 00",
        ),
    ]);
    all_variants(&[
        (Seated::Done { floor: 300 }, "00 fb2c01"),
        (Seated::Refused(MetaRefusal::NotFounded), "01 01"),
    ]);
}

/// Protocol rule M1: the steps, refusals and actions of a group have a fixed encoding.
#[test]
fn steps_refusals_and_actions_have_golden_bytes() {
    all_variants(&[
        (GroupStep::Done, "00"),
        (GroupStep::Settle, "01"),
        (GroupStep::AddLearner, "02"),
        (GroupStep::AwaitLag { entries: None }, "03 00"),
        (GroupStep::AwaitLag { entries: Some(9) }, "03 01 09"),
        (GroupStep::Promote, "04"),
        (GroupStep::Demote, "05"),
        (GroupStep::MoveLeader { to: 2 }, "06 02"),
        (GroupStep::Remove, "07"),
        (GroupStep::SetNode, "08"),
    ]);
    let lagging = GroupRefusal::Lagging {
        node: 3,
        entries: Some(9),
    };
    let kept = GroupRefusal::NotTransferred {
        to: 3,
        leader: Some(2),
        waited: Duration::new(5, 6),
    };
    let invalid = GroupRefusal::InvalidNode {
        reason: "a".to_owned(),
    };
    all_variants(&[
        (GroupRefusal::LastVoter { node: 3 }, "00 03"),
        (GroupRefusal::NotVoter { node: 3 }, "01 03"),
        (lagging, "02 03 01 09"),
        (kept, "03 03 01 02 05 06"),
        (invalid, "04 01 61"),
        (GroupRefusal::VotersChanged, "05"),
        (
            GroupRefusal::NoRoomForCopy {
                leader: 1,
                missing: 9,
            },
            "06 01 09",
        ),
    ]);
    all_variants(&[(GroupRole::Voter, "00"), (GroupRole::Learner, "01")]);
    all_variants(&[
        (GroupAction::Snapshot, "00"),
        (GroupAction::Purge { upto: 9 }, "01 09"),
        (GroupAction::Elect, "02"),
        (GroupAction::StepDown, "03"),
    ]);
    all_variants(&[
        (ActionOutcome::Snapshot { index: 9 }, "00 09"),
        (ActionOutcome::Purged { upto: 9 }, "01 09"),
        (
            ActionOutcome::Leads {
                term: "3".to_owned(),
            },
            "02 01 33",
        ),
        (ActionOutcome::SteppedDown { leader: 2 }, "03 02"),
        (
            ActionOutcome::Nothing {
                reason: "a".to_owned(),
            },
            "04 01 61",
        ),
    ]);
}

fn new_group() -> NewGroup {
    NewGroup {
        name: name("a/1"),
        id: Some(9),
        voters: BTreeSet::from([1, 2]),
        learners: BTreeSet::from([4]),
        founder: 2,
    }
}

/// Returns the meta commands that concern a single group, with their golden bytes.
fn commands_about_a_group() -> Vec<(MetaCommand, &'static str)> {
    let group = || name("a/1");
    vec![
        (
            MetaCommand::CreateGroup(new_group()),
            "08 03 612f31 01 09 02 01 02 01 04 02",
        ),
        (
            MetaCommand::GroupFounded {
                group: group(),
                id: 9,
            },
            "09 03 612f31 09",
        ),
        (
            MetaCommand::NewFounder {
                group: group(),
                id: 9,
                founder: 2,
            },
            "0a 03 612f31 09 02",
        ),
        (
            MetaCommand::RemoveGroup {
                group: group(),
                id: 9,
            },
            "0b 03 612f31 09",
        ),
        (
            MetaCommand::Zones(ZoneCommand::Label {
                node: 4,
                zone: None,
            }),
            "0c 00 04 00",
        ),
        (MetaCommand::Reset(Box::default()), "0d 00 00 00 00 00"),
        (MetaCommand::Protocol(7), "10 07"),
        (
            MetaCommand::Operation(OperationCommand::Retire(Vec::new())),
            "11 04 00",
        ),
        (
            MetaCommand::Named(NamedCommand::Abandon { number: 5 }),
            "12 03 05",
        ),
        (MetaCommand::Release(ReleaseCommand::Hold), "0e 00"),
        (MetaCommand::Release(ReleaseCommand::Offer(2)), "0e 01 02"),
        (
            MetaCommand::Release(ReleaseCommand::Activate(2)),
            "0e 02 02",
        ),
        (
            MetaCommand::Replication(ReplicationCommand::Pause(true)),
            "0f 01 01",
        ),
    ]
}

/// Protocol rule M11: replication commands, and the state that they produce, have a fixed encoding.
#[test]
fn replication_has_golden_bytes() {
    let (from, to, stage) = (Some(1), None, MoveStage::Removing);
    let (moving, voters) = (ReplicaMove { from, to, stage }, BTreeSet::from([1, 2]));
    all_variants(&[
        (MoveStage::Adding, "00"),
        (MoveStage::Demoting, "01"),
        (MoveStage::Removing, "02"),
    ]);
    all_variants(&[
        (MoveStep::Begin { voters, from, to }, "00 02 01 02 01 01 00"),
        (MoveStep::Advance(moving), "01 01 01 00 02"),
        (MoveStep::Cancel(moving), "02 01 01 00 02"),
    ]);
    let (family, replicas) = ("a".to_owned(), 3);
    let steps = vec![(name("a/1"), MoveStep::Cancel(moving))];
    all_variants(&[
        (
            ReplicationCommand::Factor { family, replicas },
            "00 01 61 03",
        ),
        (ReplicationCommand::Pause(true), "01 01"),
        (ReplicationCommand::Vacate { node: 4 }, "02 04"),
        (
            ReplicationCommand::Steps(steps),
            "03 01 03 612f31 02 01 01 00 02",
        ),
    ]);
    let state = MetaState {
        replication: Some(Replication {
            factors: BTreeMap::from([("a".to_owned(), 3)]),
            is_paused: true,
            vacating: BTreeSet::from([4]),
            moves: BTreeMap::from([(name("a/1"), moving)]),
        }),
        ..MetaState::default()
    };
    let marker = "fdfcffffffffffffff".repeat(2);
    let stored = "01 01 01 61 03 01 01 04 01 03 612f31 01 01 00 02";
    has_bytes(
        &(state, 9_u8),
        &format!("00 00 00 00 02 {marker} {stored} 09"),
    );
}

/// Protocol rule M14: the troubles of replicas have a fixed encoding.
#[test]
fn troubles_have_golden_bytes() {
    all_variants(&[
        (Trouble::Behind, "00"),
        (Trouble::Stuck, "01"),
        (Trouble::Outvoted, "02"),
        (Trouble::Full, "03"),
        (Trouble::Failed, "04"),
    ]);
}

/// Protocol rule M16: the intents, stages and outcomes of operations have a fixed encoding.
#[test]
fn intents_have_golden_bytes() {
    let (record, groups, role) = (node(), GroupSelection::All, GroupRole::Learner);
    let (family, intent) = (|| "a".to_owned(), Intent::Remove { node: 4 });
    let rebuild = Intent::Rebuild {
        group: name("a/1"),
        node: 4,
        role,
        source: 2,
        is_trusted: true,
    };
    all_variants(&[
        (
            Intent::Add {
                record,
                groups,
                role,
            },
            "00 04 01 03 613a31 00 00 00 01",
        ),
        (intent, "01 04"),
        (
            Intent::Replace {
                old: 3,
                new: node(),
            },
            "02 03 04 01 03 613a31 00 00",
        ),
        (rebuild, "03 03 612f31 04 01 02 01"),
        (Intent::Drain { node: 4, boot: 9 }, "04 04 09"),
        (Intent::Create { family: family() }, "05 01 61"),
        (Intent::Retire { family: family() }, "06 01 61"),
        (
            Intent::Repair {
                nodes: [4].into(),
                backup: Some((2, family())),
            },
            "07 01 04 01 02 01 61",
        ),
    ]);
    all_variants(&[
        (Stage::Begun, "00"),
        (Stage::Deleting, "01"),
        (Stage::Copying, "02"),
        (Stage::Leaving, "03"),
    ]);
    all_variants(&[
        (Outcome::Done, "00"),
        (Outcome::Cancelled, "01"),
        (Outcome::Failed(family()), "02 01 61"),
    ]);
}

/// Protocol rule M16: the commands of operations, and the state that they produce, have a fixed
/// encoding.
#[test]
fn operations_have_golden_bytes() {
    let (id, stage, outcome) = (7, Stage::Leaving, Outcome::Cancelled);
    let intent = Intent::Remove { node: 4 };
    let operation = Operation {
        id,
        intent: intent.clone(),
        stage,
    };
    all_variants(&[
        (OperationCommand::Begin { seen: 6, intent }, "00 06 01 04"),
        (
            OperationCommand::Advance {
                id,
                from: Stage::Begun,
                to: stage,
            },
            "01 07 00 03",
        ),
        (OperationCommand::End { id, outcome }, "02 07 01"),
        (
            OperationCommand::Create(vec![NewGroup::new(name("a/1"), [2])]),
            "03 01 03 612f31 00 01 02 00 02",
        ),
        (
            OperationCommand::Retire(vec![(name("a/1"), 9)]),
            "04 01 03 612f31 09",
        ),
        (
            OperationCommand::Continue {
                id,
                sources: [(9, 2)].into(),
            },
            "05 07 01 09 02",
        ),
    ]);
    let state = MetaState {
        operations: Operations {
            last_id: id,
            running: vec![operation.clone()],
            ended: [(operation, Outcome::Done)].into(),
            repaired: [(
                9,
                crate::data::operations::Repaired {
                    operation: 6,
                    source: 2,
                },
            )]
            .into(),
        },
        ..MetaState::default()
    };
    let (marker, stored) = (
        "fdfaffffffffffffff".repeat(2),
        "07 01 07 01 04 03 01 07 01 04 03 00 01 09 06 02",
    );
    has_bytes(
        &(state, 9_u8),
        &format!("00 00 00 00 02 {marker} 01 {stored} 09"),
    );
}

/// Protocol rule M26: the read replicas in the cluster state have a fixed encoding.
#[test]
fn read_replicas_have_golden_bytes() {
    let state = MetaState {
        read_replicas: [4].into(),
        ..MetaState::default()
    };
    let marker = "fdf9ffffffffffffff".repeat(2);
    has_bytes(
        &(state, 9_u8),
        &format!("00 00 00 00 02 {marker} 01 01 04 09"),
    );
}

fn policy() -> ZonePolicy {
    ZonePolicy::leaders_in(["z".parse().unwrap()])
}

#[test]
fn zone_commands_have_golden_bytes() {
    let (node, zone) = (4, "z".parse().ok());
    let (groups, policy, successor) = (GroupSelection::All, policy(), Some(5));
    let assign = ZoneCommand::Assign {
        group: name("a/1"),
        voters: BTreeSet::from([1, 2]),
        node,
        role: SpreadRole::Standby,
    };
    all_variants(&[
        (ZoneCommand::Label { node, zone }, "00 04 01 01 7a"),
        (ZoneCommand::Policy { groups, policy }, "01 00 01 01 7a 01"),
        (ZoneCommand::Vacate { node, successor }, "02 04 01 05"),
        (assign, "03 03 612f31 02 01 02 04 01"),
    ]);
    all_variants(&[
        (SpreadRole::Voter, "00"),
        (SpreadRole::Standby, "01"),
        (SpreadRole::Released, "02"),
    ]);
}

/// Later releases must be able to read the `meta` group's log.
#[test]
fn commands_of_the_meta_group_have_golden_bytes() {
    let group = || name("a/1");
    let mut commands = vec![
        (
            MetaCommand::Found {
                uid: 7,
                founder: NodeRecord::new(1, ["a:1"])
                    .pinned([0xee; 32])
                    .with_data("zone"),
                joining: vec![node()],
                meta: NewGroup::new(name("meta"), [1]).numbered(1),
                groups: vec![new_group()],
            },
            "00 07 01 01 03 613a31 01 \
             eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee 04 7a6f6e65 \
             01 04 01 03 613a31 00 00 04 6d657461 01 01 01 01 00 01 \
             01 03 612f31 01 09 02 01 02 01 04 02",
        ),
        (MetaCommand::Seat { node: 4 }, "01 04"),
        (
            MetaCommand::Join {
                record: node(),
                groups: GroupSelection::All,
                role: GroupRole::Learner,
            },
            "02 04 01 03 613a31 00 00 00 01",
        ),
        (MetaCommand::Joined { node: 4 }, "03 04"),
        (MetaCommand::Leave { node: 4 }, "04 04"),
        (MetaCommand::Left { node: 4 }, "05 04"),
        (
            MetaCommand::Move {
                node: 4,
                addresses: vec!["b:2".to_owned()],
            },
            "06 04 01 03 623a32",
        ),
        (
            MetaCommand::Place {
                node: 4,
                groups: GroupSelection::Some([group()].into()),
                role: None,
            },
            "07 04 01 01 03 612f31 00",
        ),
    ];
    commands.extend(commands_about_a_group());
    all_variants(&commands);
    all_variants(&[
        (GroupSelection::All, "00"),
        (GroupSelection::Some([group()].into()), "01 01 03 612f31"),
    ]);
    all_variants(&[
        (MetaReply::Done, "00"),
        (MetaReply::Refused(MetaRefusal::NotFounded), "01 01"),
    ]);
}

#[test]
fn refusals_of_the_meta_group_have_golden_bytes() {
    let group = || name("a/1");
    let text = || "a".to_owned();
    all_variants(&[
        (MetaRefusal::Founded { uid: 7 }, "00 07"),
        (MetaRefusal::NotFounded, "01"),
        (MetaRefusal::Invalid(text()), "02 01 61"),
        (MetaRefusal::UnknownNode { node: 4 }, "03 04"),
        (
            MetaRefusal::Standing {
                node: 4,
                standing: NodeStanding::Removed,
            },
            "04 04 03",
        ),
        (
            MetaRefusal::AddressTaken {
                node: 4,
                address: text(),
                holder: 2,
            },
            "05 04 01 61 02",
        ),
        (
            MetaRefusal::OtherAddress {
                node: 4,
                known: text(),
            },
            "06 04 01 61",
        ),
        (MetaRefusal::UnknownGroup { group: group() }, "07 03 612f31"),
        (MetaRefusal::GroupExists { group: group() }, "08 03 612f31"),
        (
            MetaRefusal::NumberTaken {
                group: group(),
                id: 9,
            },
            "09 03 612f31 09",
        ),
        (
            MetaRefusal::LastVoter {
                group: group(),
                node: 4,
            },
            "0a 03 612f31 04",
        ),
        (
            MetaRefusal::Unfounded {
                group: group(),
                node: 4,
            },
            "0b 03 612f31 04",
        ),
        (
            MetaRefusal::Founder {
                group: group(),
                node: 4,
            },
            "0c 03 612f31 04",
        ),
        (MetaRefusal::Meta { group: group() }, "0d 03 612f31"),
    ]);
    all_variants(&[
        (NodeStanding::Joining, "00"),
        (NodeStanding::Member, "01"),
        (NodeStanding::Leaving, "02"),
        (NodeStanding::Removed, "03"),
    ]);
}

/// Returns a state that has none of the optional parts.
fn plain_state() -> MetaState {
    let entry = NodeEntry {
        record: node(),
        standing: NodeStanding::Member,
        seated: true,
    };
    let record = GroupRecord {
        id: 9,
        voters: BTreeSet::from([1, 2]),
        learners: BTreeSet::from([4]),
        founder: 2,
        founded: true,
    };
    MetaState {
        uid: 7,
        nodes: BTreeMap::from([(4, entry)]),
        groups: BTreeMap::from([(name("a/1"), record)]),
        meta: Some(name("meta")),
        retired: BTreeSet::from([8]),
        zones: None,
        release: None,
        is_restored: false,
        replication: None,
        protocol: None,
        operations: Operations::default(),
        read_replicas: BTreeSet::new(),
        named: NamedState::default(),
    }
}

/// The snapshots of the `meta` group have a fixed encoding.
#[test]
fn states_have_golden_bytes() {
    let state = plain_state();
    let released = "07 01 04 04 01 03 613a31 00 00 01 01 \
                    01 03 612f31 09 02 01 02 01 04 02 01 01 04 6d657461";
    has_bytes(&state, &format!("{released} 01 08"));
    // An application may store its own data after the state.
    has_bytes(&(state.clone(), 1_u8), &format!("{released} 01 08 01"));
    let group = GroupZones {
        policy: policy(),
        voters: 3,
        standby: BTreeSet::from([4]),
    };
    let zones = Some(Zones {
        nodes: BTreeMap::from([(4, "z".parse().unwrap())]),
        groups: BTreeMap::from([(name("a/1"), group)]),
        policy: ZonePolicy::default(),
        vacating: BTreeSet::from([2]),
    });
    let (active, is_held) = (2, true);
    let release = Some(ReleaseState { active, is_held });
    let (has_zones, has_release) = (
        "fdffffffffffffffff".repeat(2),
        "fdfeffffffffffffff".repeat(2),
    );
    let stored = "01 01 04 01 7a 01 03 612f31 01 01 7a 01 03 01 04 00 01 01 02";
    for (zones, release, golden) in [
        (zones.clone(), None, format!("03 08 {has_zones} {stored}")),
        (None, release, format!("03 08 {has_release} 01 02 01")),
        (
            zones,
            release,
            format!("05 08 {has_zones} {has_release} {stored} 01 02 01"),
        ),
    ] {
        let state = MetaState {
            zones,
            release,
            ..state.clone()
        };
        has_bytes(&(state, 9_u8), &format!("{released} {golden} 09"));
    }
    let (is_restored, marker) = (true, "fd fdffffffffffffff fd fdffffffffffffff");
    let state = MetaState {
        release,
        is_restored,
        ..state
    };
    let golden = format!("{released} 05 08 {has_release} {marker} 01 02 01");
    has_bytes(&state, &golden);
    let (protocol, has_protocol) = (Some(7), "fdfbffffffffffffff".repeat(2));
    let golden = format!("{released} 07 08 {has_release} {marker} {has_protocol} 01 02 01 01 07");
    has_bytes(&MetaState { protocol, ..state }, &golden);
}

/// Protocol rule M27.
#[test]
fn named_shards_have_golden_bytes() {
    let begin = |token| NamedCommand::Begin {
        group: NewGroup::new(name("t"), [4]),
        attempt: Attempt { creator: 4, token },
    };
    let number = 1;
    let publish = NamedCommand::Publish {
        number,
        name: "é".to_owned(),
    };
    let commands = [
        (begin(6), "00 01 74 00 01 04 00 04 04 06"),
        (NamedCommand::Founded { number }, "01 01"),
        (publish, "02 01 02 c3a9"),
        (NamedCommand::Abandon { number }, "03 01"),
    ];
    all_variants(&commands);

    // A learner of every group may not vote in a new one.
    let mut state = plain_state();
    for record in state.groups.values_mut() {
        record.learners.clear();
    }
    let meta = crate::Meta::restored(state);
    for command in commands
        .map(|(command, _)| command)
        .into_iter()
        .chain([begin(7)])
    {
        assert_eq!(meta.apply(&MetaCommand::Named(command)), MetaReply::Done);
    }
    let state = meta.state();
    let pending = "01 02 03 742f32 fd02863ba101000000 01 04 00 04 00 04 07";
    has_bytes(
        &state.named,
        &format!("02 01 01 74 01 02 c3a9 01 {pending}"),
    );
    let marker = "fdf8ffffffffffffff".repeat(2);
    let end = format!("0308{marker}01{}09", hex(&encoded(&state.named)));
    let followed = (MetaState::clone(&state), 9_u8);
    let bytes = hex(&encoded(&followed));
    assert!(bytes.ends_with(&end), "{bytes}");
    has_bytes(&followed, &bytes);
}

#[test]
fn later_requests_for_snapshots_have_golden_bytes() {
    let (token, group, id) = (9, name("a/1"), 4);
    let request = crate::cluster::inspection::exports::Request::OpenLocal { token, group, id };
    assert_eq!(*encoded(&request), *b"\x02\x09\x03a/1\x04");
    let offset = 5;
    let request = crate::cluster::inspection::exports::Request::ReadAt { token, offset };
    assert_eq!(*encoded(&request), [3, 9, 5]);
}

#[test]
fn session_tables_have_golden_bytes() {
    let mut sessions = SessionTable::new(SessionLimits::default());
    let id = CommandId {
        client: 5,
        opened: 6,
        sequence: 1,
    };
    has_bytes(&id, "05 06 01");
    sessions.apply(id, 7, || 8_u64).unwrap();
    has_bytes(&sessions, "fb0004 40 00 01 05 07 01 01 01 08");
}

fn status() -> GroupStatus {
    GroupStatus {
        name: name("a/1"),
        id: GroupId::new(9),
        failure: Some("x".to_owned()),
        term: "T3-N1".to_owned(),
        leader: Some(1),
        voters: vec![1, 2],
        learners: vec![4],
        last_log_index: Some(5),
        applied_index: Some(4),
        snapshot_index: None,
        since_quorum: Some(Duration::new(1, 2)),
    }
}

/// The expected encoding of [`report`], which covers the node, its host machine, its groups, its
/// links and its timing warnings.
const REPORT: &str = "01 07 05 01 01 03 01 01 61 01 62 \
     01 68 01 6f 01 31 01 78 02 03 04 05 01 30 \
     01 03 612f31 09 01 01 78 05 54332d4e31 01 01 02 01 02 01 04 01 05 01 04 00 01 01 02 \
     01 03 06 00 01 01 02 01 01 03 01 02 04 05 00 \
     01 02 03 04 676f6e65 07 00 01 03 613a31 01 00 08 01 04 49444c45 09 00 \
     01 02 00 01 00 02 00 00 06 00 07 00 03 00 04 00 05";

fn report() -> NodeReport {
    let follower = FollowerReport {
        node: 2,
        liveness: Liveness::Dead,
        matched: Some(3),
        lag_entries: Some(2),
        lag: Duration::new(4, 5),
        since_acked: None,
    };
    let group = GroupReport {
        status: status(),
        term: Some(3),
        dead_after: Duration::new(6, 0),
        followers: Some(vec![follower]),
    };
    let link = LinkReport {
        peer: 2,
        standing: LinkStanding::Down("gone".to_owned()),
        since: Duration::new(7, 0),
        address: Some("a:1".to_owned()),
        round_trip: Some(Duration::new(0, 8)),
        last_close: Some(("IDLE".to_owned(), Duration::new(9, 0))),
    };
    NodeReport {
        node: 1,
        uid: 7,
        boot: 5,
        standing: Some(NodeStanding::Member),
        formation: FormationStage::Formed,
        pending: BTreeMap::from([("a".to_owned(), "b".to_owned())]),
        host: host(),
        groups: vec![group],
        links: vec![link],
        timing: vec![timing_warning()],
    }
}

/// The warning's type belongs to the transport, so its fields are set after it has been created.
fn timing_warning() -> TimingWarning {
    let mut warning =
        TimingWarning::of(2, &crate::raft_config::lan(), Duration::from_secs(1)).unwrap();
    let [round_trip, interval, advised, min, max] = [1, 2, 3, 4, 5].map(Duration::from_nanos);
    (warning.round_trip, warning.heartbeat) = (round_trip, interval);
    warning.why = heartbeat();
    let advice = &mut warning.advice;
    (advice.heartbeat, advice.election_min, advice.election_max) = (advised, min, max);
    warning
}

fn host() -> HostFacts {
    let text = str::to_owned;
    HostFacts {
        name: text("h"),
        os: text("o"),
        os_version: text("1"),
        arch: text("x"),
        cpus: 2,
        memory_total: 3,
        memory_used: 4,
        process_memory: 5,
        version: text("0"),
    }
}

fn heartbeat() -> UnsafeTiming {
    UnsafeTiming::Heartbeat {
        interval: Duration::new(0, 6),
        needed: Duration::new(0, 7),
    }
}

/// Protocol rule M1: the enums in a node's report have a fixed encoding.
#[test]
fn report_enums_have_golden_bytes() {
    all_variants(&[
        (Liveness::Alive, "00"),
        (Liveness::Dead, "01"),
        (Liveness::Unknown, "02"),
    ]);
    let text = || "a".to_owned();
    all_variants(&[
        (LinkStanding::Idle, "00"),
        (LinkStanding::Up, "01"),
        (LinkStanding::Dialling, "02"),
        (LinkStanding::Down(text()), "03 01 61"),
        (LinkStanding::Parked(text()), "04 01 61"),
        (LinkStanding::Other, "05"),
    ]);
    all_variants(&[
        (FormationStage::Idle, "00"),
        (FormationStage::Asking, "01"),
        (FormationStage::Forming, "02"),
        (FormationStage::Formed, "03"),
        (FormationStage::Failed, "04"),
    ]);
    let election = UnsafeTiming::Election {
        timeout_min: Duration::new(1, 2),
        needed: Duration::new(3, 4),
    };
    all_variants(&[
        (heartbeat(), "00 00 06 00 07"),
        (election, "01 01 02 03 04"),
    ]);
}
