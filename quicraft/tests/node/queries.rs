//! The cost of queries, and what happens to slow ones and to too many.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use quicraft::manager::RequestError;
use quicraft::testing::TestCluster;
use quicraft::{Error, Node, NodeBuilder, Queryable, Shard, StateMachine};
use serde::{Deserialize, Serialize, Serializer};
use tokio::task::JoinSet;

use crate::{PATIENCE, transfer};

#[derive(Default, Serialize, Deserialize)]
struct Archive;

#[derive(Clone, Serialize, Deserialize)]
enum Request {
    /// Returns the ID of the thread on which it runs.
    Thread,
    /// Waits until this many queries with the same number run concurrently.
    Meet(usize),
    Sleep(Duration),
    Unencodable,
    /// Returns its value, which serde does not write.
    Skipped {
        #[serde(skip)]
        value: u8,
    },
    /// Returns a value that serde reads but does not write.
    Private,
    /// Returns its value, which serde reads but does not write.
    Unwritten {
        #[serde(skip_serializing)]
        value: Option<u8>,
    },
    Panic,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Output {
    Done,
    Thread(String),
    #[serde(serialize_with = "refuse")]
    Unencodable(u8),
    Skipped {
        #[serde(skip)]
        value: u8,
    },
    Private {
        #[serde(skip_serializing)]
        value: Option<u8>,
    },
}

fn refuse<S: Serializer>(_: &u8, _: S) -> Result<S::Ok, S::Error> {
    Err(serde::ser::Error::custom("it has no encoding"))
}

/// The number of each `Meet` query that has begun.
static MEETINGS: (Mutex<Vec<usize>>, Condvar) = (Mutex::new(Vec::new()), Condvar::new());

fn meet(count: usize) {
    let (begun, changed) = &MEETINGS;
    let mut begun = begun.lock().unwrap();
    begun.push(count);
    changed.notify_all();
    let is_incomplete =
        |begun: &mut Vec<usize>| begun.iter().filter(|&&other| other == count).count() < count;
    let waited = changed.wait_timeout_while(begun, PATIENCE / 2, is_incomplete);
    assert!(
        !waited.unwrap().1.timed_out(),
        "{count} queries have not met"
    );
}

impl StateMachine for Archive {
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): ()) {}
}

impl Queryable for Archive {
    type Query = Request;
    type Output = Output;

    #[expect(
        clippy::disallowed_methods,
        reason = "the query stands for one that waits for a disk"
    )]
    fn query(&self, request: &Request) -> Output {
        match *request {
            Request::Thread => return Output::Thread(format!("{:?}", thread::current().id())),
            Request::Meet(count) => meet(count),
            Request::Sleep(time) => thread::sleep(time),
            Request::Unencodable => return Output::Unencodable(7),
            Request::Skipped { value } => return Output::Skipped { value },
            Request::Private => return Output::Private { value: Some(7) },
            Request::Unwritten { value } => return Output::Private { value },
            Request::Panic => panic!("on purpose"),
        }
        Output::Done
    }
}

fn archive(node: &Node) -> Shard<Archive> {
    let shards = node.shards::<Archive>("archive").unwrap();
    shards.get(0).unwrap().with_timeout(PATIENCE)
}

async fn single_node(shards: u32) -> TestCluster {
    let configure = move |node: NodeBuilder| {
        node.shards::<Archive>("archive", shards)
            .queries::<Archive>()
    };
    TestCluster::start(1, configure).await.unwrap()
}

/// Starts four nodes, and returns the shard's handles on its leader and on the node without a replica.
async fn leader_and_outsider() -> (TestCluster, [Shard<Archive>; 2]) {
    let configure = |node: NodeBuilder| {
        node.shards::<Archive>("archive", 1)
            .replicas("archive", 3)
            .queries::<Archive>()
            .configure_manager(|config| {
                config.balances_leaders = false;
                config.failure_timeout_min = Duration::from_secs(5);
            })
    };
    let cluster = TestCluster::start(4, configure).await.unwrap();
    let shard = archive(cluster.node(1));
    let replicas = shard.replicas();
    transfer(cluster.node(1), shard.name(), replicas[0]).await;
    let outsider = (1..=4).find(|id| !replicas.contains(id)).unwrap();
    let shards = [replicas[0], outsider].map(|id| archive(cluster.node(id)));
    for shard in &shards {
        shard.query(Request::Thread).await.unwrap();
    }
    (cluster, shards)
}

