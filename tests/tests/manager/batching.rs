//! Concurrent proposals are batched, within a group and across groups. They share appends and round
//! trips, and a slow group does not hold up the others.

use std::future::poll_fn;
use std::pin::pin;

use quicraft_transport::internal::raft_limits::{APPEND_COMMIT_DELAY_MAX, APPEND_LOAD_REQUESTS};
use quicraft_transport::link::CallLane;
use quicraft_transport::{CallError, Lane, RefusalCode};
use tokio::task::JoinSet;

use super::*;

/// Makes 200 concurrent proposals on `node`, and returns the latency of the slowest. Checks that
/// each is applied once and gets its own response.
async fn burst(cluster: &ManagedCluster, node: u64, name: &str) -> Duration {
    let bodies = Vec::from_iter((0..200).map(|number| format!("{name} {number}")));
    let proposing = bodies.iter().map(|body| cluster.write(node, body.clone()));
    let (proposed, took) = timed(join_all(proposing)).await;
    let applied = cluster.replica(proposed[0].leader).machine.applied();
    for (body, proposed) in bodies.iter().zip(proposed) {
        assert_eq!(proposed.response.index, proposed.log_id.index);
        let entries = applied.iter().filter(|it| it.command == body.as_bytes());
        assert!(entries.map(|it| it.index).eq([proposed.log_id.index]));
    }
    took
}

#[tokio::test(start_paused = true)]
async fn no_proposal_waits_a_round_trip_for_others() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.switch.set_default(Conditions::delayed(50 * MS));
    assert_below(burst(&cluster, leader, "local").await, 150 * MS);
    assert_below(burst(&cluster, follower, "forwarded").await, 250 * MS);
}

/// Returns the number of calls that `from` has made to `to` on the Call lane.
fn calls(cluster: &ManagedCluster, from: u64, to: u64) -> u64 {
    let mut lanes = cluster.node(from).link(to).lanes.into_iter();
    lanes.find(|it| it.lane == Lane::Call).unwrap().calls
}

/// Protocol rule M2: a batch has up to 64 commands.
#[tokio::test(start_paused = true)]
async fn forwarded_proposals_share_calls() {
    let spec = ManagedSpec::without_groups(3, ROUND_TRIP);
    let cluster = ManagedCluster::with_group_in(spec, &[1, 2, 3]).await;
    cluster.write(2, "first").await;
    let before = calls(&cluster, 2, 1);
    burst(&cluster, 2, "forwarded").await;
    let made = calls(&cluster, 2, 1) - before;
    assert!((4..=6).contains(&made), "{made} calls");
}

#[tokio::test(start_paused = true)]
async fn reads_share_a_call_only_if_they_were_queued_before_it_was_sent() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.write(follower, "first").await;
    let before = calls(&cluster, follower, leader);
    let reads = || join_all((0..20).map(|_| cluster.read(follower)));
    let (early, late) = join!(reads(), async {
        sleep(ROUND_TRIP / 2).await;
        reads().await
    });
    assert!(early.iter().chain(&late).all(Result::is_ok));
    assert_eq!(calls(&cluster, follower, leader) - before, 2);
}

/// Protocol rule M1: a command that the leader cannot decode or accept affects no other in its batch.
#[tokio::test(start_paused = true)]
async fn invalid_command_in_a_batch_is_refused_alone() {
    const PROPOSE_MANY: u16 = 0x10d;
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    let mut body = u32::MAX.to_le_bytes().to_vec();
    for (millis, command) in [
        (1_000_u32, b"\0\xc1\0\0"),
        (0, b"\0\xc4\x01a"),
        (1_000, b"\0\xc4\x01b"),
    ] {
        body.extend(
            [&millis.to_le_bytes(), &4_u32.to_le_bytes(), command]
                .map(|it| *it)
                .concat(),
        );
    }
    let (sender, group) = (cluster.node(follower), GroupId::new(1));
    let send = |body: &[u8]| {
        sender.call(
            leader,
            CallLane::Call,
            group,
            PROPOSE_MANY,
            body.to_vec(),
            LIMIT,
        )
    };
    let truncated = send(&body[..body.len() - 1]).await;
    assert_matches!(truncated, Err(CallError::Refused { refusal, .. }) if refusal.code == RefusalCode::Undecodable);
    let reply = send(&body).await.unwrap();
    assert_eq!(reply[..2], RefusalCode::Undecodable.to_wire().to_le_bytes());
    assert_eq!(cluster.applied(leader), ["b"]);
}

