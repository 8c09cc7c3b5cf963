//! Whatever a command's type is, every node applies the same value or the command is refused.

use bytes::Bytes;
use quicraft_manager::RequestError;
use quicraft_tests::sim::LIMIT;
use quicraft_transport::Event;
use quicraft_transport::frame::Versions;
use tokio::time::timeout;

use super::typed_cluster::{Cell, Command, TypedCluster, TypedGroup, once, put};

fn blob() -> Command {
    Command::Set(Cell::Blob(Bytes::from_static(b"abc")))
}

async fn has_applied(group: &TypedGroup, index: u64) {
    let wait = group.raft().wait(Some(LIMIT));
    let applied = wait
        .applied_index_at_least(Some(index), "the command")
        .await;
    applied.expect("the command is replicated");
}

/// Proposes `command` on the leader and on a follower, and asserts that every node applies
/// `expected` both times.
async fn all_apply(
    nodes: &TypedCluster,
    groups: &[TypedGroup],
    command: &Command,
    expected: &Command,
) {
    for proposer in &groups[..2] {
        let written = proposer.propose(command.clone(), once()).await;
        let index = written.expect("written").log_id.index;
        for (node, group) in (1..).zip(groups) {
            has_applied(group, index).await;
            assert_eq!(
                nodes.applied(node).pop(),
                Some(format!("{expected:?}")),
                "node {node}"
            );
        }
    }
}

/// Asserts that the leader and a follower refuse `command`, and that the group continues.
async fn is_refused(nodes: &TypedCluster, groups: &[TypedGroup], command: &Command, advice: &str) {
    let before = nodes.applied(1).len();
    for proposer in &groups[..2] {
        let error = proposer
            .propose(command.clone(), once())
            .await
            .expect_err("refused");
        assert!(matches!(error, RequestError::Unsendable { .. }), "{error}");
        assert!(error.to_string().contains(advice), "{error}");
    }
    assert_eq!(nodes.applied(1).len(), before);
    all_apply(nodes, groups, &put("next", None), &put("next", None)).await;
}

/// R19: MessagePack preserves none of these commands.
#[tokio::test(start_paused = true)]
async fn followers_apply_the_same_command_as_their_leader() {
    let (nodes, groups) = TypedCluster::with_group(TypedCluster::spec(3)).await;
    for command in [blob(), Command::Count(30_000), Command::Clear(Some(None))] {
        all_apply(&nodes, &groups, &command, &command).await;
    }
}

#[tokio::test(start_paused = true)]
async fn field_that_is_not_serialized_reaches_no_state_machine() {
    let (nodes, groups) = TypedCluster::with_group(TypedCluster::spec(3)).await;
    let (command, expected) = (Command::Trace { span: 7 }, Command::Trace { span: 0 });
    all_apply(&nodes, &groups, &command, &expected).await;
}

#[tokio::test(start_paused = true)]
async fn command_that_no_encoding_preserves_is_refused() {
    let (nodes, groups) = TypedCluster::with_group(TypedCluster::spec(3)).await;
    for command in [Command::Set(Cell::Large(1)), Command::Count(u128::MAX)] {
        is_refused(&nodes, &groups, &command, "serde_json").await;
    }
}

/// R19: the commands that protocol version 4 can represent are still accepted.
#[tokio::test(start_paused = true)]
async fn command_that_needs_json_is_refused_while_a_node_uses_version_4() {
    let mut spec = TypedCluster::spec(3);
    spec.versions
        .insert(3, Versions::new(3, 4).expect("a range"));
    let (nodes, groups) = TypedCluster::with_group(spec).await;
    is_refused(&nodes, &groups, &blob(), "upgrade").await;
    let clear = Command::Clear(Some(None));
    all_apply(&nodes, &groups, &clear, &clear).await;
}

/// R19: openraft's `client_write` cannot be refused, so the leader reports the entry instead.
#[tokio::test(start_paused = true)]
async fn entry_that_no_encoding_preserves_is_reported_and_not_replicated() {
    let (nodes, groups) = TypedCluster::with_group(TypedCluster::spec(3)).await;
    let mut events = nodes.cluster.node(1).transport.events();
    let reported = async {
        while !matches!(
            events.recv().await.expect("no event is lost"),
            Event::EntryUndecodable { .. }
        ) {}
    };
    tokio::select! {
        written = groups[0].raft().client_write(Command::Set(Cell::Large(1))) => {
            panic!("the entry must not be committed: {written:?}");
        }
        reported = timeout(LIMIT, reported) => reported.expect("the entry is reported"),
    }
    for node in 1..=3 {
        assert!(nodes.applied(node).iter().all(|it| it.starts_with("Put")));
    }
}

/// Node 2 runs release 1, which drops the new field `ttl` from its log. It then becomes the leader
/// and replicates its copy to node 3. The replicas agree because the application follows the guide,
/// and sets the field only once `lowest_release` allows it.
#[tokio::test(start_paused = true)]
async fn new_field_that_waits_for_the_lowest_release_is_never_stripped() {
    let mut spec = TypedCluster::spec(3);
    spec.releases = [(1, 2), (2, 1), (3, 2)].into();
    let nodes = TypedCluster::start(spec).await;
    let (first, _old, third) = (
        nodes.open(1).await,
        nodes.open_old(2).await,
        nodes.open(3).await,
    );
    nodes.bootstrap(&first).await;
    let [one, two, three] = [1, 2, 3].map(|node| nodes.cluster.address(node).ip());
    nodes.cluster.switch.partition(&[three], &[one, two]);
    let lowest = nodes.cluster.node(1).transport.lowest_release();
    assert_eq!(lowest, Some(1));
    let ttl = (lowest >= Some(2)).then_some(30);
    first
        .propose(put("lock", ttl), once())
        .await
        .expect("written");
    nodes.cluster.switch.heal();
    nodes.cluster.switch.partition(&[one], &[two, three]);
    let next = third.propose(put("next", None), once().idempotent()).await;
    let next = next.expect("written");
    assert_eq!(next.leader, 2);
    nodes.cluster.switch.heal();
    for group in [&first, &third] {
        has_applied(group, next.log_id.index).await;
    }
    assert_eq!(nodes.applied(1), nodes.applied(3));
}
