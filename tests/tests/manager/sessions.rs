//! Exactly-once commands: if a leader runs a command but cannot respond, the next leader does not
//! run it again.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::IpAddr;
use std::sync::Arc;

use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_manager::{
    ClientSession, CommandId, Group, GroupSpec, RequestError, SessionLimits, SessionTable,
};
use quicraft_storage::{Checkpoint, State};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec};
use quicraft_tests::raft::{Command, InMemory, Machine, MemLog, Recorded, TypeConfig};
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_tests::switch::host;
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{Codec as _, MemorySnapshots, RaftCodec};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{ROUND_TRIP, name};

/// A state that executes each command once, however often it appears in the log.
struct Once {
    table: SessionTable<Recorded>,
    executions: usize,
}

type OnceMachine = Machine<InMemory, Once>;

/// Returns a command that contains only its ID.
fn command(id: CommandId) -> Command {
    let mut bytes = bytes::BytesMut::new();
    RaftCodec::encode(&id, &mut bytes).expect("an id has an encoding");
    Command::new(bytes.freeze())
}

impl Default for Once {
    fn default() -> Self {
        Self {
            table: SessionTable::new(SessionLimits::default()),
            executions: 0,
        }
    }
}

impl State for Once {
    type Command = Command;
    type Response = Recorded;

    fn apply(&mut self, index: u64, Command(bytes): Command) -> io::Result<Recorded> {
        let id: CommandId = RaftCodec::decode(&bytes).expect("an id");
        let recorded = self.table.apply(id, index, || {
            self.executions += 1;
            Recorded { index }
        });
        Ok(recorded.expect("not stale"))
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Three nodes that host the group, their state machines, and a fourth node that does not host it.
struct Cluster {
    sim: ManagedCluster,
    groups: BTreeMap<u64, Group<TypeConfig, OnceMachine>>,
    machines: BTreeMap<u64, OnceMachine>,
}

impl Cluster {
    async fn start() -> Self {
        let sim = ManagedCluster::started(ManagedSpec::without_groups(4, ROUND_TRIP));
        let (mut groups, mut machines) = (BTreeMap::new(), BTreeMap::new());
        for node in sim.nodes().take(3) {
            let machine = OnceMachine::default();
            let spec = GroupSpec::new(
                name("orders/0"),
                GroupId::new(1),
                Arc::new(sim.spec().raft.clone()),
                MemLog::new(),
                machine.clone(),
                MemorySnapshots::new(),
            );
            let group = node
                .manager
                .start_group(spec)
                .await
                .expect("the group starts");
            groups.insert(node.id, group);
            machines.insert(node.id, machine);
        }
        let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, BasicNode::default())).collect();
        groups[&1]
            .raft()
            .initialize(nodes)
            .await
            .expect("bootstrapped");
        Self {
            sim,
            groups,
            machines,
        }
    }

    fn leader_at(&self, node: u64) -> Option<u64> {
        let metrics = self.groups[&node].raft().metrics();
        metrics.borrow_watched().current_leader
    }

    async fn until(&self, what: &str, seen: impl Fn(&Self) -> bool) {
        let waiting = async {
            while !seen(self) {
                sleep(MS).await;
            }
        };
        let in_time = timeout(LIMIT, waiting).await;
        assert!(in_time.is_ok(), "{what} never came");
    }

    fn applied(&self, node: u64) -> usize {
        self.machines[&node].read(|once| once.executions)
    }
}

fn side(node: u64) -> IpAddr {
    host(u8::try_from(node).expect("the value fits"))
}