fn is_overloaded(error: &Error) -> bool {
    error.is_retryable() && matches!(error.downcast_ref(), Some(RequestError::Overloaded { .. }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_queries_and_waits_share_a_few_threads() {
    let cluster = single_node(1).await;
    let mut clients = JoinSet::new();
    for client in 0..2_000 {
        let shard = archive(cluster.node(1));
        clients.spawn(async move {
            let output = if client % 2 == 0 {
                shard.query(Request::Thread).await
            } else {
                shard.wait_for_answer(Request::Thread).await
            };
            format!("{:?}", output.unwrap())
        });
    }
    let threads: BTreeSet<_> = clients.join_all().await.into_iter().collect();
    assert!(threads.len() < 32, "{} threads", threads.len());
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_shard_runs_many_slow_queries_concurrently_wherever_they_come_from() {
    let (cluster, shards) = leader_and_outsider().await;
    for (shard, count) in shards.iter().zip([100, 101]) {
        for output in join_all((0..count).map(|_| shard.query(Request::Meet(count)))).await {
            output.unwrap();
        }
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_of_all_shards_runs_on_32_local_replicas_concurrently() {
    let cluster = single_node(32).await;
    let shards = cluster.node(1).shards::<Archive>("archive").unwrap();
    for output in shards.query_all(Request::Meet(32)).await {
        output.unwrap();
    }
    cluster.shutdown().await.unwrap();
}

/// Sends 4,000 slow queries concurrently, checks that the excess is refused as overloaded, and returns
/// the number of refusals.
///
/// The shard finishes about 770 queries per second, so the burst is twice what fits into its timeout.
async fn refusals_in_burst(shard: &Shard<Archive>) -> usize {
    let shard = shard.clone().with_timeout(Duration::from_secs(3));
    let request = Request::Sleep(Duration::from_millis(500));
    // Threads are added cautiously until the shard knows that its queries wait.
    join_all([(); 2].map(|()| shard.query(request.clone()))).await;
    let mut queries = JoinSet::new();
    for _ in 0..4_000 {
        let shard = shard.clone();
        let request = request.clone();
        queries.spawn(async move { shard.query(request).await });
    }
    let results = queries.join_all().await;
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(!errors.is_empty());
    let other = errors.iter().find(|error| !is_overloaded(error));
    assert!(other.is_none(), "{other:?}");
    errors.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_of_slow_queries_is_refused_as_overloaded_and_the_rest_is_served() {
    const BURSTS_MAX: usize = 5;

    let (cluster, shards) = leader_and_outsider().await;
    for shard in &shards {
        // A shard stops adding threads for a while if dozens of threads on the machine compete for
        // the CPUs. Other tests can cause that, so one burst may not show the shard's capacity.
        let mut refusals = Vec::new();
        while !refusals.iter().any(|&count| count < 3_200) {
            assert!(
                refusals.len() < BURSTS_MAX,
                "too many refusals: {refusals:?}"
            );
            refusals.push(refusals_in_burst(shard).await);
        }
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_that_outlasts_its_timeout_is_not_blamed_on_the_leadership() {
    let (cluster, [leader, outsider]) = leader_and_outsider().await;
    let outsider = outsider.with_timeout(Duration::from_secs(2));
    let result = outsider.query(Request::Sleep(Duration::from_secs(3))).await;
    assert!(result.as_ref().is_err_and(is_overloaded), "{result:?}");
    assert_eq!(outsider.leader(), leader.leader());
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn local_query_is_never_encoded_and_passes_on_its_panic() {
    let cluster = single_node(1).await;
    let shard = archive(cluster.node(1));
    let output = shard.query(Request::Skipped { value: 7 }).await.unwrap();
    assert_eq!(output, Output::Skipped { value: 7 });
    let output = shard.query(Request::Unencodable).await.unwrap();
    assert_eq!(output, Output::Unencodable(7));
    let panicking = shard.clone();
    let joined = tokio::spawn(async move { panicking.query(Request::Panic).await }).await;
    let panic = joined.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"on purpose"));
    shard.propose(()).await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_query_is_refused_rather_than_lose_a_field() {
    let (cluster, [leader, outsider]) = leader_and_outsider().await;
    let value = Some(7);
    for (request, field) in [
        (Request::Private, "Output.value"),
        (Request::Unwritten { value }, "Request.value"),
    ] {
        let output = leader.query(request.clone()).await.unwrap();
        assert_eq!(output, Output::Private { value });
        let error = outsider.query(request).await.unwrap_err();
        assert!(format!("{error:#}").contains(field), "{error:#}");
    }
    cluster.shutdown().await.unwrap();
}
