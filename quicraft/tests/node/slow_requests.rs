//! The span of a request, and the line that is logged if the request is slow.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use quicraft::testing::TestCluster;
use quicraft::{NodeBuilder, Queryable, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Instrument as _, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::layer::SubscriberExt as _;

use crate::{PATIENCE, eventually, transfer};

/// Long enough to be the longest stage on a busy machine too.
const SLOW: Duration = Duration::from_secs(2);

/// A state machine whose commands and queries take the time that they name.
#[derive(Default, Serialize, Deserialize)]
struct Sleeper;

impl StateMachine for Sleeper {
    type Command = Duration;
    type Response = ();

    fn apply(&mut self, time: Duration) {
        self.query(&time);
    }
}

impl Queryable for Sleeper {
    type Query = Duration;
    type Output = ();

    #[expect(clippy::disallowed_methods, reason = "this stands for slow work")]
    fn query(&self, time: &Duration) {
        thread::sleep(*time);
    }
}

/// A cluster of four nodes, whose shard has three replicas.
struct Setup {
    cluster: TestCluster,
    /// The nodes with a replica, beginning with the leader.
    replicas: Vec<u64>,
    outsider: u64,
}

impl Setup {
    async fn new(failure_timeout: Duration) -> Self {
        let configure = move |node: NodeBuilder| {
            node.shards::<Sleeper>("sleeper", 1)
                .replicas("sleeper", 3)
                .queries::<Sleeper>()
                .configure_manager(move |config| {
                    config.balances_leaders = false;
                    config.failure_timeout_min = failure_timeout;
                })
        };
        let cluster = TestCluster::start(4, configure).await.unwrap();
        let shard = cluster.node(1).shards::<Sleeper>("sleeper").unwrap();
        let shard = shard.for_key("");
        let replicas = shard.replicas();
        transfer(cluster.node(1), shard.name(), replicas[0]).await;
        let setup = Self {
            cluster,
            outsider: (1..=4).find(|id| !replicas.contains(id)).unwrap(),
            replicas,
        };
        for node in 1..=4 {
            setup.shard(node).propose(Duration::ZERO).await.unwrap();
        }
        setup
    }

    fn shard(&self, node: u64) -> Shard<Sleeper> {
        let shards = self.cluster.node(node).shards("sleeper").unwrap();
        shards.for_key("").with_timeout(PATIENCE)
    }
}

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `request` in a span named `caller`. Returns its events up to `level`, and the ends of its spans.
async fn log_of(level: Level, request: impl Future) -> String {
    // While a process has only one subscriber, `tracing` lets other threads disable its call sites.
    let _second = Dispatch::new(NoSubscriber::new());
    let buffer = Buffer::default();
    let writer = buffer.clone();
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(move || writer.clone())
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false);
    let filter = Targets::new().with_target("quicraft::request", level);
    let in_span = async {
        let caller = tracing::debug_span!(target: "quicraft::request", "caller");
        drop(request.instrument(caller).await);
    };
    let subscriber = tracing_subscriber::registry().with(lines).with(filter);
    in_span.with_subscriber(subscriber).await;
    let bytes = buffer.0.lock().unwrap().clone();
    String::from_utf8(bytes).unwrap()
}

#[track_caller]
fn assert_slow(log: &str, stage: &str, outcome: &str) {
    assert_eq!(log.matches("a request was slow").count(), 1, "{log}");
    assert!(log.contains(&format!("stage=\"{stage}\"")), "{log}");
    assert!(log.contains(&format!("outcome=\"{outcome}\"")), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_has_a_span_under_that_of_its_caller() {
    let setup = Setup::new(PATIENCE / 4).await;
    let shard = setup.shard(setup.replicas[1]);
    let log = log_of(Level::DEBUG, async {
        shard.propose(Duration::ZERO).await.unwrap();
        shard.read(|_| ()).await.unwrap();
        shard.query(Duration::ZERO).await.unwrap();
    })
    .await;

    let leader = setup.replicas[0];
    for name in ["propose", "read", "query"] {
        let span =
            format!("caller:{name}{{shard=sleeper/0 leader={leader} retries=0 outcome=\"done\"");
        assert!(log.contains(&span), "{log}");
    }
    setup.cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_state_machine_is_named_on_the_leader_and_on_other_nodes() {
    let setup = Setup::new(PATIENCE / 4).await;
    for node in [setup.replicas[0], setup.outsider] {
        let shard = setup.shard(node);
        let log = log_of(Level::WARN, shard.query(SLOW)).await;
        assert_slow(&log, "query", "done");
        let log = log_of(Level::WARN, shard.propose(SLOW)).await;
        assert_slow(&log, "apply", "done");
    }

    let leader = setup.shard(setup.replicas[0]);
    let impatient = timeout(SLOW, leader.propose(2 * SLOW));
    assert_slow(&log_of(Level::WARN, impatient).await, "apply", "dropped");
    let log = log_of(Level::WARN, leader.read(|_| ())).await;
    assert_slow(&log, "apply", "done");
    setup.cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_majority_is_told_apart_from_a_lost_link() {
    let mut setup = Setup::new(PATIENCE / 4).await;
    let outsider = setup.shard(setup.outsider).with_timeout(SLOW);
    setup.cluster.partition(setup.replicas[1..].to_vec());
    let log = log_of(Level::WARN, outsider.propose(Duration::ZERO)).await;
    assert_slow(&log, "commit", "outcome_unknown");

    setup.cluster.heal();
    let outsider = outsider.with_timeout(PATIENCE);
    outsider.propose(Duration::ZERO).await.unwrap();
    setup.cluster.partition([setup.outsider]);
    let outsider = outsider.with_timeout(2 * SLOW);
    let log = log_of(Level::WARN, outsider.propose(Duration::ZERO)).await;
    assert_slow(&log, "link", "outcome_unknown");
    setup.cluster.heal();
    setup.cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_the_leader_keeps_refusing_has_waited_in_the_queue() {
    let mut setup = Setup::new(Duration::from_secs(2)).await;
    let shard = setup.shard(setup.replicas[0]).with_timeout(SLOW);
    setup.cluster.partition([setup.replicas[0]]);
    let leader = setup.cluster.node(setup.replicas[0]);
    eventually(|| leader.health().groups_without_leader.contains(shard.name())).await;
    let log = log_of(Level::WARN, shard.propose(Duration::ZERO)).await;
    assert_slow(&log, "queue", "unavailable");
}
