//! Whatever the types of commands and responses are, they arrive unchanged or are refused.

use bytes::Bytes;
use quicraft_transport::Event;

use super::typed::{
    Cell, Command, Response, ResponseKind, Tagged, TypedCluster, TypedGroup, Types, deposit,
    group_spec, put,
};
use super::*;

const BLOB: Command = Command::Set(Cell::Blob(Bytes::from_static(b"abc")));
const ID: CommandId = CommandId {
    client: u128::MAX / 3,
    opened: 1,
    sequence: 1,
};

/// Proposes `command` on the leader and on a follower, and asserts that every node applies
/// `expected` both times.
async fn all_apply(
    nodes: &TypedCluster,
    groups: &[TypedGroup],
    command: Command,
    expected: Command,
) {
    for proposer in &groups[..2] {
        let written = proposer.propose(command.clone(), once()).await.unwrap();
        for (node, group) in (1..).zip(groups) {
            until!(group.status().applied_index >= Some(written.log_id.index));
            assert_eq!(nodes.applied(node).pop(), Some(format!("{expected:?}")));
        }
    }
}

/// Asserts that the leader and a follower refuse `command`, and that the group continues.
async fn is_refused(nodes: &TypedCluster, groups: &[TypedGroup], command: Command, advice: &str) {
    let before = nodes.applied(1).len();
    for proposer in &groups[..2] {
        let error = proposer.propose(command.clone(), once()).await.unwrap_err();
        assert_matches!(error, RequestError::Unsendable { .. });
        assert_says(error, advice);
    }
    assert_eq!(nodes.applied(1).len(), before);
    all_apply(nodes, groups, put("next", None), put("next", None)).await;
}

/// Protocol rule R19: MessagePack preserves none of the first three commands. The last has one of
/// the manager's own types inside a `#[serde(tag)]` enum.
#[tokio::test(start_paused = true)]
async fn followers_apply_the_same_command_as_their_leader() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let (count, clear) = (Command::Count(30_000), Command::Clear(Some(None)));
    for command in [BLOB, count, clear, deposit(ID)] {
        all_apply(&nodes, &groups, command.clone(), command).await;
    }
}

#[tokio::test(start_paused = true)]
async fn field_that_is_not_serialized_reaches_no_state_machine() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let [command, expected] = [7, 0].map(|span| Command::Trace { span });
    all_apply(&nodes, &groups, command, expected).await;
}

#[tokio::test(start_paused = true)]
async fn command_with_a_field_that_is_read_but_not_written_is_refused() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let command = Command::Login { password: Some(7) };
    let checked = nodes.cluster.node(1).transport.check_command(&command);
    assert_says(checked.unwrap_err(), "password");
    is_refused(&nodes, &groups, command, "password").await;
}

#[tokio::test(start_paused = true)]
async fn command_that_no_encoding_preserves_is_refused() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    for command in [Command::Set(Cell::Large(1)), Command::Count(u128::MAX)] {
        is_refused(&nodes, &groups, command, "serde_json").await;
    }
}

/// Protocol rule R19: openraft's `client_write` cannot be refused, so the leader reports the entry
/// instead.
#[tokio::test(start_paused = true)]
async fn entry_that_no_encoding_preserves_is_reported_and_not_replicated() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let is_report = |event: &Event| matches!(event, Event::EntryUndecodable { .. });
    tokio::select! {
        biased;
        _ = nodes.cluster.node(1).event(is_report) => {}
        written = groups[0].raft().client_write(Command::Set(Cell::Large(1))) => {
            panic!("the entry must not be committed: {written:?}");
        }
    }
    for node in 1..=3 {
        assert!(nodes.applied(node).iter().all(|it| it.starts_with("Put")));
    }
}

