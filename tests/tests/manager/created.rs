//! Creating and deleting groups on selected nodes of a running cluster.

use super::*;

/// Describes `orders/0` with these voters.
fn on(voters: &[u64]) -> NewGroup {
    NewGroup::new(orders(0), voters.iter().copied())
}

/// Forms a cluster of three nodes, and creates `orders/0` on `voters`.
async fn with_group_on(voters: &[u64]) -> ManagedCluster {
    let cluster = ManagedCluster::of(3, 0).await;
    cluster.create(1, on(voters)).await.unwrap();
    until!(cluster.hosts(0) == voters);
    cluster
}

fn is_recorded(cluster: &ManagedCluster) -> bool {
    cluster.node(1).state().groups.contains_key(&orders(0))
}

#[tokio::test(start_paused = true)]
async fn group_is_created_and_deleted_on_the_chosen_nodes() {
    let cluster = with_group_on(&[2, 3]).await;
    let (manager, other) = (cluster.manager(1), NewGroup::new(orders(1), [1, 2, 3]));
    cluster.create(1, other).await.unwrap();
    // Creating and deleting are idempotent.
    cluster.create(1, on(&[2, 3])).await.unwrap();
    cluster.write(3, "a").await;
    let id = cluster.replica(2).id();
    let remote = manager.remote_group::<TypeConfig>(orders(0), id, || vec![2, 3]);
    remote.propose(Command::new("b"), once()).await.unwrap();
    cluster.delete(1).await;
    cluster.delete(1).await;
    until!(cluster.hosts(0).is_empty());
    assert_eq!(cluster.hosts(1), [1, 2, 3]);

    // The name can be reused for a new, empty group, but the group ID cannot.
    cluster.create(1, on(&[2, 3])).await.unwrap();
    cluster.write(2, "c").await;
    assert!(cluster.replica(2).id().get() > id.get());
    assert_eq!(cluster.applied(2), ["c"]);
    let reused = NewGroup::new(orders(9), [1]).numbered(id.get());
    let error = cluster.create(1, reused).await.unwrap_err();
    let refusal = assert_matches!(error, ClusterError::Refused(refusal) => refusal);
    assert_matches!(refusal, MetaRefusal::NumberTaken { id: it, .. } if it == id.get());
}

#[tokio::test(start_paused = true)]
async fn deleted_group_leaves_the_record_of_logs() {
    let cluster = with_group_on(&[2, 3]).await;
    let id = cluster.replica(2).id();
    let transport = cluster.manager(2).transport();
    until!(transport.had_log(id));
    cluster.delete(1).await;
    until!(!transport.had_log(id));
}

#[tokio::test(start_paused = true)]
async fn invalid_group_requests_are_refused() {
    let cluster = ManagedCluster::of(3, 1).await;
    for (group, why) in [
        (NewGroup::new(orders(1), []), "no voter"),
        (NewGroup::new(orders(1), [1, 4]), "node 4"),
        (on(&[1]), "orders/0"),
    ] {
        assert_says(cluster.create(2, group).await.unwrap_err(), why);
    }
    let deleted = cluster.manager(2).delete_group(&meta_name(), soon()).await;
    assert_says(deleted.unwrap_err(), "meta");
    assert!(cluster.hosts(1).is_empty());
}

/// A follower with a slow state machine applies the second deletion long after the leader has.
#[tokio::test(start_paused = true)]
async fn deletion_is_visible_on_the_calling_node_when_the_call_returns() {
    let cluster = ManagedCluster::of(3, 2).await;
    cluster.transfer(1, &meta_name(), 1).await;
    cluster.node(2).meta.set_stall(500 * MS);
    let manager = cluster.manager(2);
    let delete = async |group| {
        manager.delete_group(&group, soon()).await.unwrap();
        assert!(!manager.cluster_state().unwrap().groups.contains_key(&group));
    };
    join!(delete(orders(0)), delete(orders(1)));
}

/// The response to a deletion is lost. Before the deletion is retried, another node creates a group
/// with the same name and writes to it.
#[tokio::test(start_paused = true)]
async fn retried_deletion_spares_a_new_group_with_the_same_name() {
    let cluster = with_group_on(&[1]).await;
    let manager = cluster.manager(2).clone();
    let deleting = tokio::spawn(async move { manager.delete_group(&orders(0), soon()).await });
    let mut states = cluster.node(1).meta.meta().changes();
    let deleted = states.wait_for(|state| !state.groups.contains_key(&orders(0)));
    drop(within(deleted).await.unwrap());
    cluster.isolate(2);
    cluster.create(1, on(&[1])).await.unwrap();
    cluster.write(1, "new").await;
    // The response could still arrive until the link is lost.
    cluster.node(2).link_down(1).await;
    assert!(!deleting.is_finished());

    cluster.heal();
    deleting.await.unwrap().unwrap();
    assert!(is_recorded(&cluster));
    assert_eq!(cluster.applied(1), ["new"]);
}

