//! Moving leadership: explicit transfers, balancing one group at a time, and draining a node that
//! stops.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{BasicNode, ServerState};
use quicraft_manager::{
    GroupRefusal, GroupResult, LeaderMove, OperationError, RaftManagerConfig, RequestError,
    RequestOptions,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec};
use quicraft_tests::raft::Command;
use quicraft_tests::sim::{LIMIT, MS};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Member, ROUND_TRIP, name, start_group};

/// Three nodes that all host the groups `orders/0`, `orders/1` and so on. Node 1 initially leads
/// every group.
struct Shards {
    cluster: ManagedCluster,
    /// The replicas of each group, by node.
    groups: Vec<BTreeMap<u64, Member>>,
}

impl Shards {
    async fn start(count: u64, manager: RaftManagerConfig) -> Self {
        let spec = ManagedSpec::without_groups(3, ROUND_TRIP);
        let cluster = ManagedCluster::started(ManagedSpec { manager, ..spec });
        cluster.linked().await;
        let members: BTreeMap<_, _> = (1..=3).map(|id| (id, BasicNode::default())).collect();
        let mut groups = Vec::new();
        for shard in 0..count {
            let mut group = BTreeMap::new();
            for node in cluster.nodes() {
                let (node, manager) = (node.id, &node.manager);
                let text = format!("orders/{shard}");
                let member = start_group(manager, &text, shard + 1, &cluster.spec().raft).await;
                group.insert(node, member.expect("started"));
            }
            let founder = group[&1].group.raft();
            founder
                .initialize(members.clone())
                .await
                .expect("bootstrapped");
            groups.push(group);
        }
        let shards = Self { cluster, groups };
        shards
            .until("node 1 leads all", |s| {
                s.led() == [(1, s.groups.len())].into()
            })
            .await;
        // Make sure that every follower has acknowledged an entry.
        for group in &shards.groups {
            let proposed = group[&1].group.propose(Command::new("first"), options());
            proposed.await.expect("proposed");
        }
        sleep(ROUND_TRIP * 20).await;
        shards
    }

    /// Returns how many groups each node leads, counting only groups whose members agree on the
    /// leader.
    fn led(&self) -> BTreeMap<u64, usize> {
        let mut led = BTreeMap::new();
        for group in &self.groups {
            let mut leaders = group.values().map(Member::leader);
            if let Some(Some(first)) = leaders.next()
                && leaders.all(|other| other == Some(first))
            {
                *led.entry(first).or_default() += 1;
            }
        }
        led
    }

    /// Returns the number of groups that have no leader in their latest term.
    fn leaderless(&self) -> usize {
        let without = self.groups.iter().filter(|group| {
            let states = group.values().map(|member| {
                let metrics = member.group.raft().metrics();
                let metrics = metrics.borrow_watched();
                (metrics.current_term, metrics.state)
            });
            let states: Vec<_> = states.collect();
            let newest = states.iter().map(|(term, _)| *term).max();
            let mut leads = states
                .iter()
                .map(|(term, state)| Some(*term) == newest && *state == ServerState::Leader);
            !leads.any(|leads| leads)
        });
        without.count()
    }

    async fn until(&self, what: &str, seen: impl Fn(&Self) -> bool) {
        let waiting = async {
            while !seen(self) {
                sleep(MS).await;
            }
        };
        let in_time = timeout(LIMIT, waiting).await;
        assert!(in_time.is_ok(), "{what}: {:?}", self.led());
    }

    /// Runs `doing`, and returns its output along with the peak number of leaderless groups,
    /// sampled every millisecond.
    async fn most_leaderless<T>(&self, doing: impl Future<Output = T>) -> (usize, T) {
        let mut doing = std::pin::pin!(doing);
        let mut most = 0;
        loop {
            match timeout(MS, &mut doing).await {
                Ok(done) => return (most, done),
                Err(_) => most = most.max(self.leaderless()),
            }
        }
    }
}

fn options() -> RequestOptions {
    RequestOptions::until(Instant::now() + LIMIT)
}

fn moved(results: &[GroupResult<LeaderMove>]) -> usize {
    let moved = results.iter().filter(|one| match &one.result {
        Ok(LeaderMove::Moved(_)) => true,
        Ok(_) => false,
        Err(error) => panic!("{}: {error}", one.group),
    });
    moved.count()
}

/// Balancing gives each node its share of leaders, whichever node is asked. At most one group is
/// leaderless at a time, no more groups move than necessary, and a second call moves nothing.
#[tokio::test(start_paused = true)]
async fn w22_a_balance_moves_one_group_at_a_time() {
    let shards = Shards::start(13, RaftManagerConfig::default()).await;
    let balance = |node| {
        shards
            .cluster
            .node(node)
            .manager
            .balance(Instant::now() + LIMIT)
    };
    let (most, results) = shards.most_leaderless(balance(2)).await;
    assert_eq!((results.len(), moved(&results)), (13, 8));
    assert_eq!(most, 1, "groups without a leader at once");
    shards
        .until("balanced", |s| s.led() == [(1, 5), (2, 4), (3, 4)].into())
        .await;
    for node in [1, 2, 3] {
        sleep(ROUND_TRIP * 20).await;
        assert_eq!(moved(&balance(node).await), 0, "asked on node {node}");
    }
}

