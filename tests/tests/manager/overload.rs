//! Clients that offer more than the network carries are refused with a definite outcome, and do not
//! stop the cluster.

use quicraft_tests::switch::megabits;
use quicraft_transport::Lane;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

async fn cluster(groups: u32, change: impl FnOnce(&mut Conditions)) -> ManagedCluster {
    let mut spec = ManagedSpec::new(1..=3, groups).with_manager(|it| it.timing = Timing::Adaptive);
    change(&mut spec.conditions);
    ManagedCluster::formed(spec).await
}

/// Writes of one size, which go to all nodes and all groups in turn.
#[derive(Clone, Copy, Debug)]
struct Writes {
    groups: u32,
    bytes: usize,
}

impl Writes {
    fn one(self, cluster: &ManagedCluster, number: u32) -> impl Future<Output = Written> + use<> {
        let replica = cluster.replica_of(u64::from(number % 3) + 1, number / 3 % self.groups);
        let options = RequestOptions::until(after(TIMEOUT));
        async move { replica.submit("x".repeat(self.bytes), options).await }
    }

    /// Starts `rate` writes per second for 16 s. Returns the writes per second that succeed in the
    /// second half, and the share of the outcomes that are unknown.
    async fn offer(self, cluster: &ManagedCluster, rate: f64) -> (f64, f64) {
        let (start, half, mut writes) = (Instant::now(), 8 * SECOND, JoinSet::new());
        let times = (0..).map(|number| (number, SECOND.mul_f64(f64::from(number) / rate)));
        for (number, at) in times.take_while(|it| it.1 < 2 * half) {
            if start + at > Instant::now() {
                sleep_until(start + at).await;
            }
            let write = self.one(cluster, number);
            writes.spawn(async move { (write.await.map(drop), start.elapsed()) });
        }
        let (mut served, mut unknown, mut all) = (0.0, 0.0, 0.0);
        for (result, ended) in writes.join_all().await {
            served += f64::from(result.is_ok() && (half..2 * half).contains(&ended));
            unknown += f64::from(result.is_err_and(|it| it.is_unknown()));
            all += 1.0;
        }
        (served / half.as_secs_f64(), unknown / all)
    }

    /// Overloads `clusters` new clusters, and checks the share of unknown outcomes among all of them.
    async fn check_overload(self, rate: u32, clusters: u32) {
        let mut unknown = 0.0;
        for _ in 0..clusters {
            unknown += self.overload(rate).await / f64::from(clusters);
        }
        assert!(unknown < 0.01, "{self:?}: {unknown:.4} unknown");
    }

    /// Offers five times what paths of `rate` Mbit/s carry, and checks the throughput and the recovery.
    /// Returns the share of the outcomes that are unknown.
    async fn overload(self, rate: u32) -> f64 {
        let cluster = cluster(self.groups, |it| it.bandwidth = Some(megabits(rate.into()))).await;
        // Each write crosses two paths, and two in three cross another on their way to the leader. A
        // single leader sends every write on both of its paths.
        let paths = if self.groups == 1 {
            1.0
        } else {
            6.0 / (2.0 + 2.0 / 3.0)
        };
        let capacity = paths * f64::from(rate) * 125_000.0 / self.bytes as f64;
        let (peak, _) = self.offer(&cluster, 0.9 * capacity).await;
        let (kept, unknown) = self.offer(&cluster, 5.0 * capacity).await;
        println!(
            "{self:?}: {kept:.1} of {peak:.1} writes/s (estimated {capacity:.1}), {unknown:.4} unknown"
        );
        assert!(peak > capacity / 2.0 && kept > 0.8 * peak);
        let small = Self { bytes: 1, ..self };
        for written in join_all((0..12).map(|it| small.one(&cluster, it))).await {
            written.expect("the backlog is short");
        }
        unknown
    }
}

/// Each cluster sees fewer than 700 of the large writes, and a few of those tend to miss their deadlines
/// together. That is too small a sample for a bound of 1%, so the test uses three clusters.
#[tokio::test(start_paused = true)]
async fn overloaded_cluster_keeps_its_throughput_and_recovers_quickly() {
    for (groups, bytes, clusters) in [(1, 32 << 10, 1), (16, 128 << 10, 3)] {
        Writes { groups, bytes }.check_overload(4, clusters).await;
    }
}

