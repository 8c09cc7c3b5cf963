//! Creating and deleting groups on selected nodes of a running cluster.

use std::time::Duration;

use quicraft_manager::{
    ChangeOptions, ClusterError, GroupName, GroupOperations as _, GroupRole, GroupSelection,
    MetaRefusal, NewGroup, RaftManager, RequestOptions,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, meta_name, orders};
use quicraft_tests::raft::{Command, TypeConfig};
use quicraft_tests::sim::LIMIT;
use quicraft_transport::GroupId;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn queue() -> GroupName {
    GroupName::parse("queue/7").expect("a name")
}

fn deadline() -> Instant {
    Instant::now() + LIMIT
}

/// Returns the nodes on which `group` is open.
fn hosts(cluster: &ManagedCluster, group: &GroupName) -> Vec<u64> {
    cluster.members(group).into_keys().collect()
}

async fn create(manager: &RaftManager, group: NewGroup) -> Result<(), ClusterError> {
    manager.create_group(group, deadline()).await
}

/// Returns the group ID that the cluster assigned to `group`.
fn number(cluster: &ManagedCluster, group: &GroupName) -> u64 {
    cluster.node(1).state().groups[group].id
}

async fn write(cluster: &ManagedCluster, node: u64, body: &str) {
    let hosted = cluster
        .members(&queue())
        .remove(&node)
        .expect("the group is open");
    let options = RequestOptions::until(deadline());
    let written = hosted.group.propose(Command::new(body.to_owned()), options);
    written.await.expect("the group has a leader");
}

/// Node 1 creates a group on nodes 2 and 3. The group is written to locally and remotely, then
/// deleted.
#[tokio::test(start_paused = true)]
async fn group_is_created_and_deleted_on_the_chosen_nodes() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(1).manager;
    let group = NewGroup::new(queue(), [2, 3]);
    create(manager, group.clone()).await.expect("created");
    create(manager, group.clone())
        .await
        .expect("creating is idempotent");
    let both = |cluster: &ManagedCluster| hosts(cluster, &queue()) == [2, 3];
    cluster
        .until(LIMIT, "the group is open on both nodes", both)
        .await;
    write(&cluster, 3, "a").await;
    let id = number(&cluster, &queue());
    let far = manager.remote_group::<TypeConfig>(queue(), GroupId::new(id), || vec![2, 3]);
    let written = far.propose(Command::new("b"), RequestOptions::until(deadline()));
    written.await.expect("the remote proposal succeeds");

    let deleted = manager.delete_group(&queue(), deadline()).await;
    deleted.expect("deleted");
    let again = manager.delete_group(&queue(), deadline()).await;
    again.expect("deleting is idempotent");
    let nowhere = |cluster: &ManagedCluster| hosts(cluster, &queue()).is_empty();
    cluster.until(LIMIT, "the group is closed", nowhere).await;
    assert_eq!(hosts(&cluster, &orders(0)), [1, 2, 3]);

    // The name can be reused for a new, empty group, but the group ID cannot.
    create(manager, group.clone()).await.expect("created again");
    assert!(number(&cluster, &queue()) > id);
    write(&cluster, 2, "c").await;
    let machine = cluster.members(&queue())[&2].machine.clone();
    let applied: Vec<_> = machine.applied();
    assert_eq!(
        applied.len(),
        1,
        "the new group has no data from the deleted one"
    );
    let taken = NewGroup::new(orders(9), [1]).numbered(id);
    let error = create(manager, taken)
        .await
        .expect_err("the group ID was already used");
    let ClusterError::Refused(MetaRefusal::NumberTaken { id: refused, .. }) = error else {
        panic!("{error:?}");
    };
    assert_eq!(refused, id);
}

/// Invalid requests are refused with an error that names the problem.
#[tokio::test(start_paused = true)]
async fn invalid_group_requests_are_refused() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(2).manager;
    let nowhere = NewGroup::new(queue(), []);
    let stranger = NewGroup::new(queue(), [1, 4]);
    let other = NewGroup::new(orders(0), [1]);
    for (group, why) in [
        (nowhere, "no voter"),
        (stranger, "node 4"),
        (other, "orders/0"),
    ] {
        let error = create(manager, group).await.expect_err(why);
        assert!(error.to_string().contains(why), "{error}");
    }
    let error = manager.delete_group(&meta_name(), deadline()).await;
    let error = error.expect_err("the meta group cannot be deleted");
    assert!(error.to_string().contains("meta"), "{error}");
    assert_eq!(hosts(&cluster, &queue()), Vec::<u64>::new());
}