/// An unreachable node is not given any groups to lead.
#[tokio::test(start_paused = true)]
async fn balance_skips_unreachable_nodes() {
    let shards = Shards::start(4, RaftManagerConfig::default()).await;
    shards.cluster.pause(3);
    sleep(Duration::from_secs(4)).await;
    let results = shards
        .cluster
        .node(1)
        .manager
        .balance(Instant::now() + LIMIT)
        .await;
    assert_eq!(moved(&results), 2);
    let led = |s: &Shards, node| {
        let leads = |group: &&BTreeMap<u64, Member>| group[&1].leader() == Some(node);
        s.groups.iter().filter(leads).count()
    };
    shards
        .until("balanced", |s| (led(s, 1), led(s, 2)) == (2, 2))
        .await;
}

/// One node drains another. At most four groups are transferred at a time, the other nodes share
/// them evenly, and no proposal fails.
#[tokio::test(start_paused = true)]
async fn a_drained_node_leads_nothing() {
    let shards = Shards::start(12, RaftManagerConfig::default()).await;
    let writing = join_all(shards.groups.iter().map(|group| async {
        for number in 0..20 {
            let command = Command::new(format!("{number}"));
            let proposed = group[&2].group.propose(command, options()).await;
            proposed.expect("proposed");
        }
    }));
    let draining = shards
        .cluster
        .node(3)
        .manager
        .drain(1, Instant::now() + LIMIT);
    let ((most, results), _) = tokio::join!(shards.most_leaderless(draining), writing);
    assert_eq!((results.len(), moved(&results)), (12, 12));
    assert!(
        (1..=4).contains(&most),
        "{most} groups without a leader at once"
    );
    shards
        .until("drained", |s| s.led() == [(2, 6), (3, 6)].into())
        .await;
    let again = shards
        .cluster
        .node(1)
        .manager
        .drain(1, Instant::now() + LIMIT)
        .await;
    assert_eq!(moved(&again), 0);
}

#[tokio::test(start_paused = true)]
async fn transfer_and_step_down_move_a_single_leader() {
    let shards = Shards::start(1, RaftManagerConfig::default()).await;
    let manager = &shards.cluster.node(2).manager;
    let group = name("orders/0");
    let until = || Instant::now() + LIMIT;
    let transferred = manager.transfer(&group, 3, until()).await.expect("moved");
    assert_eq!((transferred.from, transferred.to), (1, 3));
    shards.until("moved", |s| s.led() == [(3, 1)].into()).await;
    let transferred = manager.transfer(&group, 3, until()).await.expect("there");
    assert_eq!((transferred.from, transferred.to), (3, 3));
    sleep(ROUND_TRIP * 20).await;
    let stepped = manager.step_down(&group, until()).await.expect("moved");
    assert_eq!(stepped.from, 3);
    shards
        .until("stepped down", |s| s.led() == [(stepped.to, 1)].into())
        .await;

    let error = manager.transfer(&group, 0, until()).await.unwrap_err();
    assert!(
        matches!(error, OperationError::InvalidNode { .. }),
        "{error}"
    );
    let error = manager.transfer(&group, 9, until()).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("orders/0") && text.contains('9'), "{text}");
    assert!(!error.is_retryable());
    let unknown = name("orders/7");
    let error = manager.transfer(&unknown, 1, until()).await.unwrap_err();
    assert!(
        matches!(error, OperationError::UnknownGroup { .. }),
        "{error}"
    );
    let error = manager.step_down(&unknown, until()).await.unwrap_err();
    assert!(
        matches!(error, OperationError::UnknownGroup { .. }),
        "{error}"
    );
}

/// Shutdown transfers the node's leaderships while it still serves peers, and refuses new requests
/// from the application.
#[tokio::test(start_paused = true)]
async fn shutdown_transfers_leadership_first() {
    let shards = Shards::start(6, RaftManagerConfig::default()).await;
    let group = &shards.groups[0];
    // This proposal is in flight when the shutdown begins.
    let proposing = group[&1].group.propose(Command::new("last"), options());
    let stopping = async {
        sleep(MS).await;
        let stopping = shards.cluster.node(1).manager.shutdown();
        shards.most_leaderless(stopping).await
    };
    let late = async {
        sleep(2 * MS).await;
        group[&1]
            .group
            .propose(Command::new("late"), options())
            .await
    };
    let (proposed, (most, results), late) = tokio::join!(proposing, stopping, late);
    proposed.expect("the proposal completes before the group stops");
    assert!(
        matches!(late, Err(RequestError::Stopped { .. })),
        "{late:?}"
    );
    assert_eq!(results.len(), 6);
    for one in results {
        let stopped = one
            .result
            .unwrap_or_else(|error| panic!("{}: {error}", one.group));
        let moved = matches!(stopped.leadership, Ok(LeaderMove::Moved(_)));
        assert!(moved, "{}: {:?}", one.group, stopped.leadership);
        assert_eq!(stopped.requests_cut, 0);
    }
    assert!(
        (1..=4).contains(&most),
        "{most} groups without a leader at once"
    );
    // No election timeout is needed, so every group accepts a proposal immediately.
    for group in &shards.groups {
        let start = Instant::now();
        let proposed = group[&2].group.propose(Command::new("next"), options());
        proposed.await.expect("proposed");
        assert!(start.elapsed() < ROUND_TRIP * 4, "{:?}", start.elapsed());
    }
}