macro_rules! at_20_megabits {
    ($($name:ident: $groups:expr, $bytes:expr;)*) => {$(
        #[tokio::test(start_paused = true)]
        #[ignore = "takes several minutes and up to 4 GB; run `make slow-tests`"]
        async fn $name() {
            Writes { groups: $groups, bytes: $bytes }.check_overload(20, 1).await;
        }
    )*};
}

at_20_megabits! {
    one_group_survives_small_writes: 1, 1 << 10;
    one_group_survives_medium_writes: 1, 32 << 10;
    one_group_survives_large_writes: 1, 1 << 20;
    few_groups_survive_small_writes: 16, 1 << 10;
    few_groups_survive_medium_writes: 16, 32 << 10;
    few_groups_survive_large_writes: 16, 1 << 20;
    many_groups_survive_small_writes: 256, 1 << 10;
    many_groups_survive_medium_writes: 256, 32 << 10;
    many_groups_survive_large_writes: 256, 1 << 20;
}

/// Probes queue behind the writes, but would do so on the paths of any other leader too.
#[tokio::test(start_paused = true)]
async fn leader_that_fills_narrow_paths_is_not_replaced() {
    for (rate, bytes) in [(2, 32 << 10), (4, 128 << 10)] {
        let cluster = cluster(1, |path| path.bandwidth = Some(megabits(rate))).await;
        cluster.roles().await;
        let (terms, capacity) = (cluster.terms(), rate as f64 * 125_000.0 / bytes as f64);
        let writes = Writes { groups: 1, bytes };
        let (_, unknown) = writes.offer(&cluster, 0.9 * capacity).await;
        assert_eq!((cluster.terms(), unknown), (terms, 0.0), "{rate} Mbit/s");
    }
}

/// The burst needs three of the five seconds that its writes may take.
#[tokio::test(start_paused = true)]
async fn burst_that_the_path_carries_in_time_is_not_refused() {
    let cluster = cluster(1, |path| path.bandwidth = Some(megabits(4))).await;
    let writes = Writes {
        groups: 1,
        bytes: 8 << 10,
    };
    for written in join_all((0..180).map(|it| writes.one(&cluster, it))).await {
        written.unwrap();
    }
}

/// The state machine needs three times as long for the burst as its writes may take.
#[tokio::test(start_paused = true)]
async fn burst_for_a_slow_state_machine_is_refused_definitely_and_with_few_retries() {
    let cluster = cluster(1, |_| {}).await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.replica(leader).machine.set_stall(10 * MS);
    let calls = || {
        let mut lanes = cluster.node(follower).link(leader).lanes.into_iter();
        lanes.find(|it| it.lane == Lane::Call).unwrap().calls
    };
    let (groups, bytes, before) = (1, 1 << 10, calls());
    let burst = (0..1_500).map(|it| Writes { groups, bytes }.one(&cluster, it));
    let outcomes = JoinSet::from_iter(burst).join_all().await;
    let errors = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
    let unknown = errors.iter().filter(|it| it.is_unknown()).count();
    let (served, calls) = (1_500 - errors.len(), calls() - before);
    assert!(
        served > 400 && unknown < 15 && calls < 6 * 500,
        "{served} served, {unknown} unknown, {calls} calls for the follower's 500 writes"
    );
}

/// Lets clients write to a leader whose state machine takes the time `stall` for each command. `counts`
/// has the number of clients on the leader and on the two followers. Returns the writes that succeed on
/// each of those nodes during 10 s.
async fn writes_per_node(stall: Duration, counts: [u32; 3]) -> [u32; 3] {
    let cluster = cluster(1, |_| {}).await;
    let nodes = cluster.roles().await;
    cluster.replica(nodes[0]).machine.set_stall(stall);
    let start = Instant::now();
    let mut clients = JoinSet::new();
    for (node, count) in nodes.into_iter().zip(counts) {
        for number in 0..count {
            let replica = cluster.replica(node);
            clients.spawn(async move {
                sleep(2 * SECOND * number / count).await;
                let mut served = 0;
                while start.elapsed() < 20 * SECOND {
                    let written = replica
                        .submit("x", RequestOptions::until(after(TIMEOUT)))
                        .await;
                    let is_counted = (10 * SECOND..20 * SECOND).contains(&start.elapsed());
                    served += u32::from(written.is_ok() && is_counted);
                }
                (node, served)
            });
        }
    }
    let mut served = BTreeMap::<u64, u32>::new();
    for (node, count) in clients.join_all().await {
        *served.entry(node).or_default() += count;
    }
    nodes.map(|node| served[&node])
}