/// The response to a deletion is lost. Before the deletion is retried, another node creates a group
/// with the same name and writes to it.
#[tokio::test(start_paused = true)]
async fn retried_deletion_spares_a_new_group_with_the_same_name() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(1).manager;
    let group = NewGroup::new(queue(), [1]);
    create(manager, group.clone()).await.expect("created");
    let asker = cluster.node(2).manager.clone();
    let deleting = tokio::spawn(async move { asker.delete_group(&queue(), deadline()).await });
    let mut states = cluster.node(1).meta.meta().changes();
    let gone = states.wait_for(|state| !state.groups.contains_key(&queue()));
    let gone = timeout(LIMIT, gone).await.expect("in time");
    drop(gone.expect("still running"));
    let host = |node: u64| cluster.address(node).ip();
    cluster.switch.partition(&[host(2)], &[host(1), host(3)]);
    create(manager, group).await.expect("created again");
    write(&cluster, 1, "new").await;
    // The response could still arrive until the link is lost.
    let lost = |it: &ManagedCluster| it.node(2).link(1).links == 0;
    cluster.until(LIMIT, "the link is lost", lost).await;
    assert!(
        !deleting.is_finished(),
        "the response arrived despite the partition"
    );
    cluster.switch.heal();
    let deleted = deleting.await.expect("it does not panic");
    deleted.expect("the first one is gone");
    assert!(cluster.node(1).state().groups.contains_key(&queue()));
    assert_eq!(cluster.members(&queue())[&1].bodies(), ["new"]);
}

/// One group's disk hangs on its bootstrap node, which keeps serving other groups. The group counts
/// as bootstrapped only once its membership is on disk. Otherwise a power loss would leave it
/// empty, with no node to bootstrap it.
#[tokio::test(start_paused = true)]
async fn hanging_log_does_not_block_other_groups() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = cluster.node(2).manager.clone();
    let log = cluster.node(1).log(GroupId::new(9));
    log.set_flush_delay(1_000 * LIMIT);
    let hanging = NewGroup::new(queue(), [1]).numbered(9);
    let created = manager.create_group(hanging.clone(), Instant::now() + 10 * SECOND);
    created.await.expect_err("the membership is not on disk");
    let other = NewGroup::new(orders(9), [1]);
    create(&manager, other).await.expect("created");
    log.set_flush_delay(Duration::ZERO);
    log.lose_power();
    cluster.crash(1);
    cluster.begin(1).await;
    create(&manager, hanging)
        .await
        .expect("the group is eventually bootstrapped");
    write(&cluster, 1, "a").await;
}

/// A node is partitioned while opening a group, and misses the group's deletion. It must not
/// bootstrap the group, or it would accept writes that are then lost.
#[tokio::test(start_paused = true)]
async fn partitioned_node_does_not_bootstrap_a_group() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(1).manager;
    cluster.node(3).opened.delay(&queue(), 12 * SECOND);
    let group = NewGroup::new(queue(), [3]);
    let soon = Instant::now() + 5 * SECOND;
    let created = manager.create_group(group, soon).await;
    created.expect_err("the group is not open yet");
    let host = |node: u64| cluster.address(node).ip();
    cluster.switch.partition(&[host(3)], &[host(1), host(2)]);
    let deleted = manager.delete_group(&queue(), deadline()).await;
    deleted.expect("deleted");
    let open = |it: &ManagedCluster| hosts(it, &queue()) == [3];
    cluster.until(LIMIT, "the group is open", open).await;
    sleep(10 * SECOND).await;
    let status = cluster.members(&queue())[&3].group.status();
    assert_eq!(status.last_log_index, None, "{status:?}");
    cluster.switch.heal();
    let nowhere = |it: &ManagedCluster| hosts(it, &queue()).is_empty();
    cluster.until(LIMIT, "the group is closed", nowhere).await;
}