/// The leader runs a command and is partitioned before it can respond. The proposer retries on the
/// next leader, which already has the command in its log, and gets the original response.
#[tokio::test(start_paused = true)]
async fn w13_command_runs_once_across_a_leader_change() {
    let cluster = Cluster::start().await;
    let known = |cluster: &Cluster| {
        let first = cluster.leader_at(1);
        first.is_some() && (2..=3).all(|node| cluster.leader_at(node) == first)
    };
    cluster.until("a leader", known).await;
    let leader = cluster.leader_at(1).expect("known");
    let mut others = [1, 2, 3].into_iter().filter(|&node| node != leader);
    let (proposer, successor) = (others.next().expect("one"), others.next().expect("two"));
    let limits = SessionLimits::default();
    let deadline = Instant::now() + LIMIT;
    let session = ClientSession::open(&cluster.groups[&proposer], limits, deadline);
    let session = session.await.expect("opened");
    assert_eq!(session.group(), &name("orders/0"));
    let first = session.propose(deadline, command).await.expect("proposed");

    // The leader can reach its successor but not the proposer.
    cluster.sim.cut_one_way(leader, proposer);
    let proposing = session.propose(deadline, command);
    let failing = async {
        cluster
            .until("the command", |c| c.applied(successor) == 2)
            .await;
        let others = [side(proposer), side(successor)];
        cluster.sim.switch.partition(&[side(leader)], &others);
    };
    let (proposed, ()) = tokio::join!(proposing, failing);
    let proposed = proposed.expect("the next leader returns the stored response");
    assert_eq!(proposed.leader, successor);
    // The log holds the command twice, and the response comes from the first copy.
    assert!(proposed.log_id.index > proposed.response.index);
    assert_eq!(proposed.response.index, first.log_id.index + 1);
    cluster.until("the log", |c| c.applied(proposer) >= 2).await;
    for node in [proposer, successor] {
        assert_eq!(cluster.applied(node), 2, "on node {node}");
    }
}

/// Concurrent commands each run once, and a command beyond the window is refused.
#[tokio::test(start_paused = true)]
async fn commands_in_flight_are_limited_by_the_window() {
    let cluster = Cluster::start().await;
    let deadline = Instant::now() + LIMIT;
    let limits = SessionLimits::new(1, 2);
    let session = ClientSession::open(&cluster.groups[&2], limits, deadline);
    let session = session.await.expect("opened");
    let propose = || session.propose(deadline, command);
    let (one, two, three) = tokio::join!(propose(), propose(), propose());
    assert!(one.is_ok() && two.is_ok());
    let refused = three.expect_err("one too many");
    assert!(refused.is_retryable(), "{refused}");
    let last = propose().await.expect("there is room again");
    assert_eq!(cluster.applied(last.leader), 3);
}

/// A node can open a session with a remote group. If no retry gets a response, the outcome is
/// reported as unknown.
#[tokio::test(start_paused = true)]
async fn remote_session_reports_an_unknown_outcome() {
    let cluster = Cluster::start().await;
    let far = cluster.sim.node(4).manager.remote_group::<TypeConfig>(
        name("orders/0"),
        GroupId::new(1),
        || vec![1, 2, 3],
    );
    let deadline = Instant::now() + LIMIT;
    let session = ClientSession::open_remote(&far, SessionLimits::default(), deadline);
    let session = session.await.expect("opened");
    let first = session.propose(deadline, command).await.expect("proposed");
    let leader = first.leader;
    // The command arrives, but every response is dropped.
    for node in 1..=3 {
        cluster.sim.cut_one_way(node, 4);
    }
    let deadline = Instant::now() + LIMIT;
    let error = session.propose(deadline, command).await.unwrap_err();
    assert!(matches!(error, RequestError::Unknown { .. }), "{error}");
    assert!(error.is_unknown() && !error.is_retryable());
    assert_eq!(Instant::now(), deadline);
    assert_eq!(cluster.applied(leader), 2);
    cluster.sim.switch.heal();
    let link = cluster.sim.node(4);
    link.link_until(leader, |link| link.links > 0).await;
    let deadline = Instant::now() + LIMIT;
    session.propose(deadline, command).await.expect("proposed");
    assert_eq!(cluster.applied(leader), 3);
}
