//! What a group stops doing when it is unregistered or shut down, and how a node returns without data.

use quicraft_transport::{Lane, RestoreState, StartError};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const GROUP: GroupId = GroupId::new(1);

#[tokio::test(start_paused = true)]
async fn unregistered_group_acknowledges_nothing_and_its_replacement_takes_over() {
    let cluster = SimCluster::start(SimSpec::new(2, 1, ROUND_TRIP)).await;
    cluster.commit(1, "first").await;
    let leader = cluster.leader(1).await;
    let follower = cluster.node(3 - leader.id);
    let old = follower.group(1);
    let last = old.log.last_index();
    lock(&follower.serving).clear();
    let mut write = Box::pin(leader.group(1).write("second"));
    assert!(timeout(500 * MS, &mut write).await.is_err());
    assert_eq!(old.log.last_index(), last);

    let (log, machine) = (old.log.copy(), old.machine.copy());
    let disk = Disk { log, machine };
    let (new, _serving) = start_raft(&follower.transport, GROUP, config(), disk).await;
    within(new.machine.wait_for(2)).await;
    assert_eq!(old.log.last_index(), last);
}

#[tokio::test(start_paused = true)]
async fn stopped_leader_sends_nothing_to_a_follower_that_returns() {
    let mut cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
    let leader = cluster.leader(1).await.id;
    let away = leader % 3 + 1;
    cluster.stop(away, SECOND).await;
    cluster.commit(1, "missed").await;
    sleep(SECOND).await;
    join_all(cluster.nodes().map(|it| it.group(1).stop())).await;
    let appends = |cluster: &SimCluster| {
        let mut lanes = cluster.node(leader).link(away).lanes.into_iter();
        lanes.find(|it| it.lane == Lane::Append).unwrap().calls
    };
    let before = appends(&cluster);
    cluster.restart(away).await;
    cluster.node(leader).link_up(away).await;
    sleep(SECOND).await;
    assert_eq!(appends(&cluster), before);
}

/// Erases node 2 of two nodes that have met, and starts it again.
async fn erased(admit_lost_disks: bool) -> SimCluster {
    let mut spec = SimSpec::new(2, 0, ROUND_TRIP);
    spec.transport.admit_lost_disks = admit_lost_disks;
    let mut cluster = SimCluster::start(spec).await;
    cluster.crash(2).await;
    cluster.restart(2).await;
    cluster.linked().await;
    cluster.stop(2, SECOND).await;
    cluster.host(2).wipe();
    cluster.restart(2).await;
    cluster
}

/// Protocol rules A4, A10.
#[tokio::test(start_paused = true)]
async fn erased_node_is_refused_with_the_name_of_the_setting_that_admits_it() {
    let cluster = erased(false).await;
    let detail = next_event(&mut cluster.node(1).transport.events(), |it| match it {
        Event::Refused { detail, .. } => Some(detail.clone()),
        _ => None,
    })
    .await;
    assert_says(detail, "admit_lost_disks");

    let cluster = erased(true).await;
    cluster.linked().await;
    let state = *cluster.node(2).transport.restore_state().borrow();
    assert_eq!(state, RestoreState::Undetected);
}

/// Protocol rule A10: the setting also deletes the records on disk.
#[tokio::test(start_paused = true)]
async fn erased_node_that_has_rejoined_is_admitted_after_the_setting_is_switched_off() {
    let mut cluster = erased(false).await;
    for admit_lost_disks in [true, false] {
        cluster.spec.transport.admit_lost_disks = admit_lost_disks;
        cluster.stop(1, SECOND).await;
        cluster.restart(1).await;
        cluster.linked().await;
    }
}

/// Protocol rule A10: the handshake lists too few starts to show that the directory is another one.
#[tokio::test(start_paused = true)]
async fn empty_directory_is_refused_after_any_number_of_starts() {
    let mut cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    cluster.stop(2, SECOND).await;
    let volume = cluster.host(2).back_up();
    cluster.host(2).wipe();
    for _ in 0..quicraft_transport::internal::limits::ANCESTORS_MAX + 3 {
        cluster.restart(2).await;
        let refusal = || cluster.node(2).link(1).last_refusal;
        until!(refusal().is_some_and(|refusal| refusal.reason == "STALE_INCARNATION"));
        cluster.stop(2, SECOND).await;
    }
    cluster.host(2).restore(&volume);
    cluster.restart(2).await;
    cluster.linked().await;
}

/// Protocol rule A10: incarnations without a cluster ID are no evidence against one that has an ID.
#[tokio::test(start_paused = true)]
async fn starts_on_an_empty_directory_do_not_make_the_real_one_outdated() {
    let mut cluster = SimCluster::start_unlinked(SimSpec::new(2, 0, ROUND_TRIP)).await;
    for node in cluster.nodes() {
        node.transport.set_cluster_uid(7).unwrap();
    }
    cluster.linked().await;
    cluster.stop(2, SECOND).await;
    let volume = cluster.host(2).back_up();
    cluster.host(2).wipe();
    for _ in 0..4 {
        cluster.restart(2).await;
        cluster.linked().await;
        cluster.stop(2, SECOND).await;
    }
    cluster.host(2).restore(&volume);
    cluster.restart(2).await;
    cluster.linked().await;
    let state = *cluster.node(2).transport.restore_state().borrow();
    assert_eq!(state, RestoreState::Undetected);
}

#[tokio::test(start_paused = true)]
async fn transport_does_not_start_without_an_incarnation() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    let error = Transport::builder(cluster.credentials(3))
        .abstract_socket(cluster.switch.socket(address(3)), cluster.switch.runtime())
        .start()
        .unwrap_err();
    assert_matches!(error, StartError::NoIncarnation);
    assert_says(error, ".incarnation(Incarnation::persisted(");
}

/// Only nodes 1 and 3 have the last write, and node 3 then loses its log.
#[tokio::test(start_paused = true)]
async fn node_that_lost_its_log_elects_no_leader_that_lacks_a_write() {
    let mut cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
    cluster.commit(1, "first").await;
    within(cluster.node(2).group(1).machine.wait_for(1)).await;
    cluster.stop(2, SECOND).await;
    cluster.commit(1, "paid").await;
    for id in [1, 3] {
        cluster.stop(id, SECOND).await;
    }
    let log = cluster.host(3).disk.insert(1, Disk::default()).unwrap();

    for id in [2, 3] {
        cluster.restart(id).await;
    }
    sleep(20 * SECOND).await;
    assert!(!cluster.node(2).group(1).raft.is_leader());
    assert!(
        cluster
            .node(3)
            .group(1)
            .raft
            .is_initialized()
            .await
            .is_err()
    );

    // The log was only not mounted.
    cluster.stop(3, SECOND).await;
    cluster.host(3).disk.insert(1, log);
    cluster.restart(3).await;
    cluster.commit(1, "last").await;
    within(cluster.node(2).group(1).machine.wait_for(3)).await;
}

#[tokio::test(start_paused = true)]
async fn log_that_was_deleted_on_purpose_may_start_empty() {
    let mut cluster = SimCluster::start(SimSpec::new(2, 1, ROUND_TRIP)).await;
    cluster.commit(1, "first").await;
    cluster.stop(1, SECOND).await;
    let transport = &cluster.node(2).transport;
    transport.forget_log(GROUP).await.unwrap();
    cluster.stop(2, SECOND).await;
    cluster.host(2).disk.insert(1, Disk::default());
    cluster.restart(2).await;
    sleep(SECOND).await;
    assert!(cluster.node(2).group(1).raft.is_initialized().await.is_ok());
}