/// A node fails to delete a group's data. It retries, reports the reason in the meantime, and does
/// not open a new group of the same name on the old log.
#[tokio::test(start_paused = true)]
async fn failed_deletion_of_group_data_is_retried() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(1).manager;
    let group = NewGroup::new(queue(), [1, 2]);
    create(manager, group.clone()).await.expect("created");
    let both = |cluster: &ManagedCluster| hosts(cluster, &queue()) == [1, 2];
    cluster
        .until(LIMIT, "the group is open on both nodes", both)
        .await;
    write(&cluster, 1, "old").await;
    cluster.node(2).opened.refuse(&queue());
    let deleted = manager.delete_group(&queue(), deadline()).await;
    deleted.expect("deleted");
    // Recreate the group immediately, so that the node may only ever see the new one.
    create(manager, group)
        .await
        .expect("node 1 bootstraps the group");
    let first = |cluster: &ManagedCluster| hosts(cluster, &queue()) == [1];
    cluster.until(LIMIT, "the old one is closed", first).await;
    let node = &cluster.node(2).manager;
    let waited = node.wait_for_cluster_formation(LIMIT).await;
    let Err(ClusterError::NotFormed { pending, .. }) = waited else {
        panic!("{waited:?}");
    };
    let problem = &pending["group queue/7"];
    assert!(problem.contains("on purpose"), "{problem}");
    assert_eq!(hosts(&cluster, &queue()), [1]);
    cluster.node(2).opened.allow(&queue());
    cluster
        .until(LIMIT, "the group is open on both nodes", both)
        .await;
    write(&cluster, 2, "new").await;
    let machine = cluster.members(&queue())[&2].machine.clone();
    assert_eq!(machine.applied().len(), 1, "no data from the deleted group");
}

/// A node crashes before it can delete a group's data. After restarting, it does not use that data
/// for a new group of the same name.
#[tokio::test(start_paused = true)]
async fn leftover_data_of_a_deleted_group_is_not_reused() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let group = NewGroup::new(queue(), [1, 2]);
    let both = |cluster: &ManagedCluster| hosts(cluster, &queue()) == [1, 2];
    let manager = cluster.node(1).manager.clone();
    create(&manager, group.clone()).await.expect("created");
    cluster
        .until(LIMIT, "the group is open on both nodes", both)
        .await;
    write(&cluster, 1, "old").await;
    cluster.node(2).opened.refuse(&queue());
    let deleted = manager.delete_group(&queue(), deadline()).await;
    deleted.expect("deleted");
    let nowhere = |cluster: &ManagedCluster| hosts(cluster, &queue()).is_empty();
    cluster.until(LIMIT, "the group is closed", nowhere).await;
    cluster.crash(2);
    create(&manager, group)
        .await
        .expect("node 1 bootstraps the group");
    cluster.begin(2).await;
    cluster
        .until(LIMIT, "the group is open on both nodes", both)
        .await;
    write(&cluster, 2, "new").await;
    for (node, member) in cluster.members(&queue()) {
        assert_eq!(member.bodies(), ["new"], "node {node}");
    }
}

/// A node leaves a group but cannot delete the data yet. The caller does not wait for the deletion,
/// and the node retries by itself.
#[tokio::test(start_paused = true)]
async fn group_data_is_eventually_deleted_after_leaving() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let node = cluster.node(3);
    node.opened.refuse(&orders(0));
    let groups = GroupSelection::Some([orders(0)].into());
    let options = ChangeOptions::until(deadline());
    let left = cluster.node(1).manager.place(3, groups, None, &options);
    left.await.expect("the node is removed from the group");
    assert_eq!(hosts(&cluster, &orders(0)), [1, 2]);
    assert_eq!(node.stored(), 2);
    node.opened.allow(&orders(0));
    let destroyed = |cluster: &ManagedCluster| cluster.node(3).stored() == 1;
    cluster
        .until(LIMIT, "the group data is deleted", destroyed)
        .await;
}

/// A node is removed from a group during a partition, so it cannot be notified. It finds out once
/// the partition heals.
#[tokio::test(start_paused = true)]
async fn node_removed_during_a_partition_closes_the_group_later() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let host = |node: u64| cluster.address(node).ip();
    cluster.switch.partition(&[host(3)], &[host(1), host(2)]);
    let groups = GroupSelection::Some([orders(0)].into());
    let options = ChangeOptions::until(deadline());
    let left = cluster.node(1).manager.place(3, groups, None, &options);
    left.await.expect("the node is removed from the group");
    assert_eq!(hosts(&cluster, &orders(0)), [1, 2, 3]);
    cluster.switch.heal();
    let ended = |it: &ManagedCluster| hosts(it, &orders(0)) == [1, 2] && it.node(3).stored() == 1;
    cluster
        .until(LIMIT, "node 3 has closed the group", ended)
        .await;
    assert_eq!(hosts(&cluster, &orders(1)), [1, 2, 3]);
}

