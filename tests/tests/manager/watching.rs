//! Events, metrics and reports stay accurate, even when nodes crash in an idle cluster.

use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use super::*;

/// The maximum election timeout of the simulated nodes.
const DEAD_AFTER: Duration = Duration::from_secs(2);
const HEARTBEAT: Duration = Duration::from_millis(200);
const HOUR: Duration = Duration::from_secs(3_600);

fn follower_report(leader: &RaftManager, node: u64) -> FollowerReport {
    let followers = leader.report().groups.remove(0).followers.unwrap();
    followers.into_iter().find(|it| it.node == node).unwrap()
}

/// The follower is reported as dead within the election timeout plus one watch interval, and as
/// alive again once it reconnects.
#[tokio::test(start_paused = true)]
async fn partitioned_follower_is_reported_dead_in_an_idle_cluster() {
    let cluster = three_voters().await;
    let [leader, cut, _] = cluster.roles().await;
    let (manager, interval) = (cluster.manager(leader), cluster.spec.manager.watch_interval);
    sleep(interval).await;
    assert_eq!(follower_report(manager, cut).liveness, Liveness::Alive);

    let mut events = manager.events();
    cluster.isolate(cut);
    let named = |name| move |event: &Event| (event.name() == name).then(|| event.clone());
    let (dead, took) = timed(next_event(&mut events, named("peer_dead"))).await;
    assert!(took > DEAD_AFTER - HEARTBEAT - ROUND_TRIP, "{took:?}");
    assert_below(took, DEAD_AFTER + interval + HEARTBEAT);
    let report = follower_report(manager, cut);
    assert_eq!(
        (report.liveness, report.lag_entries),
        (Liveness::Dead, Some(0))
    );
    assert_matches!(dead, Event::PeerDead { peer, groups, silent } => {
        assert_eq!((peer, groups), (cut, vec![orders(0)]));
        assert!(silent > DEAD_AFTER && report.lag >= silent, "{silent:?}");
    });
    cluster.write(leader, "missed").await;
    assert_eq!(follower_report(manager, cut).lag_entries, Some(1));

    cluster.heal();
    let alive = next_event(&mut events, named("peer_alive")).await;
    assert_matches!(alive, Event::PeerAlive { peer, .. } if peer == cut);
    sleep(interval).await;
    let report = follower_report(manager, cut);
    assert_eq!(report.liveness, Liveness::Alive);
    assert_eq!((report.lag_entries, report.lag), (Some(0), Duration::ZERO));
    assert_eq!(drain(&mut events), [], "each event is emitted once");
}

#[tokio::test(start_paused = true)]
async fn leader_change_is_reported_however_long_the_watch_interval_is() {
    let cluster = configured(3, |it| it.watch_interval = HOUR).await;
    let [former, witness, _] = cluster.roles().await;
    let mut events = cluster.manager(witness).events();
    cluster.isolate(former);
    let changed = next_event(&mut events, |event| match event.clone() {
        Event::LeaderChanged {
            group, to, term, ..
        } => Some((group, to.filter(|&it| it != former)?, term)),
        _ => None,
    });
    let (group, to, term) = changed.await;
    let status = cluster.status(to);
    assert_eq!(
        (group, Some(to), term),
        (orders(0), status.leader, status.term)
    );
}