/// Node 2 runs release 1, which lacks the new field `ttl`. It then becomes the leader and replicates
/// its copy to node 3. Nothing is refused, because the application follows the guide, and sets the
/// field only once `lowest_release` allows it.
#[tokio::test(start_paused = true)]
async fn new_field_that_waits_for_the_lowest_release_is_never_stripped() {
    let nodes = TypedCluster::start(3, |it| it.releases = [(1, 2), (2, 1), (3, 2)].into()).await;
    let (first, _old, third) = join!(nodes.open(1), nodes.open_old(2), nodes.open(3));
    nodes.bootstrap(&first).await;
    let cluster = &nodes.cluster;
    cluster.isolate(3);
    let lowest = cluster.node(1).transport.lowest_release();
    assert_eq!(lowest, Some(1));
    let ttl = (lowest >= Some(2)).then_some(30);
    first.propose(put("lock", ttl), once()).await.unwrap();

    cluster.heal();
    cluster.isolate(1);
    let next = third.propose(put("next", None), once().idempotent());
    let next = next.await.unwrap();
    assert_eq!(next.leader, 2);
    cluster.heal();
    for group in [first, third] {
        until!(group.status().applied_index >= Some(next.log_id.index));
    }
    assert_eq!(nodes.applied(1), nodes.applied(3));
}

#[tokio::test(start_paused = true)]
async fn older_node_refuses_a_new_field_as_a_leader_and_as_a_follower() {
    new_field_is_refused(|spec| spec.releases = [(1, 2), (2, 1), (3, 2)].into()).await;
}

#[tokio::test(start_paused = true)]
async fn older_node_refuses_a_new_field_without_release_numbers() {
    new_field_is_refused(|_| {}).await;
}

/// Protocol rule R19: node 2 runs the old release, and the application sets the new field too early.
async fn new_field_is_refused(releases: fn(&mut ManagedSpec)) {
    let nodes = TypedCluster::start(3, releases).await;
    let (first, old, _third) = join!(nodes.open(1), nodes.open_old(2), nodes.open(3));
    nodes.bootstrap(&first).await;
    let manager = nodes.cluster.manager(1);

    manager.transfer(first.name(), 2, soon()).await.unwrap();
    let written = first.propose(put("plain", None), once()).await.unwrap();
    assert_eq!(written.leader, 2);
    let error = first.propose(put("lock", Some(30)), once()).await;
    assert_says(error.unwrap_err(), "ttl");

    manager.transfer(first.name(), 1, soon()).await.unwrap();
    let is_report = |event: &Event| matches!(event, Event::EntryUndecodable { .. });
    let (_, written) = join!(
        nodes.cluster.node(2).event(is_report),
        first.propose(put("lock", Some(30)), once())
    );
    assert!(old.status().last_log_index < Some(written.unwrap().log_id.index));
}

/// Protocol rule M1: node 3 is down, and node 4 runs a release that cannot decode one entry. It
/// responds to heartbeats and lacks only a few entries, but the group could not commit with it as a
/// voter. It may have stopped before or after the entry that made it a learner.
#[tokio::test(start_paused = true)]
async fn learner_that_cannot_decode_an_entry_is_not_promoted() {
    for is_added_first in [false, true] {
        let nodes = TypedCluster::start(4, |_| {}).await;
        let (first, _second) = join!(nodes.open(1), nodes.open(2));
        nodes.bootstrap(&first).await;
        let (old, goal) = (nodes.open_old(4).await, nodes.cluster.goal(4, VOTER));
        let step = async || first.change(goal.clone(), soon()).await.unwrap().step;
        if is_added_first {
            assert_eq!(step().await, GroupStep::AddLearner);
        }
        let undecodable = first.propose(Command::Respond(ResponseKind::Done), once());
        let index = undecodable.await.unwrap().log_id.index;
        if !is_added_first {
            assert_eq!(step().await, GroupStep::AddLearner);
        }
        until!(old.status().last_log_index == Some(index - 1));

        // This write lets the leader hear of the learner's progress.
        first.propose(put("more", None), once()).await.unwrap();
        let mut lags = Vec::new();
        for _ in 0..10 {
            lags.push(assert_matches!(step().await, GroupStep::AwaitLag { entries } => entries));
        }
        assert!(lags.iter().any(|&lag| lag > Some(0)), "{lags:?}");
        assert_eq!(first.status().voters, [1, 2, 3]);
        first.propose(put("next", None), once()).await.unwrap();
    }
}