/// A group counts as bootstrapped only once its membership is on disk. Otherwise a power loss would
/// leave it empty, with no node to bootstrap it.
#[tokio::test(start_paused = true)]
async fn hanging_log_does_not_block_other_groups() {
    let mut cluster = ManagedCluster::of(3, 0).await;
    let (log, hanging) = (cluster.node(1).log(GroupId::new(9)), on(&[1]).numbered(9));
    log.set_flush_delay(1_000 * LIMIT);
    cluster.create(2, hanging.clone()).await.unwrap_err();
    let other = NewGroup::new(orders(9), [1]);
    cluster.create(2, other).await.unwrap();

    log.set_flush_delay(Duration::ZERO);
    log.lose_power();
    cluster.restart(1).await;
    cluster.create(2, hanging).await.unwrap();
    cluster.write(1, "a").await;
}

/// A node is partitioned while opening a group, and misses the group's deletion. It must not
/// bootstrap the group, or it would accept writes that are then lost.
#[tokio::test(start_paused = true)]
async fn partitioned_node_does_not_bootstrap_a_group() {
    let cluster = ManagedCluster::of(3, 0).await;
    cluster.node(3).opened.delay(&orders(0), 12 * SECOND);
    let created = cluster.manager(1).create_group(on(&[3]), after(5 * SECOND));
    created.await.unwrap_err();
    cluster.isolate(3);
    cluster.delete(1).await;
    until!(cluster.hosts(0) == [3]);
    sleep(ELECTIONS).await;
    assert_eq!(cluster.status(3).last_log_index, None);
    cluster.heal();
    until!(cluster.hosts(0).is_empty());
}

/// The node reports the reason in the meantime, and does not open a new group of the same name on
/// the old log.
#[tokio::test(start_paused = true)]
async fn failed_deletion_of_group_data_is_retried() {
    let cluster = with_group_on(&[1, 2]).await;
    cluster.write(1, "old").await;
    cluster.node(2).opened.refuse(&orders(0));
    cluster.delete(1).await;
    // Recreate the group immediately, so that the node may only ever see the new one.
    cluster.create(1, on(&[1, 2])).await.unwrap();
    until!(cluster.hosts(0) == [1]);
    let pending = formation::pending(&cluster, 2, LIMIT).await;
    assert_says(&pending["group orders/0"], "on purpose");
    assert_eq!(cluster.hosts(0), [1]);

    cluster.node(2).opened.allow(&orders(0));
    until!(cluster.hosts(0) == [1, 2]);
    cluster.write(2, "new").await;
    until!(cluster.applied(2) == ["new"]);
}

/// The node crashes before it can delete the data.
#[tokio::test(start_paused = true)]
async fn leftover_data_of_a_deleted_group_is_not_reused() {
    let mut cluster = with_group_on(&[1, 2]).await;
    cluster.write(1, "old").await;
    cluster.node(2).opened.refuse(&orders(0));
    cluster.delete(1).await;
    until!(cluster.hosts(0).is_empty());
    cluster.crash(2);
    cluster.create(1, on(&[1, 2])).await.unwrap();
    cluster.begin(2).await;
    until!(cluster.hosts(0) == [1, 2]);
    cluster.write(2, "new").await;
    until!(cluster.applied(1) == ["new"] && cluster.applied(2) == ["new"]);
}

/// The caller does not wait for a deletion that fails, and the node retries by itself.
#[tokio::test(start_paused = true)]
async fn group_data_is_eventually_deleted_after_leaving() {
    let cluster = ManagedCluster::of(3, 2).await;
    let node = cluster.node(3);
    node.opened.refuse(&orders(0));
    cluster.place(1, 3, None).await.unwrap();
    assert_eq!((cluster.hosts(0), node.stored()), (vec![1, 2], 2));
    node.opened.allow(&orders(0));
    until!(node.stored() == 1);
}

#[tokio::test(start_paused = true)]
async fn node_removed_during_a_partition_closes_the_group_later() {
    let cluster = ManagedCluster::of(3, 2).await;
    cluster.isolate(3);
    cluster.place(1, 3, None).await.unwrap();
    assert_eq!(cluster.hosts(0), [1, 2, 3]);
    cluster.heal();
    until!(cluster.hosts(0) == [1, 2] && cluster.node(3).stored() == 1);
    assert_eq!(cluster.hosts(1), [1, 2, 3]);
}

/// Creates `orders/0` on all nodes and then another group on node 3, on which opening `orders/0`
/// takes `delay`. That is longer than `change_timeout`.
async fn create_behind_a_slow_group(
    spec: ManagedSpec,
    delay: Duration,
) -> (ManagedCluster, Instant) {
    let spec = spec.with_manager(|it| it.change_timeout = 5 * SECOND);
    let (cluster, start) = (ManagedCluster::formed(spec).await, Instant::now());
    cluster.node(3).opened.delay(&orders(0), delay);
    for group in [on(&[1, 2, 3]), NewGroup::new(orders(9), [3])] {
        cluster.create(1, group).await.unwrap();
    }
    assert_eq!(cluster.hosts(0), [1, 2]);
    (cluster, start)
}

