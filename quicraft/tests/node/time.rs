//! The time of commands, timers, and work that only a leader does.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use quicraft::certs::WallClock;
use quicraft::testing::TestCluster;
use quicraft::{Context, ErrorKind, Node, NodeBuilder, Queryable, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::{PATIENCE, assert_error, leader_of, transfer};

const HOUR: Duration = Duration::from_secs(60 * 60);

#[derive(Default, Serialize, Deserialize)]
struct Alarms {
    pending: BTreeSet<SystemTime>,
    /// The time for which each alarm was set, and the time at which it fired.
    fired: Vec<(SystemTime, SystemTime)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Seen {
    time: SystemTime,
    token: u64,
    restored_at: Option<SystemTime>,
    fired: usize,
}

impl StateMachine for Alarms {
    /// The delay of a new alarm.
    type Command = Option<Duration>;
    type Response = Seen;

    fn apply_with_context(&mut self, delay: Option<Duration>, context: &Context) -> Seen {
        let time = context.time();
        self.pending.extend(delay.map(|delay| time + delay));
        Seen {
            time,
            token: context.fencing_token(),
            restored_at: context.restored_at(),
            fired: self.fired.len(),
        }
    }

    fn next_timer(&self) -> Option<SystemTime> {
        self.pending.first().copied()
    }

    fn on_timer(&mut self, context: &Context) {
        let due = self.pending.pop_first().unwrap();
        self.fired.push((due, context.time()));
    }
}

fn alarms(node: NodeBuilder) -> NodeBuilder {
    node.shards::<Alarms>("alarms", 1)
}

fn shard(node: &Node) -> Shard<Alarms> {
    let shards = node.shards("alarms").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

async fn set(node: &Node, delay: impl Into<Option<Duration>>) -> Seen {
    shard(node).propose(delay.into()).await.unwrap()
}

/// Waits until `count` alarms have fired, without proposing a command.
async fn fired(node: &Node, count: usize) {
    let shard = shard(node);
    let fired =
        shard.wait_for(move |state| (state.fired.len() >= count).then(|| state.fired.clone()));
    let fired = timeout(PATIENCE, fired).await.unwrap().unwrap();
    assert!(
        fired.len() == count && fired.iter().all(|(due, at)| due <= at),
        "{fired:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_fire_once_across_a_failover_and_a_restart() {
    let mut cluster = TestCluster::start(3, alarms).await.unwrap();
    let old = leader_of(cluster.node(1), &shard(cluster.node(1))).await;
    for delay in [2 * HOUR, HOUR, Duration::from_millis(50)] {
        set(cluster.node(old), delay).await;
    }
    fired(cluster.node(old), 1).await;
    cluster.kill(old).await.unwrap();
    cluster.advance_time(HOUR).await;
    fired(cluster.node(old % 3 + 1), 2).await;
    for id in 1..=3 {
        cluster.kill(id).await.unwrap();
    }
    cluster.advance_time(HOUR).await;
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    fired(cluster.node(old), 3).await;
    assert_eq!(set(cluster.node(old), None).await.fired, 3);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_clock_is_years_wrong_neither_expires_timers_nor_stops_time() {
    let cluster = TestCluster::start(3, alarms).await.unwrap();
    let leader = cluster.node(leader_of(cluster.node(1), &shard(cluster.node(1))).await);
    let (clock, years) = (leader.manager().clock(), 100_000 * HOUR);
    let first = set(leader, HOUR).await;
    let wrong = [first.time + years, first.time - years];
    for (count, wrong) in (1..).zip(wrong) {
        clock.set_source(move || wrong);
        assert!(clock.synchronize(Instant::now() + PATIENCE).await);
        let time = set(leader, Duration::from_millis(20)).await.time;
        assert!(time > first.time && time <= WallClock::system_time() + PATIENCE);
        fired(leader, count).await;
    }
    cluster.shutdown().await.unwrap();
}

/// Tokens that all expire an hour after they were issued.
#[derive(Default, Serialize, Deserialize)]
struct Tokens {
    count: u32,
    expiry: Option<SystemTime>,
}

impl StateMachine for Tokens {
    /// The number of tokens to issue.
    type Command = u32;
    /// The number of tokens before the command.
    type Response = u32;

    fn apply_with_context(&mut self, issued: u32, context: &Context) -> u32 {
        if issued > 0 {
            self.expiry = Some(context.time() + HOUR);
        }
        self.count += issued;
        self.count - issued
    }

    fn next_timer(&self) -> Option<SystemTime> {
        self.expiry.filter(|_| self.count > 0)
    }

    fn on_timer(&mut self, _: &Context) {
        self.count -= 1;
    }
}

impl Queryable for Tokens {
    type Query = ();
    type Output = u32;

    fn query(&self, (): &()) -> u32 {
        self.count
    }
}

fn tokens(node: &Node) -> Shard<Tokens> {
    let shards = node.shards("tokens").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

async fn cluster_with_tokens() -> TestCluster {
    let declare = |node: NodeBuilder| {
        let node = node.shards::<Tokens>("tokens", 1).queries::<Tokens>();
        node.replicas("tokens", 2)
    };
    TestCluster::start(3, declare).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_sees_an_overdue_timer_after_an_outage_or_in_a_backlog() {
    let mut cluster = cluster_with_tokens().await;
    let holders = tokens(cluster.node(1)).replicas();
    for issued in [1, 100_000] {
        tokens(cluster.node(1)).propose(issued).await.unwrap();
        for id in 1..=3 {
            cluster.kill(id).await.unwrap();
        }
        cluster.advance_time(2 * HOUR).await;
        for id in 1..=3 {
            cluster.restart(id).await.unwrap();
        }

        let [first, second, third] = [1, 2, 3].map(|id| tokens(cluster.node(id)));
        let holder = tokens(cluster.node(holders[0]));
        let seen = tokio::try_join!(
            holder.read(|state| state.count),
            first.query(()),
            second.query(()),
            third.query(()),
            first.propose(0),
        );
        assert_eq!(seen.unwrap(), (0, 0, 0, 0, 0), "of {issued} tokens");
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_commit_nothing_while_no_timer_is_due() {
    let cluster = cluster_with_tokens().await;
    let shard = tokens(cluster.node(1));
    shard.propose(1).await.unwrap();
    compare_clocks(&cluster).await;
    let holder = tokens(cluster.node(shard.replicas()[0]));
    let (_, before) = holder.read_local(0, |_| ()).await.unwrap();
    let rounds = 50;
    for _ in 0..rounds {
        for node in cluster.nodes() {
            assert_eq!(tokens(node).query(()).await.unwrap(), 1);
        }
    }
    // Comparisons and elections commit a few entries too.
    let (_, after) = holder.read_local(0, |_| ()).await.unwrap();
    assert!(after - before < rounds / 2, "{before} to {after}");
    cluster.shutdown().await.unwrap();
}

/// A timer that is due every millisecond, but takes so long that it is always overdue.
#[derive(Default, Serialize, Deserialize)]
struct SlowTicks(Option<SystemTime>);

impl StateMachine for SlowTicks {
    /// Whether the timer runs.
    type Command = bool;
    type Response = ();

    fn apply_with_context(&mut self, is_running: bool, context: &Context) {
        self.0 = is_running.then(|| context.time());
    }

    fn next_timer(&self) -> Option<SystemTime> {
        self.0
    }

    #[expect(clippy::disallowed_methods, reason = "this stands for a slow commit")]
    fn on_timer(&mut self, context: &Context) {
        std::thread::sleep(Duration::from_millis(20));
        self.0 = Some(context.time() + Duration::from_millis(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_reads_share_the_markers_that_fire_their_timers() {
    let declare = |node: NodeBuilder| node.shards::<SlowTicks>("ticks", 1);
    let cluster = TestCluster::start(1, declare).await.unwrap();
    let shards = cluster.node(1).shards::<SlowTicks>("ticks").unwrap();
    let shard = shards.for_key("").with_timeout(PATIENCE);
    shard.propose(true).await.unwrap();

    let readers = 1_000;
    let (_, before) = shard.read_local(0, |_| ()).await.unwrap();
    let reads = (0..readers).map(|_| shard.read(|_| ()));
    try_join_all(reads).await.unwrap();
    // The leader commits up to 50 markers per second itself.
    let (_, after) = shard.read_local(0, |_| ()).await.unwrap();
    assert!(after - before < readers / 2, "{before} to {after}");
    shard.propose(false).await.unwrap();
    cluster.shutdown().await.unwrap();
}

/// Gives `node` a system clock that is `error` hours ahead.
fn set_clock(node: &Node, error: i32) {
    let error_of = move |time| {
        if error < 0 {
            time - HOUR * error.unsigned_abs()
        } else {
            time + HOUR * error.unsigned_abs()
        }
    };
    let clock = node.manager().clock();
    clock.set_source(move || error_of(WallClock::system_time()));
}

async fn compare_clocks(cluster: &TestCluster) {
    for node in cluster.nodes() {
        let deadline = Instant::now() + PATIENCE;
        while !node.manager().clock().synchronize(deadline).await {
            assert!(Instant::now() < deadline, "no majority has responded");
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_node_with_the_wrong_clock_reports_it_until_it_is_corrected() {
    let cluster = TestCluster::start(3, alarms).await.unwrap();
    let is_wrong = |id| {
        let reasons = cluster.node(id).health().reasons;
        reasons.iter().any(|it| it.label() == "wrong_clock")
    };
    for error in [2, 0, -2, 0] {
        set_clock(cluster.node(2), error);
        let deadline = Instant::now() + PATIENCE;
        while [1, 2, 3].map(is_wrong) != [false, error != 0, false] {
            assert!(Instant::now() < deadline, "with an error of {error} hours");
            compare_clocks(&cluster).await;
        }
        set(cluster.node(2), None).await;
    }
    cluster.shutdown().await.unwrap();
}

/// Asserts that the shard's time since `earlier` has passed at most 1 % faster than the real time
/// since that command was `sent`.
async fn assert_paced(node: &Node, earlier: &Seen, sent: Instant) {
    let passed = set(node, None).await.time.duration_since(earlier.time);
    let allowed = sent.elapsed().mul_f64(1.01) + Duration::from_millis(1);
    assert!(
        passed.as_ref().is_ok_and(|&passed| passed <= allowed),
        "{passed:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_that_began_while_two_clocks_disagreed_outlasts_the_third_clock() {
    let mut cluster = TestCluster::start(3, alarms).await.unwrap();
    set(cluster.node(1), None).await;
    cluster.kill(3).await.unwrap();
    // Neither clock supports the earlier time, as after a restart.
    set_clock(cluster.node(1), 5);
    set_clock(cluster.node(2), 1);
    compare_clocks(&cluster).await;
    let (sent, lease) = (Instant::now(), set(cluster.node(1), HOUR).await);
    cluster.restart(3).await.unwrap();
    set_clock(cluster.node(3), 5);
    cluster.node(3).wait_until_ready(PATIENCE).await.unwrap();
    let clock = cluster.node(1).manager().clock();
    while clock.now() < Some(lease.time + HOUR) {
        compare_clocks(&cluster).await;
    }
    compare_clocks(&cluster).await;
    assert_paced(cluster.node(1), &lease, sent).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn time_keeps_its_pace_across_transfers_after_all_clocks_were_set_back() {
    let cluster = TestCluster::start(3, alarms).await.unwrap();
    let (node, name) = (cluster.node(1), shard(cluster.node(1)).name().clone());
    set(node, None).await;
    cluster.nodes().for_each(|node| set_clock(node, -1));
    compare_clocks(&cluster).await;
    for (count, to) in (1..).zip([1, 2, 1, 3]) {
        let (sent, earlier) = (Instant::now(), set(node, Duration::from_millis(300)).await);
        transfer(node, &name, to).await;
        fired(node, count).await;
        assert_paced(node, &earlier, sent).await;
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_fire_on_a_low_disk() {
    let mut cluster = TestCluster::start(1, alarms).await.unwrap();
    set(cluster.node(1), HOUR).await;
    cluster.reconfigure(|node| {
        alarms(node).configure_manager(|config| config.disk_reserve_bytes = Some(u64::MAX))
    });
    cluster.restart(1).await.unwrap();
    let (node, name) = (cluster.node(1), shard(cluster.node(1)).name().clone());
    let mut events = node.manager().events();
    fired(node, 0).await;
    while node.manager().check_space(&name).is_ok() {
        drop(timeout(PATIENCE, events.recv()).await.unwrap());
    }
    cluster.advance_time(HOUR).await;
    fired(node, 1).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_is_visible_and_fencing_tokens_keep_rising() {
    let mut cluster = TestCluster::start(1, alarms).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (backup, mut restored_at) = (directory.path().join("backup"), None);
    for _ in 0..2 {
        cluster.node(1).backup(&backup).await.unwrap();
        for _ in 0..20 {
            set(cluster.node(1), None).await;
        }
        let lost = set(cluster.node(1), None).await;
        assert_eq!(lost.restored_at, restored_at);
        cluster.stop(1).await.unwrap();
        fs::remove_dir_all(cluster.directory(1)).unwrap();
        cluster.builder(1).restore(&backup).await.unwrap();
        cluster.restart(1).await.unwrap();
        let first = set(cluster.node(1), None).await;
        assert!(
            first.token > lost.token && first.restored_at > Some(lost.time),
            "{first:?}"
        );
        restored_at = first.restored_at;
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_activates_no_release_has_timers_and_request_ids() {
    let manual = |node| alarms(node).configure_manager(|config| config.activates_releases = false);
    let cluster = TestCluster::start(1, manual).await.unwrap();
    let node = cluster.node(1);
    assert!(set(node, Duration::ZERO).await.time > SystemTime::UNIX_EPOCH);
    fired(node, 1).await;
    shard(node).propose_once("id", None).await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_work_is_cancelled_in_a_partition_and_moves_with_a_higher_token() {
    let mut cluster = TestCluster::start(3, alarms).await.unwrap();
    let (started, mut starts) = mpsc::channel(64);
    let spawn = |node: &Node| {
        let (id, shard, started) = (node.id(), shard(node), started.clone());
        let work = move |token| {
            // The channel closes when the work is dropped.
            let (mut running, cancelled) = tokio::sync::oneshot::channel::<()>();
            started.try_send((id, token, cancelled)).unwrap();
            async move { running.closed().await }
        };
        tokio::spawn(async move { shard.while_leading(work).await })
    };
    let tasks: Vec<_> = cluster.nodes().map(spawn).collect();
    let (old, old_token, cancelled) = timeout(PATIENCE, starts.recv()).await.unwrap().unwrap();
    cluster.partition([old]);
    timeout(PATIENCE, cancelled).await.unwrap().unwrap_err();
    let (new, new_token, _running) = timeout(PATIENCE, starts.recv()).await.unwrap().unwrap();
    assert!(new != old && new_token > old_token);
    cluster.shutdown().await.unwrap();
    for task in tasks {
        assert_error(
            &task.await.unwrap().unwrap_err(),
            ErrorKind::Stopped,
            "shut down",
        );
    }
}
