//! Moving the leadership of many groups: balancing one group at a time, and draining a node that
//! stops.

use super::*;

/// Starts three nodes that all host `count` groups. Node 1 leads every group.
async fn shards_in(spec: ManagedSpec, count: u32) -> ManagedCluster {
    let mut cluster = ManagedCluster::started(spec);
    cluster.linked().await;
    cluster.spec.groups = (0..count).map(orders).collect();
    for shard in 0..count {
        cluster.bootstrap(shard, &[1, 2, 3]).await;
        // Make sure that every follower has acknowledged an entry.
        let first = cluster.replica_of(1, shard).submit("first", once()).await;
        assert_eq!(first.unwrap().leader, 1);
    }
    sleep(20 * ROUND_TRIP).await;
    cluster
}

async fn shards(count: u32) -> ManagedCluster {
    shards_in(ManagedSpec::without_groups(3, ROUND_TRIP), count).await
}

/// Returns how many groups each of the three nodes leads.
fn led(cluster: &ManagedCluster) -> [usize; 3] {
    [1, 2, 3].map(|node| {
        let groups = cluster.manager(node).group_status().into_iter();
        groups.filter(|it| it.leader == Some(node)).count()
    })
}

/// Runs `work`, and returns its output along with the peak number of groups that had no leader in
/// their latest term, sampled every millisecond.
async fn most_leaderless<T>(cluster: &ManagedCluster, work: impl Future<Output = T>) -> (T, usize) {
    let is_leaderless = |group: &&GroupName| {
        let states = cluster.nodes().map(|node| {
            let metrics = node.opened.get(group).unwrap().raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term, metrics.state.is_leader())
        });
        !states.max().unwrap().1
    };
    let (mut work, mut most) = (std::pin::pin!(work), 0);
    loop {
        match timeout(MS, &mut work).await {
            Ok(output) => return (output, most),
            Err(_) => most = most.max(cluster.spec.groups.iter().filter(is_leaderless).count()),
        }
    }
}

fn moved(results: Vec<GroupResult<LeaderMove>>) -> usize {
    let moves = results.into_iter().map(|it| it.result.unwrap());
    moves
        .filter(|it| matches!(it, LeaderMove::Moved(_)))
        .count()
}