/// Each append takes 5 ms on the leader, so one append per proposal would take a second.
#[tokio::test(start_paused = true)]
async fn concurrent_proposals_share_appends() {
    let cluster = three_voters().await;
    let leader = cluster.leader().await;
    cluster.replica(leader).log.set_stall(5 * MS);
    assert_below(burst(&cluster, leader, "together").await, 150 * MS);
}

/// Starts three voters with the given round trip and flush delay. Returns the cluster and the
/// leader's replica.
async fn with_disks(round_trip: Duration, flush: Duration) -> (ManagedCluster, Hosted) {
    let spec = ManagedSpec::without_groups(3, round_trip);
    let cluster = ManagedCluster::with_group_in(spec, &[1, 2, 3]).await;
    let leader = cluster.replica(cluster.leader().await);
    // After this write, replication to both followers is running.
    spread(&leader, 1).await;
    (1..=3).for_each(|node| cluster.replica(node).log.set_flush_delay(flush));
    (cluster, leader)
}

/// Makes `clients` concurrent proposals, and returns the time between the first response and the
/// last.
async fn spread(leader: &Hosted, clients: usize) -> Duration {
    let client = |leader: Hosted| async move {
        leader.submit("x", once()).await.unwrap();
        Instant::now()
    };
    let clients = (0..clients).map(|_| client(leader.clone()));
    let ends = JoinSet::from_iter(clients).join_all().await;
    *ends.iter().max().unwrap() - *ends.iter().min().unwrap()
}

