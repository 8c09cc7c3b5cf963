//! Two of three nodes start on older copies of their data, and an operator finishes their restores.

use quicraft_manager::health::Reason;
use quicraft_manager::recovery::{FinishRestoreError, RestoreOutcome};
use quicraft_transport::RestoreState;

use super::*;

const TIMINGS: [Timing; 2] = [Timing::Fixed, Timing::Adaptive];

/// The number of writes that only node 1 still has after the restore.
const LOST_WRITES: usize = 5;

/// Returns a cluster whose nodes 2 and 3 are down, and have data that lacks the latest writes of node 1.
async fn with_outdated_copies(timing: Timing) -> ManagedCluster {
    let spec = ManagedSpec::new(1..=3, 1).with_manager(|config| config.timing = timing);
    let mut cluster = ManagedCluster::formed(spec).await;
    cluster.try_write(1, "old").await.unwrap();
    cluster.crash_all(&[2, 3]);
    let backups = [2, 3].map(|node| (node, cluster.host(node).back_up()));
    cluster.begin_all(&[2, 3]).await;
    cluster.all_formed().await;
    until!(is_linked(&cluster, 1, 2) && is_linked(&cluster, 1, 3));
    for _ in 0..LOST_WRITES {
        cluster.try_write(1, "acknowledged").await.unwrap();
    }
    until!(count(&cluster, 1, "acknowledged") == LOST_WRITES);
    cluster.crash_all(&[2, 3]);
    for (node, backup) in &backups {
        cluster.host(*node).restore(backup);
    }
    cluster
}

/// Returns a cluster in which node 1 refuses nodes 2 and 3, which lack its latest writes.
async fn restored_majority(timing: Timing) -> ManagedCluster {
    let mut cluster = with_outdated_copies(timing).await;
    for node in [2, 3] {
        cluster.begin(node).await;
        until!(restore_state(&cluster, node) == RestoreState::Behind);
    }
    cluster
}

fn restore_state(cluster: &ManagedCluster, node: u64) -> RestoreState {
    *cluster.node(node).transport.restore_state().borrow()
}

fn is_linked(cluster: &ManagedCluster, node: u64, peer: u64) -> bool {
    cluster.node(node).link(peer).boot == Some(cluster.node(peer).transport.boot())
}

fn count(cluster: &ManagedCluster, node: u64, body: &str) -> usize {
    let applied = cluster.applied(node);
    applied.iter().filter(|applied| *applied == body).count()
}

/// Lets the restored nodes in on each of `nodes`, as an operator does.
async fn forget(cluster: &ManagedCluster, nodes: &[u64]) {
    for &node in nodes {
        let transport = &cluster.node(node).transport;
        for peer in [2, 3].into_iter().filter(|&peer| peer != node) {
            transport.forget_peer(node_id(peer));
            transport.unpark(node_id(peer));
        }
    }
    for &node in nodes {
        for &peer in nodes.iter().filter(|&&peer| peer != node) {
            until!(is_linked(cluster, node, peer));
        }
    }
}

/// Finishes the restore of `node`, and returns the outcome in `orders/0`.
async fn finish(cluster: &ManagedCluster, node: u64) -> RestoreOutcome {
    let report = cluster.manager(node).finish_restore(soon()).await;
    report.unwrap().groups[&orders(0)].clone()
}

async fn assert_nothing_is_lost(cluster: &ManagedCluster) {
    until!(cluster.try_write(2, "later").await.is_ok());
    for node in 1..=3 {
        until!(count(cluster, node, "later") > 0);
        assert_eq!(count(cluster, node, "acknowledged"), LOST_WRITES);
    }
}

fn is_contradicted(cluster: &ManagedCluster, node: u64) -> bool {
    let reasons = cluster.manager(node).health().reasons;
    reasons.iter().any(
        |reason| matches!(reason, Reason::Contradicted { groups } if groups.contains(&orders(0))),
    )
}

