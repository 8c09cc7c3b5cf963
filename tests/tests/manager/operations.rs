//! Recorded operations: they are listed, can be cancelled, and keep the groups tolerant of failures.

use quicraft_manager::LeaderMove;
use quicraft_manager::internal::ASK_TIMEOUT;
use quicraft_manager::operations::{OperationStatus, Outcome};

use super::killed_changes::Breakpoints;
use super::zones::adaptive;
use super::*;

/// Returns the outcome of each operation that node 1 knows, oldest first.
fn outcomes(cluster: &ManagedCluster) -> Vec<Option<Outcome>> {
    let operations = cluster.manager(1).list_operations().unwrap();
    operations.into_iter().map(|it| it.outcome).collect()
}

fn leads_any(cluster: &ManagedCluster, node: u64) -> bool {
    let groups = cluster.manager(node).group_status();
    groups.iter().any(|it| it.leader == Some(node))
}

#[tokio::test(start_paused = true)]
async fn addition_names_the_missing_node_after_its_caller_has_given_up() {
    let cluster = ManagedCluster::formed(ManagedSpec::new(1..=3, 2)).await;
    let (manager, options) = (cluster.manager(1), ChangeOptions::until(soon()));
    let added = manager.add_node(cluster.record(4), GroupSelection::All, &options);
    assert_matches!(added.await, Err(ClusterError::NotSeated { .. }));
    let operations = manager.list_operations().unwrap();
    assert_says(&operations[0].progress, "node 4 has not registered");
}

#[tokio::test(start_paused = true)]
async fn addition_of_a_node_that_never_starts_is_reported_and_can_be_cancelled() {
    let cluster = ManagedCluster::formed(ManagedSpec::new(1..=3, 2)).await;
    let (manager, record) = (cluster.manager(1), cluster.record(4));
    let add =
        |it: RaftManager| async move { it.add_node(record, GroupSelection::All, &change()).await };
    let adding = cluster.node(2).run(add);
    let waits = |it: &OperationStatus| it.progress.contains("node 4 has not registered");
    until!(manager.list_operations().unwrap().iter().any(waits));
    let problems = manager.status(soon()).await.unwrap().problems;
    assert_says(format!("{problems:?}"), "add node 4");

    manager.cancel_operation(1, soon()).await.unwrap();
    assert_matches!(
        adding.ended().await,
        Some(Err(ClusterError::Aborted { id: 1, .. }))
    );
    until!(outcomes(&cluster) == [Some(Outcome::Cancelled), Some(Outcome::Done)]);
    assert_eq!(cluster.standing(1, 4), Some(NodeStanding::Removed));
    let again = manager.cancel_operation(2, soon()).await;
    assert_matches!(again, Err(ClusterError::UnknownOperation { id: 2 }));
}

#[tokio::test(start_paused = true)]
async fn removal_can_be_cancelled_until_the_node_is_leaving() {
    let cluster = ManagedCluster::formed(ManagedSpec::new(1..=4, 2)).await;
    let remove_until = async |point| {
        let points = Breakpoints::at([point]);
        let options = points.options();
        cluster
            .node(2)
            .run(|it| async move { it.remove_node(4, &options).await });
        points.wait_for(point).await;
    };
    let has_voters = |voters: &[u64]| {
        let mut groups = [orders(0), orders(1), meta_name()].into_iter();
        groups.all(|it| cluster.voters(1, &it) == voters)
    };
    remove_until((ChangeStep::NoteLeaving, false)).await;
    until!(has_voters(&[1, 2, 3]));
    cluster
        .manager(1)
        .cancel_operation(1, soon())
        .await
        .unwrap();
    until!(has_voters(&[1, 2, 3, 4]));

    remove_until((ChangeStep::NoteLeaving, true)).await;
    let late = cluster.manager(1).cancel_operation(2, soon()).await;
    assert_says(late.unwrap_err(), "has gone too far");
}