#[tokio::test(start_paused = true)]
async fn burst_is_not_split() {
    let (_cluster, leader) = with_disks(Duration::ZERO, 10 * MS).await;
    for _ in 0..2 {
        assert_eq!(spread(&leader, 16).await, Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn proposals_are_applied_in_the_order_in_which_they_were_made() {
    let (_cluster, leader) = with_disks(Duration::ZERO, MS).await;
    let bodies = Vec::from_iter((0..300).map(|number| number.to_string()));
    let proposing = bodies.iter().map(|it| leader.submit(it.clone(), once()));
    let proposing = tokio::task::coop::unconstrained(join_all(proposing));
    assert!(proposing.await.iter().all(Result::is_ok));
    assert_eq!(leader.bodies()[1..], bodies);
}

/// The time that a flush takes in [`with_groups`].
const FLUSH: Duration = Duration::from_millis(10);

/// Starts three groups that node 1 leads, and writes to each. Returns the leader's replicas.
async fn with_groups(round_trip: Duration) -> (ManagedCluster, [Hosted; 3]) {
    let cluster = ManagedCluster::started(ManagedSpec::without_groups(3, round_trip));
    for shard in 0..3 {
        cluster.bootstrap(shard, &[1, 2, 3]).await;
        if cluster.leader_of(shard) != Some(1) {
            cluster.transfer(1, &orders(shard), 1).await;
        }
        spread(&cluster.replica_of(1, shard), 1).await;
        set_flush_delay(&cluster, shard, FLUSH);
        spread(&cluster.replica_of(1, shard), 1).await;
    }
    let leaders = [0, 1, 2].map(|shard| cluster.replica_of(1, shard));
    (cluster, leaders)
}

fn set_flush_delay(cluster: &ManagedCluster, shard: u32, delay: Duration) {
    (1..=3).for_each(|node| cluster.replica_of(node, shard).log.set_flush_delay(delay));
}

/// Makes `clients` proposals to each of `busy`, and one to `late` after the time `delay`. Returns
/// the latency of that last proposal in milliseconds.
async fn latency_after(busy: &[Hosted], clients: usize, late: &Hosted, delay: Duration) -> u128 {
    let early = join_all(busy.iter().map(|group| spread(group, clients)));
    let late = async {
        sleep(delay).await;
        timed(spread(late, 1)).await.1
    };
    join!(early, late).1.as_millis()
}

/// A proposal that is made 2 ms into a cycle waits for the rest of it, and for a pause of 5 ms.
#[tokio::test(start_paused = true)]
async fn proposal_waits_for_the_next_cycle_only_if_the_node_is_busy_and_the_voters_are_near() {
    for (round_trip, clients, expected) in [(0, 8, 8 + 5 + 10), (0, 1, 10), (4, 8, 4 + 10)] {
        let (_cluster, [busy @ .., late]) = with_groups(round_trip * MS).await;
        let latency = latency_after(&busy, clients, &late, 2 * MS).await;
        assert_eq!(latency, expected, "{round_trip} ms, {clients} clients");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_group_does_not_extend_a_cycle() {
    let (cluster, [busy @ .., late]) = with_groups(Duration::ZERO).await;
    set_flush_delay(&cluster, 0, SECOND);
    assert_eq!(latency_after(&busy, 8, &late, 2 * MS).await, 8 + 5 + 10);
}

#[tokio::test(start_paused = true)]
async fn cycle_of_slow_groups_is_awaited_for_at_most_twice_the_usual_latency() {
    for (delay, expected) in [(2, 18 + 10), (20, 10)] {
        let (cluster, [slow @ .., late]) = with_groups(Duration::ZERO).await;
        (0..2).for_each(|shard| set_flush_delay(&cluster, shard, SECOND));
        assert_eq!(latency_after(&slow, 8, &late, delay * MS).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn further_proposals_to_a_stuck_group_delay_no_other_group() {
    let (cluster, [stuck, _, late]) = with_groups(Duration::ZERO).await;
    set_flush_delay(&cluster, 0, SECOND);
    let further = async {
        sleep(100 * MS).await;
        latency_after(std::slice::from_ref(&stuck), 8, &late, 2 * MS).await
    };
    assert_eq!(join!(spread(&stuck, 8), further).1, 10);
}

/// Starts a group, and writes to it until its followers are under load and hold a commit back.
/// Returns the leader's replica, and the ID of a follower.
async fn under_load() -> (ManagedCluster, Hosted, u64) {
    let (cluster, leader) = with_disks(Duration::ZERO, MS).await;
    for _ in 0..2 * APPEND_LOAD_REQUESTS {
        spread(&leader, 1).await;
    }
    let [_, follower, _] = cluster.roles().await;
    (cluster, leader, follower)
}

/// Returns the time until `follower` has applied all commands that `leader` has applied.
async fn lag(leader: &Hosted, follower: &Hosted) -> Duration {
    let commands = leader.machine.applied().len();
    timed(follower.machine.wait_for(commands)).await.1
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_sent_with_the_next_entries_under_load() {
    let (cluster, leader, follower) = under_load().await;
    let link = || cluster.node(follower).link(leader.status().leader.unwrap());
    let served = |lanes: Vec<quicraft_transport::link::LaneStatus>| {
        let append = lanes.into_iter().find(|it| it.lane == Lane::Append);
        append.unwrap().served
    };
    let before = served(link().lanes);
    for _ in 0..10 {
        sleep(2 * MS).await;
        spread(&leader, 1).await;
    }
    assert_eq!(served(link().lanes) - before, 10);
    let lag = lag(&leader, &cluster.replica(follower)).await;
    assert!((MS..=APPEND_COMMIT_DELAY_MAX).contains(&lag), "{lag:?}");
}

#[tokio::test(start_paused = true)]
async fn appends_do_not_wake_the_tasks_that_wait_for_a_new_role() {
    let (cluster, leader, follower) = under_load().await;
    let follower = cluster.replica(follower);
    let polls = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&polls);
    tokio::spawn(async move {
        let mut changed = pin!(follower.leadership_change(None));
        poll_fn(|context| {
            *counted.lock().unwrap() += 1;
            changed.as_mut().poll(context)
        })
        .await
    });
    for _ in 0..10 {
        spread(&leader, 1).await;
    }
    assert_eq!(*polls.lock().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn reader_on_a_follower_does_not_wait_for_a_delayed_commit() {
    for policy in [ReadPolicy::ReadIndex, ReadPolicy::LeaseRead] {
        let (cluster, leader, follower) = under_load().await;
        let follower = cluster.replica(follower);
        // The first lease read needs a heartbeat, which would carry the commit index.
        for _ in 0..2 {
            spread(&leader, 1).await;
            let (read, took) = timed(follower.read(policy.clone(), soon())).await;
            assert_eq!((read.is_ok(), took), (true, Duration::ZERO), "{policy:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn follower_learns_of_commits_immediately_while_it_holds_the_guard() {
    let (cluster, leader, follower) = under_load().await;
    let follower = cluster.replica(follower);
    let guard = follower.prompt_commits();
    for _ in 0..3 {
        assert_eq!(lag(&leader, &follower).await, Duration::ZERO);
        spread(&leader, 1).await;
    }
    drop(guard);
    spread(&leader, 1).await;
    assert!(lag(&leader, &follower).await > Duration::ZERO);
}

/// A proposal times out at its own deadline, whether it is still queued or already in a batch.
#[tokio::test(start_paused = true)]
async fn each_proposal_of_a_batch_has_its_own_deadline() {
    let (cluster, _) = with_disks(Duration::ZERO, SECOND).await;
    let [leader, follower, _] = cluster.roles().await;
    for replica in [leader, follower].map(|node| cluster.replica(node)) {
        let limits = [300, 400, 5, 50, 51, 700, 5_000].map(|millis| millis * MS);
        let propose = |limit| timed(replica.submit("x", RequestOptions::until(after(limit))));
        let mut results = join_all(limits.map(propose)).await;
        results.pop().unwrap().0.unwrap();
        for ((result, took), limit) in results.into_iter().zip(limits) {
            assert_matches!(result, Err(RequestError::Unknown { .. }));
            assert_eq!(took, limit);
        }
    }
}

/// The first proposal expires before it is parked, so nobody asks for its outcome.
#[tokio::test(start_paused = true)]
async fn parked_proposals_of_a_batch_keep_their_own_deadlines() {
    let cluster = three_voters().await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.write(follower, "first").await;
    cluster.replica(leader).machine.set_stall(2 * SECOND);
    let replica = cluster.replica(follower);
    let propose = |limit| timed(replica.submit("x", RequestOptions::until(after(limit))));
    let (early, parked, patient) = join!(propose(100 * MS), propose(SECOND), propose(20 * SECOND));
    assert_eq!((early.1, parked.1), (100 * MS, SECOND));
    assert!(early.0.unwrap_err().is_unknown() && parked.0.unwrap_err().is_unknown());
    patient.0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn proposal_whose_deadline_has_passed_is_not_run() {
    let (_cluster, leader) = with_disks(Duration::ZERO, Duration::ZERO).await;
    let late = leader.submit("late", RequestOptions::until(Instant::now()));
    assert_matches!(late.await, Err(RequestError::NoLeader { .. }));
    spread(&leader, 1).await;
    assert_eq!(leader.bodies(), ["x", "x"]);
}

/// After a large batch, a node assumes that it is the leader until the next batch checks.
#[tokio::test(start_paused = true)]
async fn burst_on_a_former_leader_reaches_the_new_leader() {
    let cluster = three_voters().await;
    let [former, next, _] = cluster.roles().await;
    burst(&cluster, former, "before").await;
    cluster.transfer(former, &orders(0), next).await;
    assert_eq!(cluster.leader().await, next);
    // The former leader's own Raft instance is bypassed, so its stall has no effect.
    cluster.replica(former).log.set_stall(10 * SECOND);
    burst(&cluster, next, "between").await;
    assert_below(burst(&cluster, former, "after").await, SECOND);
}