/// Protocol rule M1: even an idempotent command is applied only once.
#[tokio::test(start_paused = true)]
async fn response_that_cannot_be_encoded_causes_no_retry() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let command = Command::Respond(ResponseKind::Unencodable);
    let proposed = groups[1].propose(command, once().idempotent()).await;
    assert_matches!(proposed, Err(RequestError::Unknown { .. }));
    assert_says(proposed.unwrap_err(), "was applied, but");
    assert_eq!(nodes.applied(1)[1..], ["Respond(Unencodable)"]);
}

/// Protocol rule M2: the large responses of the batch exceed a frame together.
#[tokio::test(start_paused = true)]
async fn each_command_of_a_batch_gets_its_own_response_whatever_the_others_are() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let large = quicraft_transport::TransportConfig::default().frame_bytes_max / 2;
    let lengths = [1, large, 0, large + 1, 2];
    let proposed = lengths.map(|length| {
        let kind = match length {
            0 => ResponseKind::Unencodable,
            _ => ResponseKind::Text(length),
        };
        groups[1].propose(Command::Respond(kind), once())
    });
    for (length, proposed) in lengths.into_iter().zip(join_all(proposed).await) {
        match length {
            0 => assert_says(proposed.unwrap_err(), "was applied, but"),
            _ => assert!(
                proposed.unwrap().response == Response::Value(Some("x".repeat(length).into()))
            ),
        }
    }
    assert_eq!(nodes.applied(1).len(), 1 + lengths.len());
}

/// Protocol rule R19: MessagePack does not distinguish this response from `None`.
#[tokio::test(start_paused = true)]
async fn optional_json_null_reaches_the_caller() {
    let (nodes, groups) = TypedCluster::with_group(|_| {}).await;
    let command = Command::Respond(ResponseKind::Null);
    let response = groups[1].propose(command, once()).await.unwrap().response;
    assert_eq!(response, Response::Value(Some(serde_json::Value::Null)));
    assert_eq!(nodes.applied(1)[1..], ["Respond(Null)"]);
}

#[tokio::test(start_paused = true)]
async fn cluster_forms_if_its_commands_are_tagged() {
    let nodes = TypedCluster::start(3, |_| {}).await;
    for (node, machine) in (1..).zip(nodes.machines) {
        let (manager, spec) = (
            nodes.cluster.manager(node),
            nodes.cluster.cluster_spec(node),
        );
        let factory = group_factory(|_, _, _| async { Ok(()) }, |_, _| async { Ok(()) });
        let meta = machine.read(|recorder| recorder.meta.clone());
        let group = group_spec(meta_name(), machine);
        let started = manager.initialize_cluster::<Types, _, _, _>(spec, meta, group, factory);
        started.await.unwrap();
    }
    nodes.cluster.all_formed().await;
}

/// Applications store these IDs as JSON in their snapshots. Inside a tag, serde_json rounds a large
/// number before the ID is decoded, which must be an error.
#[test]
fn id_in_json_is_exact_or_an_error() {
    let json = serde_json::to_string(&ID).unwrap();
    let expected = format!(r#"{{"client":{},"opened":1,"sequence":1}}"#, ID.client);
    assert_eq!(json, expected);
    assert_eq!(serde_json::from_str::<CommandId>(&json).unwrap(), ID);
    let json = serde_json::to_string(&Tagged::Deposit { id: ID, cents: 1 }).unwrap();
    let decoded = serde_json::from_str::<Tagged>(&json);
    assert_says(decoded.unwrap_err(), "128-bit ID");
}