/// Protocol rule M20: both restored nodes defer to the voter that has every write.
#[tokio::test(start_paused = true)]
async fn restored_majority_elects_the_connected_voter_with_the_most_recent_log() {
    for timing in TIMINGS {
        let cluster = restored_majority(timing).await;
        forget(&cluster, &[1, 2, 3]).await;
        let (second, _) = join!(finish(&cluster, 2), finish(&cluster, 3));
        assert_matches!(second, RestoreOutcome::Continues { source: 1, missing } if missing.is_empty());
        assert_nothing_is_lost(&cluster).await;
        cluster.all_formed().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restart_after_finishing_does_not_let_the_restored_majority_outvote_a_voter() {
    for timing in TIMINGS {
        let mut cluster = restored_majority(timing).await;
        forget(&cluster, &[1, 2, 3]).await;
        // Node 1 is connected, but cannot win an election yet.
        cluster
            .replica(1)
            .group
            .raft()
            .runtime_config()
            .elect(false);
        for node in [2, 3] {
            cluster.node(node).transport.finish_restore();
        }
        sleep(SECOND).await;
        cluster.crash_all(&[2, 3]);
        cluster.begin_all(&[2, 3]).await;
        sleep(10 * SECOND).await;
        let elects = timing == Timing::Fixed;
        cluster
            .replica(1)
            .group
            .raft()
            .runtime_config()
            .elect(elects);
        assert_nothing_is_lost(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn voter_with_the_most_recent_log_is_given_up_only_by_a_request_after_a_warning() {
    for is_repeated in [false, true] {
        let mut cluster = restored_majority(Timing::Fixed).await;
        forget(&cluster, &[1, 2, 3]).await;
        cluster
            .replica(1)
            .group
            .raft()
            .runtime_config()
            .elect(false);
        join!(finish(&cluster, 2), finish(&cluster, 3));
        cluster.crash(1);
        sleep(20 * SECOND).await;
        let (warning, _) = join!(finish(&cluster, 2), finish(&cluster, 3));
        assert_matches!(warning, RestoreOutcome::AwaitsSource { node: Some(1) });
        cluster.try_write(2, "too early").await.unwrap_err();
        assert!(
            cluster
                .manager(2)
                .health()
                .reasons
                .contains(&Reason::Restored)
        );
        if is_repeated {
            join!(finish(&cluster, 2), finish(&cluster, 3));
            until!(cluster.try_write(2, "later").await.is_ok());
        } else {
            cluster.begin(1).await;
            assert_nothing_is_lost(&cluster).await;
        }
    }
}

/// Protocol rule M20: a replica that cannot be opened still holds its writes.
#[tokio::test(start_paused = true)]
async fn connected_voter_that_cannot_open_its_replica_is_reported_and_awaited() {
    let mut cluster = restored_majority(Timing::Adaptive).await;
    cluster.crash(1);
    cluster.start(1);
    cluster.node(1).opened.refuse(&orders(0));
    cluster.initialize(1).await;
    forget(&cluster, &[1, 2, 3]).await;
    let cannot_open = |reason: &Reason| matches!(reason, Reason::CannotOpen { .. });
    until!(cluster.manager(1).health().reasons.iter().any(cannot_open));

    let (second, _) = join!(finish(&cluster, 2), finish(&cluster, 3));
    assert_eq!(second, RestoreOutcome::AwaitsResponse { node: 1 });

    // The operator stops the node to fix it.
    cluster.crash(1);
    sleep(20 * SECOND).await;
    cluster.try_write(2, "too early").await.unwrap_err();
    cluster.begin(1).await;
    assert_nothing_is_lost(&cluster).await;
}

/// Protocol rule M20: node 3 cannot join before the meta group has a leader again.
#[tokio::test(start_paused = true)]
async fn node_that_was_interrupted_while_joining_is_not_awaited() {
    let mut cluster = ManagedCluster::new(ManagedSpec::new(1..=3, 1));
    cluster.begin_all(&[1, 2, 3]).await;
    cluster.set_round_trip(1, 3, 200 * MS);
    cluster.set_round_trip(2, 3, 200 * MS);
    until!(cluster.node(3).transport.cluster_uid() != 0);
    cluster.crash(3);
    until!(cluster.standing(1, 2) == Some(NodeStanding::Member));

    cluster.crash(2);
    let backup = cluster.host(2).back_up();
    cluster.begin(2).await;
    until!(is_linked(&cluster, 1, 2));
    cluster.crash(2);
    cluster.host(2).restore(&backup);
    cluster.begin(2).await;
    until!(restore_state(&cluster, 2) == RestoreState::Behind);
    sleep(20 * SECOND).await;

    cluster.begin(3).await;
    forget(&cluster, &[1, 2, 3]).await;
    finish(&cluster, 2).await;
    cluster.all_formed().await;
}

#[tokio::test(start_paused = true)]
async fn restore_is_not_finished_on_a_node_that_is_healthy_or_still_refused() {
    let cluster = restored_majority(Timing::Adaptive).await;
    let healthy = cluster.manager(1).finish_restore(soon()).await;
    assert_matches!(healthy, Err(FinishRestoreError::NotRestored { node: 1 }));
    forget(&cluster, &[2, 3]).await;
    for is_dialling in [false, true] {
        if is_dialling {
            cluster.node(2).transport.unpark(node_id(1));
        }
        let refused = cluster.manager(2).finish_restore(soon()).await;
        assert_matches!(refused, Err(FinishRestoreError::Refused { peers, .. }) if peers == [1].into());
    }

    // The transport's method cannot refuse, so the replicas wait for the node that refuses them.
    for node in [2, 3] {
        cluster.node(node).transport.finish_restore();
    }
    cluster.try_write(2, "too early").await.unwrap_err();
    forget(&cluster, &[1, 2, 3]).await;
    assert_nothing_is_lost(&cluster).await;
}

/// Protocol rule M20: the restored nodes have elected a leader before node 1 could refuse them.
#[tokio::test(start_paused = true)]
async fn leader_of_an_undetected_restore_steps_down_once_it_is_refused() {
    for timing in TIMINGS {
        let mut cluster = with_outdated_copies(timing).await;
        cluster.crash(1);
        // The copies are from the same moment, so they admit each other.
        cluster.begin_all(&[2, 3]).await;
        until!(cluster.node(2).leader(&orders(0)).is_some());
        until!(cluster.read(2).await.is_ok());

        cluster.begin(1).await;
        for node in [2, 3] {
            until!(restore_state(&cluster, node) == RestoreState::Behind);
        }
        forget(&cluster, &[1, 2, 3]).await;
        cluster.try_write(2, "too early").await.unwrap_err();
        cluster.read(2).await.unwrap_err();
        assert!(!is_contradicted(&cluster, 1), "{timing:?}");
        assert_eq!(restore_state(&cluster, 2), RestoreState::Behind);
    }
}

/// Protocol rule M20: the restored nodes have acknowledged more writes than node 1 holds, and in a later
/// term, so the log IDs alone would make their history look like a continuation of node 1's.
#[tokio::test(start_paused = true)]
async fn writes_of_an_undetected_restore_wait_for_the_operator_to_choose_a_history() {
    for timing in TIMINGS {
        let mut cluster = with_outdated_copies(timing).await;
        cluster.crash(1);
        cluster.begin_all(&[2, 3]).await;
        until!(cluster.node(2).leader(&orders(0)).is_some());
        until!(cluster.read(2).await.is_ok());
        for leader in [2, 3].repeat(LOST_WRITES) {
            cluster.transfer(2, &orders(0), leader).await;
            cluster.try_write(2, "on the copies").await.unwrap();
        }

        cluster.begin(1).await;
        for node in [2, 3] {
            until!(restore_state(&cluster, node) == RestoreState::Behind);
        }
        forget(&cluster, &[1, 2, 3]).await;
        let (second, third) = join!(finish(&cluster, 2), finish(&cluster, 3));
        assert_eq!(second, RestoreOutcome::Diverged { nodes: [2, 1] });
        assert_eq!(third, RestoreOutcome::Diverged { nodes: [3, 1] });
        cluster.try_write(2, "too early").await.unwrap_err();

        // Node 1 is not given up until the operator has confirmed that.
        cluster.crash(1);
        sleep(20 * SECOND).await;
        cluster.try_write(2, "too early").await.unwrap_err();
        let (warning, _) = join!(finish(&cluster, 2), finish(&cluster, 3));
        assert_eq!(warning, RestoreOutcome::AwaitsSource { node: Some(1) });
        join!(finish(&cluster, 2), finish(&cluster, 3));
        until!(cluster.try_write(2, "later").await.is_ok());
        until!(count(&cluster, 2, "later") > 0);
        assert_eq!(count(&cluster, 2, "on the copies"), 2 * LOST_WRITES);
    }
}

/// Protocol rule M20: the live nodes have committed entries since they started, but node 3 took part in that.
#[tokio::test(start_paused = true)]
async fn live_nodes_that_believed_a_copy_from_a_drill_have_one_history() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.crash_all(&[1, 2, 3]);
    let live = [1, 2, 3].map(|node| (node, cluster.host(node).back_up()));
    cluster.begin_all(&[1, 2, 3]).await;
    until!(is_linked(&cluster, 3, 1) && is_linked(&cluster, 3, 2));
    cluster.all_formed().await;
    cluster.crash_all(&[1, 2, 3]);
    let drilled = cluster.host(3).back_up();

    for (node, backup) in &live {
        cluster.host(*node).restore(backup);
    }
    cluster.begin_all(&[1, 2, 3]).await;
    cluster.all_formed().await;
    cluster.try_write(3, "live").await.unwrap();
    until!(count(&cluster, 1, "live") == 1 && count(&cluster, 2, "live") == 1);
    cluster.crash(3);
    let real = cluster.host(3).back_up();

    // With `forget_peer` on the copy, the live nodes accept its refusal instead of refusing it in turn.
    cluster.host(3).restore(&drilled);
    cluster.begin(3).await;
    for node in [1, 2] {
        cluster.node(3).transport.forget_peer(node_id(node));
        cluster.node(3).transport.unpark(node_id(node));
        until!(restore_state(&cluster, node) == RestoreState::Behind);
    }
    cluster.crash(3);
    cluster.host(3).restore(&real);
    cluster.begin(3).await;
    forget(&cluster, &[1, 2, 3]).await;
    join!(finish(&cluster, 1), finish(&cluster, 2));
    until!(cluster.try_write(1, "later").await.is_ok());
    assert_eq!(count(&cluster, 1, "live"), 1);
}

/// Protocol rule A10: the refusals of node 1 concern a restore that is over.
#[tokio::test(start_paused = true)]
async fn node_that_has_missed_a_restore_does_not_stop_the_majority() {
    let mut cluster = restored_majority(Timing::Adaptive).await;
    cluster.crash(1);
    forget(&cluster, &[2, 3]).await;
    for node in [2, 3] {
        until!(cluster.manager(node).finish_restore(soon()).await.is_ok());
    }
    until!(cluster.try_write(2, "later").await.is_ok());
    for node in [2, 3] {
        cluster.restart(node).await;
        until!(cluster.node(node).leader(&orders(0)).is_some());
        until!(cluster.try_write(node, "later").await.is_ok());
    }

    cluster.begin(1).await;
    for node in [2, 3] {
        let refusal = || cluster.node(node).link(1).last_refusal;
        until!(refusal().is_some_and(|refusal| refusal.by_peer));
        assert_eq!(refusal().unwrap().reason, "MISSED_RESTORE");
        assert_eq!(restore_state(&cluster, node), RestoreState::Undetected);
    }
    cluster.try_write(2, "without node 1").await.unwrap();
    forget(&cluster, &[1]).await;
    until!(is_contradicted(&cluster, 1));
}

/// Protocol rule A10: the copies were taken while node 1 had not learned of an earlier restore.
#[tokio::test(start_paused = true)]
async fn second_restore_is_detected_by_a_node_that_had_missed_the_first() {
    let mut cluster = restored_majority(Timing::Adaptive).await;
    cluster.crash(1);
    forget(&cluster, &[2, 3]).await;
    for node in [2, 3] {
        until!(cluster.manager(node).finish_restore(soon()).await.is_ok());
    }
    until!(cluster.try_write(2, "later").await.is_ok());
    cluster.crash_all(&[2, 3]);
    let backups = [2, 3].map(|node| (node, cluster.host(node).back_up()));
    cluster.begin_all(&[1, 2, 3]).await;
    forget(&cluster, &[1, 2, 3]).await;

    cluster.crash_all(&[2, 3]);
    for (node, backup) in &backups {
        cluster.host(*node).restore(backup);
        cluster.begin(*node).await;
        until!(restore_state(&cluster, *node) == RestoreState::Behind);
    }
}

/// Protocol rule A10: node 1 has taken part in two restores, and the third uses a copy from between them.
#[tokio::test(start_paused = true)]
async fn node_that_has_readmitted_a_restored_peer_has_not_missed_that_restore() {
    let spec = ManagedSpec::new(1..=3, 1);
    let mut cluster = ManagedCluster::formed(spec).await;
    cluster.crash(3);
    let oldest = cluster.host(3).back_up();
    cluster.begin(3).await;
    until!(is_linked(&cluster, 1, 3) && is_linked(&cluster, 2, 3));
    let mut restored_copies = Vec::new();
    for _ in 0..2 {
        // Restores are told apart by their times in seconds.
        sleep(2 * SECOND).await;
        cluster.crash(3);
        restored_copies.push(cluster.host(3).back_up());
        cluster.host(3).restore(&oldest);
        cluster.begin(3).await;
        until!(restore_state(&cluster, 3) == RestoreState::Behind);
        forget(&cluster, &[1, 2, 3]).await;
        until!(restore_state(&cluster, 3) == RestoreState::Finished);
    }
    cluster.crash(3);
    cluster.host(3).restore(&restored_copies[1]);
    cluster.begin(3).await;
    until!(restore_state(&cluster, 3) == RestoreState::Behind);
}

/// Protocol rule M21: the group has continued without the only holder of some writes.
#[tokio::test(start_paused = true)]
async fn returning_holder_of_abandoned_writes_stops_and_keeps_them() {
    for timing in TIMINGS {
        // The new history is shorter or longer than the abandoned one.
        for later_writes in [1, 3 * LOST_WRITES] {
            let mut cluster = restored_majority(timing).await;
            cluster.crash(1);
            forget(&cluster, &[2, 3]).await;
            for node in [2, 3] {
                until!(cluster.manager(node).finish_restore(soon()).await.is_ok());
            }
            until!(cluster.try_write(2, "later").await.is_ok());
            for _ in 1..later_writes {
                cluster.try_write(2, "later").await.unwrap();
            }

            cluster.begin(1).await;
            forget(&cluster, &[1]).await;
            until!(is_contradicted(&cluster, 1));
            assert_matches!(cluster.read(1).await, Err(RequestError::Failed { .. }));
            assert!(cluster.replica(1).group.check_serving().is_err());
            assert!(cluster.manager(1).health().is_live());
            cluster.try_write(2, "without node 1").await.unwrap();

            cluster.isolate(1);
            sleep(SECOND).await;
            cluster.restart(1).await;
            until!(is_contradicted(&cluster, 1));
            assert_eq!(count(&cluster, 1, "acknowledged"), LOST_WRITES);
            assert_eq!(count(&cluster, 1, "later"), 0);
        }
    }
}

/// The repair can give the empty replica a log and make it the only voter while that replica is
/// comparing its log with those of its peers. The slow link to node 5 prolongs each comparison.
#[tokio::test(start_paused = true)]
async fn repair_takes_over_a_replica_whose_restore_is_being_finished() {
    for delay in (0..3_000).step_by(500) {
        let mut cluster = ManagedCluster::of(5, 0).await;
        let backup = cluster.back_up(2).await;
        let group = NewGroup::new(orders(0), [1, 2]);
        cluster.create(1, group).await.unwrap();
        until!(cluster.hosts(0).contains(&2));
        cluster.try_write(2, "lost").await.unwrap();

        cluster.crash_all(&[1, 2]);
        cluster.host(2).restore(&backup);
        cluster.begin(2).await;
        until!(restore_state(&cluster, 2) == RestoreState::Behind);
        forget(&cluster, &[2, 3, 4, 5]).await;
        until!(cluster.hosts(0).contains(&2));
        for node in cluster.nodes() {
            node.link_down(1).await;
        }
        cluster.set_round_trip(2, 5, SECOND);
        cluster.node(2).transport.finish_restore();

        sleep(delay * MS).await;
        let repairer = cluster.manager(3);
        // A repair asks to be repeated if the replica changes while it is being inspected.
        until!(repairer.repair([1].into(), None, &change()).await.is_ok());
        until!(restore_state(&cluster, 2) == RestoreState::Finished);
        cluster.try_write(2, "later").await.unwrap();
    }
}