#[tokio::test(start_paused = true)]
async fn drain_lasts_until_the_node_restarts() {
    let spec = adaptive("", 3, 6).with_manager(|it| it.balances_leaders = true);
    let mut cluster = ManagedCluster::formed(spec).await;
    cluster
        .manager(1)
        .drain_node(3, false, soon())
        .await
        .unwrap();
    assert!(!leads_any(&cluster, 3));
    // The node also gives up a group that it is elected in.
    cluster.transfer(1, &orders(0), 3).await;
    until!(!leads_any(&cluster, 3));
    sleep(60 * SECOND).await;
    assert!(!leads_any(&cluster, 3));

    cluster.restart(3).await;
    until!(outcomes(&cluster) == [Some(Outcome::Done)] && leads_any(&cluster, 3));
}

#[tokio::test(start_paused = true)]
async fn next_node_can_be_drained_as_soon_as_the_previous_one_is_ready() {
    let mut cluster = ManagedCluster::formed(adaptive("", 3, 2)).await;
    for node in [1, 2, 3] {
        cluster
            .manager(node)
            .drain_node(node, false, soon())
            .await
            .unwrap();
        cluster.restart(node).await;
        until!(cluster.manager(node).health().is_ready());
    }
}

#[tokio::test(start_paused = true)]
async fn drain_of_an_unknown_or_indispensable_node_is_refused() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new(1..=3, 2)).await;
    let manager = cluster.manager(1).clone();
    let drain = async |node, is_forced| manager.drain_node(node, is_forced, soon()).await.map(drop);
    assert_matches!(drain(9, true).await, Err(ClusterError::Refused(_)));
    drain(3, false).await.unwrap();
    assert_matches!(
        drain(2, false).await,
        Err(ClusterError::Indispensable { count: 3, .. })
    );
    manager.cancel_operation(1, soon()).await.unwrap();
    cluster.crash(3);
    assert_matches!(
        drain(2, false).await,
        Err(ClusterError::Indispensable { count: 3, .. })
    );
    drain(2, true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_concurrent_drains_is_approved() {
    let cluster = ManagedCluster::formed(adaptive("", 3, 2)).await;
    let drain = |node| cluster.manager(node).drain_node(node, false, soon());
    let (first, second) = tokio::join!(drain(2), drain(3));
    let (Ok(_), Err(refused)) = (match first.is_ok() {
        true => (first, second),
        false => (second, first),
    }) else {
        panic!("both drains have the same outcome");
    };
    assert_matches!(refused, ClusterError::Indispensable { .. });
}

#[tokio::test(start_paused = true)]
async fn replacement_that_has_not_started_does_not_count_as_a_voter() {
    let mut cluster = ManagedCluster::formed(adaptive("", 3, 2)).await;
    cluster.crash(3);
    let (manager, options) = (cluster.manager(1), ChangeOptions::until(soon()));
    let replaced = manager.replace_node(3, cluster.record(4), &options).await;
    assert_matches!(replaced, Err(ClusterError::NotSeated { .. }));
    let drained = manager.drain_node(2, false, soon()).await;
    assert_matches!(drained, Err(ClusterError::Indispensable { count: 3, .. }));
}

#[tokio::test(start_paused = true)]
async fn node_that_connects_the_others_cannot_be_drained_from_any_node() {
    let cluster = ManagedCluster::formed(adaptive("", 3, 2)).await;
    cluster.cut(1, 3);
    let is_led_by_2 = |it: &GroupStatus| it.leader == Some(2);
    until!(
        [1, 3]
            .iter()
            .all(|&it| cluster.manager(it).group_status().iter().all(is_led_by_2))
    );
    for node in 1..=3 {
        let status = cluster.manager(node).status(soon()).await.unwrap();
        for verdict in status.groups.iter().map(|it| &it.verdict) {
            assert!(
                verdict.is_served() && !verdict.survives(&|it| it == 2),
                "{verdict:?}"
            );
        }
        let drained = cluster.manager(node).drain_node(2, false, soon()).await;
        assert_matches!(drained, Err(ClusterError::Indispensable { count: 3, .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn groups_count_as_served_while_their_leaders_move() {
    let cluster = ManagedCluster::formed(adaptive("", 3, 4)).await;
    // A node that is still starting does not vouch for a group that has no leader.
    until!(cluster.nodes().all(|node| node.manager.health().is_ready()));
    let moves = async {
        for node in [1, 2, 3, 1, 2, 3] {
            cluster.transfer(1, &orders(0), node).await;
        }
    };
    let checks = (0..60).map(async |delay| {
        sleep(delay * 2 * MS).await;
        let status = cluster.manager(2).status(soon()).await.unwrap();
        assert!(
            status.groups.iter().all(|it| it.verdict.is_served()),
            "{status:?}"
        );
        status.groups.iter().any(|it| it.leader.is_none())
    });
    let ((), were_leaderless) = tokio::join!(moves, futures_util::future::join_all(checks));
    assert!(
        were_leaderless.contains(&true),
        "no status fell into a transfer"
    );
}

#[tokio::test(start_paused = true)]
async fn replacement_never_gives_one_of_three_zones_two_votes() {
    let mut cluster = ManagedCluster::formed(adaptive("abca", 3, 2)).await;
    cluster.begin(4).await;
    until!((1..=3).all(|it| cluster.node(1).state().zone(it).is_some()));
    let mut seen = BTreeSet::new();
    let watching = async {
        loop {
            let groups = [orders(0), orders(1), meta_name()].into_iter();
            let samples = groups.map(|it| cluster.manager(2).operations(&it).unwrap().sample());
            seen.extend(samples.flat_map(|it| it.voter_sets));
            sleep(MS).await;
        }
    };
    tokio::select! {
        _ = cluster.replace(2, 1, 4) => {}
        () = watching => {}
    }
    assert_eq!(seen, [[1, 2, 3].into(), [2, 3, 4].into()].into());
}

/// A link outlives its peer by the idle timeout, which is longer than a request to a node may take.
#[tokio::test(start_paused = true)]
async fn repair_waits_for_the_links_of_a_dead_node_but_not_of_a_running_one() {
    let mut cluster = ManagedCluster::of(3, 0).await;
    // Crash a follower, because an election could delay the repair until the link has closed.
    let failed = if leads_any(&cluster, 3) { 2 } else { 3 };
    let lost = [failed].into();
    let (refusal, took) = timed(cluster.manager(1).plan_repair(&lost, None, soon())).await;
    assert_says(refusal.unwrap_err(), "is still connected");
    assert!(took < 2 * ASK_TIMEOUT, "{took:?}");

    cluster.crash_all(&[failed]);
    let manager = cluster.manager(1);
    manager.plan_repair(&lost, None, soon()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn drain_does_not_move_a_leader_again_after_the_node_has_resigned() {
    let mut spec = super::zones::adaptive("", 3, 120);
    spec.manager.drain_timeout = SECOND;
    let cluster = ManagedCluster::formed(spec).await;
    cluster.switch.set_round_trip(200 * MS);
    sleep(30 * SECOND).await;
    let terms = || {
        let groups = cluster.manager(1).group_status().into_iter();
        groups.map(|group| group.term.parse::<u64>().unwrap())
    };
    let before = terms();

    let is_forced = false;
    let drain = cluster.manager(1).drain_node(3, is_forced, soon());
    let moves = drain.await.unwrap();
    assert!(moves.iter().all(|group| group.result.is_ok()), "{moves:?}");
    for group in &moves {
        if let Ok(LeaderMove::Moved(moved)) = &group.result
            && moved.from == 3
        {
            assert!(!moved.took.is_zero(), "{group:?}");
        }
    }
    until!((0..120).all(|shard| cluster.leader_of(shard).is_some_and(|leader| leader != 3)));
    // Only the four transfers that are in flight can coincide with the resignation.
    let moved_twice = terms().zip(before).filter(|(now, before)| now - before > 1);
    assert!(moved_twice.count() <= 4);
}