#[tokio::test(start_paused = true)]
async fn group_first_seen_by_a_report_is_watched() {
    let cluster = configured(3, |it| it.watch_interval = HOUR).await;
    cluster.open(1, 1).await.unwrap();
    let mut events = cluster.manager(1).events();
    assert_eq!(cluster.manager(1).report().groups.len(), 2);
    let alone = vec![cluster.record(1)];
    cluster.replica_of(1, 1).bootstrap(alone).await.unwrap();
    let leader = next_event(&mut events, |event| match event {
        Event::LeaderChanged { group, to, .. } if *group == orders(1) => Some(*to),
        _ => None,
    });
    assert_eq!(leader.await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn opening_and_closing_groups_emits_events() {
    let cluster = three_voters().await;
    let manager = cluster.manager(1);
    let mut events = manager.events();
    cluster.open(1, 1).await.unwrap();
    assert_eq!(manager.report().groups.len(), 2);
    manager.stop_group(&orders(1)).await.unwrap();
    assert_eq!(manager.report().groups.len(), 1);
    manager.shutdown().await;

    let mut events = drain(&mut events);
    events.retain(|event| event.name().starts_with("group_"));
    let names = Vec::from_iter(events.iter().map(Event::name));
    assert_eq!(names, ["group_opened", "group_closed", "group_closed"]);
    let groups = Vec::from_iter(events.iter().filter_map(Event::group));
    assert_eq!(groups, [&orders(1), &orders(1), &orders(0)]);
}

#[tokio::test(start_paused = true)]
async fn watcher_stops_when_the_last_handle_is_dropped() {
    let mut cluster = three_voters().await;
    let node = cluster.take(1);
    let (manager, mut events) = (node.manager.clone(), node.manager.events());
    drop(node.manager);
    sleep(DEAD_AFTER).await;
    assert_ne!(events.try_recv(), Err(TryRecvError::Closed));
    drop(manager);
    within(async { while events.recv().await != Err(RecvError::Closed) {} }).await;
}

/// A slow path causes one warning with recommended settings, a report entry while it lasts, and an
/// event when it recovers.
#[tokio::test(start_paused = true)]
async fn slow_path_makes_the_timing_unsafe() {
    let cluster = three_voters().await;
    let [leader, slow, _] = cluster.roles().await;
    let manager = cluster.manager(leader);
    let mut events = manager.events();
    // This is more than half of the heartbeat interval.
    cluster.set_round_trip(slow, leader, 120 * MS);
    let warned = next_event(&mut events, |event| match event {
        Event::TimingUnsafe { warning } => Some(*warning),
        _ => None,
    });
    let warning = warned.await;
    assert_eq!(warning.peer, slow);
    assert!(warning.round_trip > 100 * MS && warning.advice.heartbeat > HEARTBEAT);
    sleep(10 * SECOND).await;
    assert!(
        drain(&mut events)
            .iter()
            .all(|it| it.name() != "timing_unsafe")
    );
    assert!(manager.report().timing.iter().map(|it| it.peer).eq([slow]));

    cluster.set_round_trip(slow, leader, ROUND_TRIP);
    let recovered = next_event(&mut events, |event| match event {
        Event::TimingSafe { peer, .. } => Some(*peer),
        _ => None,
    });
    assert_eq!(recovered.await, slow);
    assert_eq!(manager.report().timing, []);
}

/// Asserts that every recorded series has the labels listed in `METRICS.md`.
fn assert_documented(recorded: &Recorded) {
    const TABLES: &str = include_str!("../../../manager/METRICS.md");
    assert!(recorded.labels().len() > 15);
    for (metric, labels) in recorded.labels() {
        let start = format!("| `{metric}` |");
        let row = TABLES.lines().find(|line| line.starts_with(&start));
        let cell = row.expect(&metric).split('|').nth(3).unwrap();
        let documented = BTreeSet::from_iter(cell.split('`').skip(1).step_by(2));
        let labels = BTreeSet::from_iter(labels.iter().map(String::as_str));
        assert_eq!(labels, documented, "{metric}");
    }
}

/// Commands are timed and counted by outcome. Only the leader reports a follower's lag and silence,
/// which become NaN once the leader stops.
#[tokio::test(start_paused = true)]
async fn metrics_report_commands_lag_and_links() {
    let recorded = Recorded::restart();
    let cluster = configured(3, |it| it.requests_max = 1).await;
    let [leader, cut, _] = cluster.roles().await;
    let interval = cluster.spec.manager.watch_interval;
    let propose = |node| cluster.propose(node, "entry", once());
    assert_matches!(join!(propose(leader), propose(leader)), (Ok(_), Err(_)));
    timeout(MS, propose(leader)).await.unwrap_err();
    let commands = |outcome: &str| {
        let labels = format!("group=orders/0,operation=propose,outcome={outcome}");
        recorded.last(&format!("quicraft_commands_total{{{labels}}}"))
    };
    assert_eq!(["done", "overloaded", "dropped"].map(commands), [1.0; 3]);
    // Only completed commands are timed.
    let took = recorded.values("quicraft_command_seconds{group=orders/0,operation=propose}");
    assert_matches!(took[..], [it] if (ROUND_TRIP.as_secs_f64()..0.1).contains(&it));
    assert!(recorded.last("quicraft_elections_total{group=orders/0}") >= 1.0);

    sleep(interval).await;
    let of_follower = |name: &str| recorded.last(&format!("{name}{{group=orders/0,peer={cut}}}"));
    let of_link = |name: &str| recorded.last(&format!("{name}{{peer={cut}}}"));
    let silence = || of_follower("quicraft_heartbeat_ack_age_seconds");
    assert_eq!(of_follower("quicraft_replication_lag_entries"), 0.0);
    assert_eq!(of_follower("quicraft_replication_lag_seconds"), 0.0);
    assert_below(silence(), 2.0 * HEARTBEAT.as_secs_f64());
    assert!(recorded.values("quicraft_groups_led").contains(&1.0));
    assert_eq!(of_link("quicraft_link_up"), 1.0);
    assert!(of_link("quicraft_link_round_trip_seconds") >= ROUND_TRIP.as_secs_f64());
    // The other follower records the same series but sends no appends.
    let sent = format!("quicraft_lane_sent_bytes_total{{peer={cut},lane=append}}");
    assert!(recorded.values(&sent).iter().any(|&bytes| bytes > 0.0));
    assert_eq!(recorded.last("quicraft_formation_state{state=idle}"), 1.0);

    cluster.isolate(cut);
    sleep(DEAD_AFTER + interval).await;
    assert!(silence() > (DEAD_AFTER - HEARTBEAT).as_secs_f64());
    // The node has not noticed the partition yet, so it sends the command and gets no response.
    propose(cut).await.unwrap_err();
    assert_eq!(commands("unknown"), 1.0);
    assert_eq!(recorded.last("quicraft_events_total{event=peer_dead}"), 1.0);

    cluster.manager(leader).shutdown().await;
    assert!(silence().is_nan());
    assert_documented(&recorded);
}

async fn status(cluster: &ManagedCluster, by: u64) -> ClusterStatus {
    cluster.manager(by).status(after(SECOND)).await.unwrap()
}

/// Every node reports a crashed member, even when nothing is being written.
#[tokio::test(start_paused = true)]
async fn cluster_status_is_accurate_when_nodes_crash() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    let [leader, second, third] = cluster.roles().await;
    sleep(SECOND).await;
    let before = status(&cluster, 1).await;
    assert_eq!((before.nodes.len(), before.groups.len()), (3, 3));
    assert_eq!(before.problems, []);
    assert!(before.groups.iter().all(|group| group.settled));
    assert_eq!(before.nodes.iter().map(|it| it.leads).sum::<usize>(), 3);
    for node in &before.nodes {
        assert_eq!(node.standing, Some(NodeStanding::Member));
        let report = node.reach.report().unwrap();
        assert_eq!((report.uid, report.groups.len()), (before.uid, 3));
        assert_eq!(report.formation, FormationStage::Formed);
        assert!(report.host.memory_total > 0, "{:?}", report.host);
    }

    // A crashed leader is no longer reported as the leader, even before a new one is elected.
    cluster.crash(leader);
    sleep(SECOND / 2).await;
    let groups = status(&cluster, second).await.groups;
    assert!(
        groups
            .iter()
            .any(|it| it.name == orders(0) && it.leader.is_none())
    );

    cluster.leader().await;
    sleep(ELECTIONS).await;
    for by in [second, third] {
        let status = status(&cluster, by).await;
        for group in &status.groups {
            assert_matches!(group.leader, Some(it) if it != leader);
            assert_eq!(group.health, GroupHealth::Degraded([leader].into()));
            let dead = group.members.iter().find(|it| it.node == leader);
            assert_eq!(dead.unwrap().liveness, Liveness::Dead);
        }
        let dead = status.nodes.iter().find(|it| it.node == leader);
        assert_matches!(dead.unwrap().reach, Reach::Unreachable(_));
    }
}

/// The driver emits one event for each step, each membership state and each completed change.
/// Repeating a call emits nothing, and a removed node is not reported as dead.
#[tokio::test(start_paused = true)]
async fn adding_and_removing_a_node_emits_events() {
    use NodeStanding::{Joining, Leaving, Member, Removed};
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.begin(4).await;
    let mut events = cluster.manager(1).events();
    cluster.add(1, 4).await;
    cluster.add(1, 4).await;
    cluster.remove(1, 4).await.unwrap();
    cluster.remove(1, 4).await.unwrap();
    sleep(2 * DEAD_AFTER).await;

    let events = drain(&mut events);
    let (mut standings, mut stage) = (vec![None], None);
    for event in &events {
        match *event {
            Event::StandingChanged { node, from, to } => {
                assert_eq!((node, Some(&from)), (4, standings.last()));
                standings.push(Some(to));
            }
            Event::FormationProgress { stage: reached, .. } => stage = Some(reached),
            _ => {}
        }
    }
    assert_eq!(
        standings[1..],
        [Joining, Member, Leaving, Removed].map(Some)
    );
    assert_eq!(stage, Some(FormationStage::Formed));
    let count = |name: &str| events.iter().filter(|it| it.name() == name).count();
    assert_eq!(
        ["node_added", "node_removed", "peer_dead"].map(count),
        [1, 1, 0]
    );
    assert!(count("step_taken") > 6, "{events:?}");
}

/// If the status called the peers dead, an operator might recover the cluster from this node.
#[tokio::test(start_paused = true)]
async fn revoked_node_keeps_reporting_why_it_is_refused() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new(1..=3, 1)).await;
    cluster.revoke(3);
    // The node dials again after five minutes.
    for seconds in [60, 330] {
        sleep(seconds * SECOND).await;
        let status = status(&cluster, 3).await;
        let refusals = Vec::from_iter(status.nodes.iter().map(|it| it.refusal.as_deref()));
        assert_eq!(refusals, [Some("REVOKED"), Some("REVOKED"), None]);
    }
}