/// If no peer can take over, shutdown reports that and still finishes: immediately for a sole
/// voter, and after `drain_timeout` if the other voters are silent.
#[tokio::test(start_paused = true)]
async fn a_shutdown_of_the_last_node_is_bounded() {
    let shards = Shards::start(2, RaftManagerConfig::default()).await;
    let manager = &shards.cluster.node(1).manager;
    let alone = start_group(manager, "alone", 99, &shards.cluster.spec().raft).await;
    let alone = alone.expect("started");
    let only = BTreeMap::from([(1, BasicNode::default())]);
    alone
        .group
        .raft()
        .initialize(only)
        .await
        .expect("bootstrapped");
    shards.cluster.pause(2);
    shards.cluster.pause(3);
    sleep(Duration::from_secs(4)).await;
    let start = Instant::now();
    let results = manager.shutdown().await;
    let drain = manager.config().drain_timeout;
    assert!(start.elapsed() <= drain + 100 * MS, "{:?}", start.elapsed());
    let mut refusals = results.into_iter().map(|one| {
        let stopped = one
            .result
            .unwrap_or_else(|error| panic!("{}: {error}", one.group));
        match stopped.leadership {
            Err(OperationError::Refused { refusal, .. }) => refusal,
            other => panic!("{}: {other:?}", one.group),
        }
    });
    assert_eq!(refusals.next(), Some(GroupRefusal::LastVoter { node: 1 }));
    let rest: Vec<_> = refusals.collect();
    assert_eq!(rest.len(), 2);
    for refusal in rest {
        assert!(matches!(refusal, GroupRefusal::Lagging { .. }), "{refusal}");
    }
}

/// When nodes are stopped one by one, none tries to transfer leadership to a node that has already
/// stopped. The last node knows that no peer can take over.
#[tokio::test(start_paused = true)]
async fn sequential_shutdown_does_not_wait_for_stopped_nodes() {
    let mut shards = Shards::start(2, RaftManagerConfig::default()).await;
    for node in 1..=3 {
        let start = Instant::now();
        let stopped = shards.cluster.node(node).manager.shutdown().await;
        assert!(
            start.elapsed() < ROUND_TRIP * 5,
            "node {node}: {stopped:?}, {:?}",
            start.elapsed()
        );
        let given = stopped.into_iter().all(|one| {
            let stopped = one.result.expect("stopped");
            stopped.leadership.is_ok()
        });
        assert_eq!(given, node < 3, "node {node}");
        shards.cluster.take(node).transport.shutdown(LIMIT).await;
        // The socket closes when the process exits.
        shards.cluster.switch.crash(shards.cluster.address(node));
    }
}

/// With `stagger_elections`, all members of a group use the same lease, each group has a different
/// lease, and a different node campaigns first in each of three consecutive groups.
#[tokio::test(start_paused = true)]
async fn elections_of_groups_are_staggered() {
    for stagger in [true, false] {
        let mut config = RaftManagerConfig::default();
        config.stagger_elections = stagger;
        let shards = Shards::start(4, config).await;
        let raft = &shards.cluster.spec().raft;
        let timeouts = |member: &Member| {
            let config = member.group.raft().config();
            (config.election_timeout_max, config.election_timeout_min)
        };
        let mut leases = BTreeMap::new();
        let mut first = BTreeMap::new();
        for group in &shards.groups {
            let all: Vec<_> = group.values().map(timeouts).collect();
            let lease = all[0].0;
            assert!(all.iter().all(|(other, _)| *other == lease), "{all:?}");
            *leases.entry(lease).or_insert(0) += 1;
            let soonest = group.iter().min_by_key(|(_, member)| timeouts(member));
            let (node, _) = soonest.expect("three nodes");
            *first.entry(*node).or_insert(0) += 1;
        }
        if stagger {
            assert_eq!(leases.len(), 4, "{leases:?}");
            assert_eq!(first.len(), 3, "{first:?}");
        } else {
            assert_eq!(leases, [(raft.election_timeout_max, 4)].into());
            assert_eq!(first, [(1, 4)].into());
        }
    }
}
