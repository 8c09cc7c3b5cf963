//! A node that leads many busy groups sends entries in larger batches to the followers that its
//! majorities do not need, and nobody waits for that.

use std::mem::take;

use quicraft_transport::Lane;
use quicraft_transport::internal::raft_limits::{
    APPEND_COMMIT_DELAY_MAX, APPEND_PROMPT_PERIOD, APPEND_TICK,
};
use tokio::task::JoinSet;

use super::*;

const GROUPS: u32 = 6;

/// Far less than a tick, but enough for a write or a read.
const SHORT: Duration = Duration::from_millis(15);

/// A cluster in which node 1 leads all groups. A flush takes as many milliseconds as the node's ID.
struct Busy {
    cluster: ManagedCluster,
    clients: JoinSet<()>,
    latencies: Arc<Mutex<Vec<Duration>>>,
}

impl Busy {
    /// Starts the cluster, and one client for each list of groups in `clients`.
    async fn with_clients(nodes: u64, clients: impl IntoIterator<Item = Vec<u32>>) -> Self {
        let voters = Vec::from_iter(1..=nodes);
        let mut busy = Self {
            cluster: ManagedCluster::started(ManagedSpec::without_groups(nodes, Duration::ZERO)),
            clients: JoinSet::new(),
            latencies: Arc::default(),
        };
        for shard in 0..GROUPS {
            busy.cluster.bootstrap(shard, &voters).await;
            if busy.cluster.leader_of(shard) != Some(1) {
                busy.cluster.transfer(1, &orders(shard), 1).await;
            }
        }
        for node in voters {
            busy.set_flush_delay(node, Duration::from_millis(node));
        }
        // The transfers above count like reads.
        sleep(APPEND_PROMPT_PERIOD).await;
        for shards in clients {
            busy.start_client(&shards);
        }
        sleep(3 * APPEND_TICK).await;
        busy
    }

    async fn start(nodes: u64) -> Self {
        Self::with_clients(nodes, (0..GROUPS).map(|shard| vec![shard])).await
    }

    fn start_client(&mut self, shards: &[u32]) {
        let leaders: Vec<_> = shards
            .iter()
            .map(|&shard| self.cluster.replica_of(1, shard))
            .collect();
        let latencies = Arc::clone(&self.latencies);
        self.clients.spawn(async move {
            for leader in leaders.iter().cycle() {
                let (written, took) = timed(leader.submit("x", once())).await;
                if written.is_err() {
                    return;
                }
                latencies.lock().unwrap().push(took);
            }
        });
    }

    fn set_flush_delay(&self, node: u64, delay: Duration) {
        for shard in 0..GROUPS {
            let replica = self.cluster.replica_of(node, shard);
            replica.log.set_flush_delay(delay);
        }
    }

    /// Returns the latencies of the writes that end within the next `period`.
    async fn writes_within(&self, period: Duration) -> Vec<Duration> {
        self.latencies.lock().unwrap().clear();
        sleep(period).await;
        take(&mut self.latencies.lock().unwrap())
    }

    fn appends(&self, node: u64) -> u64 {
        let mut lanes = self.cluster.node(node).link(1).lanes.into_iter();
        lanes.find(|lane| lane.lane == Lane::Append).unwrap().served
    }

    /// Returns those of `followers` that get at most one request for every two writes.
    async fn spare(&self, followers: &[u64]) -> Vec<u64> {
        let before: Vec<_> = followers.iter().map(|&node| self.appends(node)).collect();
        let writes = self.writes_within(4 * APPEND_TICK).await.len() as u64;
        assert!(writes > 50, "{writes} writes");
        followers
            .iter()
            .zip(before)
            .filter(|&(&node, before)| self.appends(node) - before <= writes / 2)
            .map(|(&node, _)| node)
            .collect()
    }

    /// Waits until a tick has just begun for node 3, which then lacks an entry of the first group.
    async fn until_held_back(&self) {
        let [leader, spare] = [1, 3].map(|node| self.cluster.replica(node).log);
        let stored = spare.last_index();
        let stores_more = async {
            while spare.last_index() == stored {
                sleep(MS).await;
            }
        };
        timeout(SECOND, stores_more).await.unwrap();
        sleep(SHORT / 2).await;
        assert!(spare.last_index() < leader.last_index());
    }