/// The clients on the leader are never refused on their own, and always have their whole timeout left.
/// The follower's queue is so long that its oldest proposal has hardly any.
#[tokio::test(start_paused = true)]
async fn slow_state_machine_serves_every_node_and_stays_busy() {
    let counts = [80, 400, 2];
    let served @ [leader, follower, other] = writes_per_node(20 * MS, counts).await;
    assert_equal_chances(counts, served);
    assert!(
        leader + follower + other > 400 && leader.min(follower) > 50 && other > 2,
        "{served:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn chances_of_a_client_do_not_depend_on_whether_its_node_leads() {
    for counts in [[400, 80, 2], [200, 200, 200]] {
        assert_equal_chances(counts, writes_per_node(20 * MS, counts).await);
    }
}

/// Checks that a client on the leader and one on the first follower have been served about equally often.
fn assert_equal_chances(counts: [u32; 3], served: [u32; 3]) {
    let each = |node: usize| f64::from(served[node]) / f64::from(counts[node]);
    let advantage = each(0) / each(1);
    assert!((0.4..2.5).contains(&advantage), "{served:?} of {counts:?}");
}

/// The leader's clients alone keep its backlog longer than a follower's oldest proposal can afford.
#[tokio::test(start_paused = true)]
async fn few_clients_on_the_leader_do_not_starve_a_follower() {
    let served @ [_, follower, _] = writes_per_node(50 * MS, [14, 200, 1]).await;
    assert!((20..=200).contains(&follower), "{served:?}");
}

/// The proposals of the slow groups are parked, and each of them keeps a call.
#[tokio::test(start_paused = true)]
async fn fast_group_on_a_follower_is_not_starved_by_slow_ones() {
    let spec = ManagedSpec::new(1..=3, 17).with_manager(|config| config.balances_leaders = false);
    let cluster = ManagedCluster::formed(spec).await;
    let [leader, follower, _] = cluster.roles().await;
    let mut load = JoinSet::new();
    for group in 1..17 {
        cluster.transfer(leader, &orders(group), leader).await;
        cluster.replica_of(leader, group).machine.set_stall(20 * MS);
        for _ in 0..100 {
            let replica = cluster.replica_of(follower, group);
            load.spawn(async move {
                let options = || RequestOptions::until(after(2 * TIMEOUT));
                while replica.submit("x", options()).await.is_ok() {}
            });
        }
    }
    sleep(3 * SECOND).await;
    let start = Instant::now();
    let fast = cluster.replica(follower);
    let options = RequestOptions::until(after(TIMEOUT));
    for written in join_all((0..400).map(|_| fast.submit("x", options))).await {
        written.unwrap();
    }
    assert_below(start.elapsed(), SECOND);
    assert!(load.try_join_next().is_none());
}

/// A forwarded write takes 0.8 s on this path, although nothing is queueing.
#[tokio::test(start_paused = true)]
async fn long_path_is_not_mistaken_for_an_overload() {
    let cluster = cluster(4, |path| *path = Conditions::delayed(200 * MS)).await;
    let writes = Writes {
        groups: 4,
        bytes: 32 << 10,
    };
    writes.offer(&cluster, 60.0).await;
    let (served, unknown) = writes.offer(&cluster, 60.0).await;
    assert!(
        served > 59.0 && unknown == 0.0,
        "{served} writes/s, {unknown} unknown"
    );
}

/// A commit takes 0.6 s on this path, as it does on a very slow disk. That time must not keep a state
/// machine counted as slow once it is fast again.
#[tokio::test(start_paused = true)]
async fn overload_on_a_long_path_ends_once_the_state_machine_is_fast_again() {
    let cluster = cluster(1, |path| *path = Conditions::delayed(300 * MS)).await;
    let [leader, ..] = cluster.roles().await;
    let replica = cluster.replica(leader);
    replica.machine.set_stall(50 * MS);
    let recover = async {
        sleep(10 * SECOND).await;
        replica.machine.set_stall(Duration::ZERO);
    };
    let writes = Writes {
        groups: 1,
        bytes: 1,
    };
    let later = async {
        sleep(16 * SECOND).await;
        writes.offer(&cluster, 60.0).await
    };
    let (_, (), (served, _)) = join!(writes.offer(&cluster, 60.0), recover, later);
    assert!(served > 59.0, "{served} writes/s");
}