/// Opening a group takes longer than `change_timeout`. The attempt is not restarted, and other
/// groups do not wait for it.
#[tokio::test(start_paused = true)]
async fn slowly_opening_group_opens_without_blocking_others() {
    let mut spec = ManagedSpec::new([1, 2, 3], 1);
    spec.manager.change_timeout = 5 * SECOND;
    let cluster = ManagedCluster::formed(spec).await;
    let manager = &cluster.node(1).manager;
    cluster.node(3).opened.delay(&queue(), 12 * SECOND);
    let begun = Instant::now();
    let group = NewGroup::new(queue(), [1, 2, 3]);
    create(manager, group).await.expect("created");
    create(manager, NewGroup::new(orders(9), [3]))
        .await
        .expect("created");
    assert!(begun.elapsed() < 3 * SECOND, "{:?}", begun.elapsed());
    assert_eq!(hosts(&cluster, &queue()), [1, 2]);
    let all = |it: &ManagedCluster| hosts(it, &queue()) == [1, 2, 3];
    cluster
        .until(LIMIT, "the group is open on every node", all)
        .await;
    assert!(begun.elapsed() < 13 * SECOND, "{:?}", begun.elapsed());
}

/// A group that does not open within `change_timeout` gives up its slot to the next group.
#[tokio::test(start_paused = true)]
async fn group_that_never_opens_does_not_block_others() {
    let mut spec = ManagedSpec::new([1, 2, 3], 1);
    (spec.manager.change_timeout, spec.manager.parallelism) = (5 * SECOND, 1);
    let cluster = ManagedCluster::formed(spec).await;
    let manager = &cluster.node(1).manager;
    cluster.node(3).opened.delay(&queue(), 1_000 * LIMIT);
    for group in [
        NewGroup::new(queue(), [1, 2, 3]),
        NewGroup::new(orders(9), [3]),
    ] {
        create(manager, group).await.expect("created");
    }
    assert_eq!(hosts(&cluster, &queue()), [1, 2]);
}

/// A node is removed from a group and added back while it is still opening the group. It keeps that
/// replica, because opening would otherwise start over and other members may already depend on it.
#[tokio::test(start_paused = true)]
async fn group_reassigned_while_opening_is_kept() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(1).manager;
    cluster.node(3).opened.delay(&queue(), 12 * SECOND);
    let begun = Instant::now();
    let group = NewGroup::new(queue(), [1, 2, 3]);
    create(manager, group).await.expect("created");
    let groups = GroupSelection::Some([queue()].into());
    for role in [None, Some(GroupRole::Voter)] {
        let options = ChangeOptions::until(deadline());
        let placed = manager.place(3, groups.clone(), role, &options).await;
        placed.unwrap_or_else(|error| panic!("{role:?}: {error}"));
    }
    assert_eq!(hosts(&cluster, &queue()), [1, 2, 3]);
    assert!(begun.elapsed() < 15 * SECOND, "{:?}", begun.elapsed());
}

/// A node leaves a group while its state machine has a backlog that takes longer than
/// `shutdown_timeout` to apply. The data is deleted only after the state machine stops, so that
/// nothing is written afterwards.
#[tokio::test(start_paused = true)]
async fn group_data_is_deleted_after_the_last_entry_is_applied() {
    const WRITES: usize = 15;
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    assert!(cluster.spec().manager.shutdown_timeout < 15 * SECOND);
    let manager = &cluster.node(1).manager;
    let group = NewGroup::new(queue(), [1, 2, 3]);
    create(manager, group).await.expect("created");
    let all = |it: &ManagedCluster| hosts(it, &queue()) == [1, 2, 3];
    cluster
        .until(LIMIT, "the group is open on every node", all)
        .await;
    let machine = cluster.members(&queue())[&3].machine.clone();
    machine.set_stall(SECOND);
    for number in 0..WRITES {
        write(&cluster, 1, &number.to_string()).await;
    }
    let groups = GroupSelection::Some([queue()].into());
    let options = ChangeOptions::until(deadline());
    let left = manager.place(3, groups, None, &options);
    left.await.expect("the node is removed from the group");
    assert!(machine.applied().len() < WRITES, "nothing is queued");
    let destroyed = |it: &ManagedCluster| it.node(3).stored() == 1;
    cluster
        .until(LIMIT, "the group data is deleted", destroyed)
        .await;
    let applied = machine.applied().len();
    sleep(LIMIT).await;
    assert_eq!(machine.applied().len(), applied);
}