    /// Returns the time until `node` has applied what the first group's leader has applied by now.
    async fn lag(&self, node: u64) -> Duration {
        let commands = self.cluster.replica(1).machine.applied().len();
        let follower = self.cluster.replica(node);
        timed(follower.machine.wait_for(commands)).await.1
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_fastest_majority_gets_every_write_immediately() {
    assert_eq!(Busy::start(3).await.spare(&[2, 3]).await, [3]);
    assert_eq!(Busy::start(5).await.spare(&[2, 3, 4, 5]).await, [4, 5]);
}

#[tokio::test(start_paused = true)]
async fn follower_that_most_groups_need_gets_the_writes_of_all_groups_immediately() {
    let busy = Busy::start(3).await;
    busy.cluster.replica(2).log.set_flush_delay(11 * MS);
    let [leader, preferred] = [1, 2].map(|node| busy.cluster.replica(node).log);
    let before = leader.last_index().unwrap();
    let mut time_behind = Duration::ZERO;
    for _ in 0..1_000 {
        sleep(MS).await;
        if leader.last_index().unwrap() - preferred.last_index().unwrap() > 1 {
            time_behind += MS;
        }
    }
    // The preference is suspended for one tick in each second.
    assert_below(time_behind, 3 * APPEND_TICK);
    let writes = leader.last_index().unwrap() - before;
    assert!(writes > 200, "{writes} writes did not rely on node 3");
}

#[tokio::test(start_paused = true)]
async fn lone_client_and_single_group_have_no_spare_follower() {
    for clients in [vec![Vec::from_iter(0..GROUPS)], vec![vec![0]; 8]] {
        let busy = Busy::with_clients(3, clients).await;
        let appends = || [2, 3].map(|node| busy.appends(node));
        let before = appends();
        sleep(6 * APPEND_TICK).await;
        let [fast, slow] = [0, 1].map(|at| appends()[at] - before[at]);
        assert!(fast > 50 && fast.abs_diff(slow) < 10, "{fast}, {slow}");
    }
}

#[tokio::test(start_paused = true)]
async fn spare_follower_takes_over_from_one_that_crashes() {
    let mut busy = Busy::start(3).await;
    busy.until_held_back().await;
    busy.cluster.crash(2);
    let longest = busy.writes_within(2 * APPEND_TICK).await.into_iter().max();
    assert_below(longest.unwrap(), APPEND_TICK + SHORT);
    let longest = busy.writes_within(4 * APPEND_TICK).await.into_iter().max();
    assert_below(longest.unwrap(), SHORT);
}

#[tokio::test(start_paused = true)]
async fn choice_follows_a_disk_that_turns_slow() {
    // Virtual time has no jitter. If the delay divided the tick, every tick could end just before a
    // commit, when no follower can be faster.
    for (slow, delay, expected) in [
        (2, 50, vec![2]),
        (2, 9, vec![2]),
        (2, 11, vec![2]),
        (1, 50, vec![]),
    ] {
        let busy = Busy::start(3).await;
        busy.set_flush_delay(slow, delay * MS);
        let longest = busy.writes_within(5 * APPEND_TICK).await.into_iter().max();
        assert_below(longest.unwrap(), APPEND_TICK + SHORT);
        assert_eq!(
            busy.spare(&[2, 3]).await,
            expected,
            "node {slow}, {delay} ms"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn read_ends_the_delay_for_a_while() {
    let busy = Busy::start(3).await;
    busy.until_held_back().await;
    for _ in 0..2 {
        let (read, took) = timed(busy.cluster.read(3)).await;
        read.unwrap();
        assert_below(took, SHORT);
        sleep(APPEND_PROMPT_PERIOD / 3).await;
        assert_below(busy.lag(3).await, SHORT);
    }
    sleep(APPEND_PROMPT_PERIOD * 3 / 4).await;
    busy.until_held_back().await;
}

#[tokio::test(start_paused = true)]
async fn waiter_gets_every_entry_immediately() {
    let busy = Busy::start(3).await;
    busy.until_held_back().await;
    let _waiter = busy.cluster.replica(3).prompt_commits();
    for _ in 0..10 {
        assert_below(busy.lag(3).await, SHORT);
        sleep(APPEND_PROMPT_PERIOD / 7).await;
    }
}

#[tokio::test(start_paused = true)]
async fn target_of_a_transfer_gets_its_entries_immediately() {
    let busy = Busy::start(3).await;
    busy.until_held_back().await;
    let ((), took) = timed(busy.cluster.transfer(1, &orders(0), 3)).await;
    assert_below(took, APPEND_TICK - SHORT / 2);
}

#[tokio::test(start_paused = true)]
async fn entries_that_are_held_back_are_no_lag() {
    let busy = Busy::start(3).await;
    busy.until_held_back().await;
    let lag = || {
        let mut followers = busy
            .cluster
            .replica(1)
            .sample()
            .followers
            .unwrap()
            .into_iter();
        let spare = followers.find(|follower| follower.node == 3).unwrap();
        spare.expected.unwrap() - spare.matched.unwrap()
    };
    assert_eq!(lag(), 0);

    busy.set_flush_delay(3, SECOND);
    sleep(5 * APPEND_TICK).await;
    assert!(lag() > 10, "{}", lag());
}

#[tokio::test(start_paused = true)]
async fn followers_apply_the_last_write_within_the_usual_delay() {
    for node in [2, 3] {
        let mut busy = Busy::start(3).await;
        busy.until_held_back().await;
        busy.clients.shutdown().await;
        let lag = busy.lag(node).await;
        assert!(
            !lag.is_zero() && lag <= APPEND_COMMIT_DELAY_MAX,
            "node {node}: {lag:?}"
        );
    }
}