/// No more groups move than necessary, and a second call on any node moves nothing.
#[tokio::test(start_paused = true)]
async fn balance_moves_one_group_at_a_time() {
    let cluster = shards(13).await;
    let (results, most) = most_leaderless(&cluster, cluster.manager(2).balance(soon())).await;
    assert_eq!((results.len(), moved(results), most), (13, 8, 1));
    until!(led(&cluster) == [5, 4, 4]);
    for node in [1, 2, 3] {
        sleep(20 * ROUND_TRIP).await;
        assert_eq!(moved(cluster.manager(node).balance(soon()).await), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn balance_skips_unreachable_nodes() {
    let cluster = shards(4).await;
    cluster.pause(3);
    sleep(4 * SECOND).await;
    assert_eq!(moved(cluster.manager(1).balance(soon()).await), 2);
    until!(led(&cluster) == [2, 2, 0]);
}

/// At most four groups are transferred at a time, the other nodes share them evenly, and no
/// proposal fails.
#[tokio::test(start_paused = true)]
async fn drained_node_leads_nothing() {
    let cluster = shards(12).await;
    let writing = join_all((0..12).map(async |shard| {
        let replica = cluster.replica_of(2, shard);
        for _ in 0..20 {
            replica.submit("entry", once()).await.unwrap();
        }
    }));
    let draining = most_leaderless(&cluster, cluster.manager(3).drain(1, soon()));
    let ((results, most), _) = join!(draining, writing);
    assert_eq!((results.len(), moved(results)), (12, 12));
    assert_matches!(most, 1..=4);
    until!(led(&cluster) == [0, 6, 6]);
    assert_eq!(moved(cluster.manager(1).drain(1, soon()).await), 0);
}

/// The node still serves peers meanwhile, and refuses new requests from the application.
#[tokio::test(start_paused = true)]
async fn shutdown_transfers_leadership_first() {
    let cluster = shards(6).await;
    let stopping = async {
        sleep(MS).await;
        most_leaderless(&cluster, cluster.manager(1).shutdown()).await
    };
    let late = async {
        sleep(2 * MS).await;
        cluster.propose(1, "late", once()).await
    };
    // The first proposal is in flight when the shutdown begins.
    let (_, (results, most), late) = join!(cluster.write(1, "last"), stopping, late);
    assert_matches!(late, Err(RequestError::Stopped { .. }));
    assert_matches!((results.len(), most), (6, 1..=4));
    for stopped in results.into_iter().map(|it| it.result.unwrap()) {
        assert_matches!(stopped.leadership, Ok(LeaderMove::Moved(_)));
        assert_eq!(stopped.requests_cut, 0);
    }
    // No election timeout is needed, so every group accepts a proposal immediately.
    for replica in (0..6).map(|shard| cluster.replica_of(2, shard)) {
        let next = timed(replica.submit("next", once())).await;
        assert_matches!(next, (Ok(_), took) if took < 4 * ROUND_TRIP);
    }
}

/// If no peer can take over, shutdown reports that and still finishes: immediately for a sole
/// voter, and after `drain_timeout` if the other voters are silent.
#[tokio::test(start_paused = true)]
async fn shutdown_of_the_last_node_is_bounded() {
    let cluster = shards(2).await;
    cluster.bootstrap(2, &[1]).await;
    cluster.pause(2);
    cluster.pause(3);
    sleep(4 * SECOND).await;
    let (results, took) = timed(cluster.manager(1).shutdown()).await;
    assert!(took <= cluster.spec.manager.drain_timeout + 100 * MS);
    let refusals = Vec::from_iter(results.into_iter().map(|it| {
        let leadership = it.result.unwrap().leadership;
        assert_matches!(leadership, Err(OperationError::Refused { refusal, .. }) => refusal)
    }));
    assert_matches!(refusals[0], GroupRefusal::Lagging { .. });
    assert_matches!(refusals[1], GroupRefusal::Lagging { .. });
    assert_eq!(refusals[2..], [GroupRefusal::LastVoter { node: 1 }]);
}

/// No node tries to transfer leadership to a node that has already stopped. The last node knows
/// that no peer can take over.
#[tokio::test(start_paused = true)]
async fn sequential_shutdown_does_not_wait_for_stopped_nodes() {
    let mut cluster = shards(2).await;
    for node in 1..=3 {
        let (results, took) = timed(cluster.manager(node).shutdown()).await;
        assert_below(took, 5 * ROUND_TRIP);
        let mut stopped = results.into_iter().map(|it| it.result.unwrap());
        assert_eq!(stopped.all(|it| it.leadership.is_ok()), node < 3);
        cluster.take(node).transport.shutdown(LIMIT).await;
        // The socket closes when the process exits.
        cluster.switch.crash(cluster.address(node));
    }
}

/// With `stagger_elections`, all members of a group use the same lease, each group has a different
/// lease, and a different node campaigns first in each of three consecutive groups.
#[tokio::test(start_paused = true)]
async fn elections_of_groups_are_staggered() {
    for is_staggered in [true, false] {
        let spec = ManagedSpec::without_groups(3, ROUND_TRIP);
        let cluster = shards_in(
            spec.with_manager(|it| it.stagger_elections = is_staggered),
            4,
        )
        .await;
        let (mut leases, mut first) = (BTreeSet::new(), BTreeSet::new());
        for shard in 0..4 {
            let config = |node| cluster.replica_of(node, shard).raft().config().clone();
            let lease = config(1).election_timeout_max;
            assert!((2..=3).all(|node| config(node).election_timeout_max == lease));
            leases.insert(lease);
            first.extend((1..=3).min_by_key(|&node| config(node).election_timeout_min));
        }
        if is_staggered {
            assert_eq!((leases.len(), first.len()), (4, 3));
        } else {
            assert_eq!(leases, [cluster.spec.raft.election_timeout_max].into());
            assert_eq!(first, [1].into());
        }
    }
}