/// A node can request its own placement in a group, even though the replica that it immediately
/// opens knows no members yet.
#[tokio::test(start_paused = true)]
async fn node_can_add_itself_to_a_group() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let group = NewGroup::new(queue(), [1]);
    let created = create(&cluster.node(1).manager, group).await;
    created.expect("created");
    write(&cluster, 1, "a").await;
    let groups = GroupSelection::Some([queue()].into());
    for (node, role) in [(2, GroupRole::Voter), (3, GroupRole::Learner)] {
        let (manager, options) = (
            &cluster.node(node).manager,
            ChangeOptions::until(deadline()),
        );
        let placed = manager
            .place(node, groups.clone(), Some(role), &options)
            .await;
        placed.unwrap_or_else(|error| panic!("node {node}: {error}"));
    }
    for (node, hosted) in cluster.members(&queue()) {
        let status = hosted.group.status();
        assert_eq!(
            (status.voters, status.learners),
            (vec![1, 2], vec![3]),
            "node {node}"
        );
    }
    write(&cluster, 2, "b").await;
}

/// Returns whether every replica of `group` has applied `writes` commands and lists exactly these
/// learners.
fn learned(cluster: &ManagedCluster, group: &GroupName, learners: &[u64], writes: usize) -> bool {
    cluster.members(group).values().all(|member| {
        let status = member.group.status();
        status.learners == learners && member.bodies().len() == writes
    })
}

/// Learners named when a group is created receive its log.
#[tokio::test(start_paused = true)]
async fn a_new_group_has_its_learners() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 0)).await;
    let mut group = NewGroup::new(queue(), [1]);
    group.learners = [2, 3].into();
    let manager = &cluster.node(2).manager;
    create(manager, group).await.expect("created");
    write(&cluster, 1, "a").await;
    let all = |it: &ManagedCluster| hosts(it, &queue()) == [1, 2, 3];
    cluster
        .until(LIMIT, "the group is open on every node", all)
        .await;
    let learned = |it: &ManagedCluster| learned(it, &queue(), &[2, 3], 1);
    cluster
        .until(LIMIT, "both learners have the log", learned)
        .await;
}

/// The cluster's bootstrap node may be a learner in the data groups.
#[tokio::test(start_paused = true)]
async fn bootstrap_node_is_a_learner_where_it_does_not_vote() {
    let mut spec = ManagedSpec::new([1, 2, 3], 2);
    spec.learners = vec![1];
    let cluster = ManagedCluster::formed(spec).await;
    for group in &cluster.spec().groups {
        assert_eq!(hosts(&cluster, group), [1, 2, 3]);
        assert!(learned(&cluster, group, &[1], 0), "{group}");
    }
}

/// This happens when a cluster is scaled in just after it starts.
#[tokio::test(start_paused = true)]
async fn node_is_removed_only_after_bootstrapping_its_groups() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    cluster.node(3).opened.delay(&queue(), 3 * SECOND);
    let manager = &cluster.node(1).manager;
    let created = create(
        manager,
        NewGroup::new(queue(), [1, 2, 3]).bootstrapped_by(3),
    );
    let removed = async {
        let is_noted = |it: &ManagedCluster| it.node(1).state().groups.contains_key(&queue());
        cluster
            .until(LIMIT, "the group is recorded in meta", is_noted)
            .await;
        assert!(!cluster.node(1).state().groups[&queue()].founded);
        let options = ChangeOptions::until(deadline());
        manager.remove_node(3, &options).await
    };
    let (created, removed) = tokio::join!(created, removed);
    created.expect("created");
    removed.expect("removed once the group was bootstrapped");
    let moved = |it: &ManagedCluster| hosts(it, &queue()) == [1, 2];
    cluster
        .until(LIMIT, "the group is open on the other nodes", moved)
        .await;
}