#[tokio::test(start_paused = true)]
async fn slowly_opening_group_opens_without_blocking_others() {
    let spec = ManagedSpec::new(1..=3, 0);
    let (cluster, start) = create_behind_a_slow_group(spec, 12 * SECOND).await;
    assert_below(start.elapsed(), 3 * SECOND);
    until!(cluster.hosts(0) == [1, 2, 3]);
    assert_below(start.elapsed(), 13 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn group_that_never_opens_gives_up_its_slot() {
    let spec = ManagedSpec::new(1..=3, 0).with_manager(|it| it.parallelism = 1);
    create_behind_a_slow_group(spec, 1_000 * LIMIT).await;
}

/// A node is removed from a group and added back while it is still opening the group. It keeps that
/// replica, because opening would otherwise start over and other members may already depend on it.
#[tokio::test(start_paused = true)]
async fn group_reassigned_while_opening_is_kept() {
    let (cluster, start) = (ManagedCluster::of(3, 0).await, Instant::now());
    cluster.node(3).opened.delay(&orders(0), 12 * SECOND);
    cluster.create(1, on(&[1, 2, 3])).await.unwrap();
    cluster.place(1, 3, None).await.unwrap();
    cluster.place(1, 3, VOTER).await.unwrap();
    assert_eq!(cluster.hosts(0), [1, 2, 3]);
    assert_below(start.elapsed(), 15 * SECOND);
}

/// A node leaves a group while its state machine has a backlog that takes longer than
/// `shutdown_timeout` to apply. Nothing may be written after the data has been deleted.
#[tokio::test(start_paused = true)]
async fn group_data_is_deleted_after_the_last_entry_is_applied() {
    let cluster = with_group_on(&[1, 2, 3]).await;
    assert_below(cluster.spec.manager.shutdown_timeout, 15 * SECOND);
    let machine = cluster.replica(3).machine;
    machine.set_stall(SECOND);
    for _ in 0..15 {
        cluster.write(1, "entry").await;
    }
    cluster.place(1, 3, None).await.unwrap();
    assert_below(machine.applied().len(), 15);
    until!(cluster.node(3).stored() == 0);
    let applied = machine.applied().len();
    sleep(LIMIT).await;
    assert_eq!(machine.applied().len(), applied);
}

/// The replica that the node immediately opens knows no members yet.
#[tokio::test(start_paused = true)]
async fn node_can_add_itself_to_a_group() {
    let cluster = with_group_on(&[1]).await;
    cluster.write(1, "a").await;
    cluster.place(2, 2, VOTER).await.unwrap();
    cluster.place(3, 3, LEARNER).await.unwrap();
    cluster.settled(&[1, 2], &[3]).await;
    cluster.write(2, "b").await;
}

#[tokio::test(start_paused = true)]
async fn learners_of_a_new_group_receive_its_log() {
    let (cluster, mut group) = (ManagedCluster::of(3, 0).await, on(&[1]));
    group.learners = [2, 3].into();
    cluster.create(2, group).await.unwrap();
    cluster.write(1, "a").await;
    cluster.settled(&[1], &[2, 3]).await;
    until!((1..=3).all(|node| cluster.applied(node) == ["a"]));
}

#[tokio::test(start_paused = true)]
async fn bootstrap_node_is_a_learner_where_it_does_not_vote() {
    let mut spec = ManagedSpec::new([1, 2, 3], 2);
    spec.learners = vec![1];
    let cluster = ManagedCluster::formed(spec).await;
    for (node, shard) in (1..=3).flat_map(|node| [(node, 0), (node, 1)]) {
        assert_eq!(cluster.replica_of(node, shard).status().learners, [1]);
    }
}

/// This happens when a cluster is scaled in just after it starts.
#[tokio::test(start_paused = true)]
async fn node_is_removed_only_after_bootstrapping_its_groups() {
    let cluster = ManagedCluster::of(3, 0).await;
    cluster.node(3).opened.delay(&orders(0), 3 * SECOND);
    let creating = cluster.create(1, on(&[1, 2, 3]).bootstrapped_by(3));
    let (created, removed) = join!(creating, async {
        until!(is_recorded(&cluster));
        assert!(!cluster.node(1).state().groups[&orders(0)].founded);
        cluster.remove(1, 3).await
    });
    created.unwrap();
    removed.unwrap();
    until!(cluster.hosts(0) == [1, 2]);
}

/// The creation reads the members some round trips before it records the groups. The addition
/// is recorded before, during and after that time.
#[tokio::test(start_paused = true)]
async fn new_family_includes_a_node_that_is_added_concurrently() {
    let family = ShardFamily::new("orders", 1).unwrap();
    for delay in (0..12).map(|step| step * ROUND_TRIP / 2) {
        let mut cluster = ManagedCluster::of(3, 0).await;
        cluster.begin(4).await;
        let create = async {
            sleep(delay).await;
            let created = cluster.manager(1).create_family(&family, soon()).await;
            created.unwrap();
        };
        join!(create, cluster.add(2, 4));
        until!(cluster.voters(1, &orders(0)) == [1, 2, 3, 4]);
    }
}
