//! Tests the heartbeats of many groups between two transports on loopback sockets, checking how
//! many frames they need and what happens when a group or the peer does not respond.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use openraft::entry::RaftEntry;
use openraft::errors::RPCError;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use openraft::raft::AppendResult;
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{BasicNode, EntryPayload, RaftNetworkFactory};
use quicraft_transport::Event;
use quicraft_transport::internal::frame::Lane;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, RaftNetwork};
use tokio::sync::watch;

use super::*;

type Network = RaftNetwork<Config, MemorySnapshots>;
type Answer = Result<AppendResult<Config>, RPCError<Config>>;

/// A timeout far longer than any wait in these tests.
const LIMIT: Duration = Duration::from_secs(20);

/// IDs of groups for which the mock follower behaves specially.
const PANICS_AT_ONCE: u64 = 1_000_001;
const PANICS_LATER: u64 = 1_000_002;
const REFUSES: u64 = 1_000_003;
const ANSWERS_TOO_MUCH: u64 = 1_000_004;
const CONFLICTS: u64 = 1_000_005;

/// A mock follower whose log always matches. Groups in `held` respond only after they are removed
/// from it.
struct Follower {
    held: watch::Receiver<BTreeSet<u64>>,
}

impl Service for Follower {
    fn call(&self, context: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let group = context.group.get();
        assert_ne!(group, PANICS_AT_ONCE, "asked to panic");
        assert_eq!(context.from.node(), id(1));
        let mut held = self.held.clone();
        Box::pin(async move {
            match group {
                PANICS_LATER => {
                    tokio::task::yield_now().await;
                    panic!("asked to panic inside")
                }
                REFUSES => return Err(Refusal::new(RefusalCode::Stopped, "stopped")),
                ANSWERS_TOO_MUCH => return Ok(Bytes::from(vec![3; 70 << 10])),
                CONFLICTS => return Ok(Bytes::from_static(&[2])),
                _ => {}
            }
            drop(held.wait_for(|held| !held.contains(&group)).await);
            Ok(Bytes::from_static(&[1]))
        })
    }

    fn append_stream(
        &self,
        _: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        // Reports a match up to the test's only entry.
        Ok(requests
            .map(|_| Ok(Bytes::from_static(&[1, 1, 1, 1, 0])))
            .boxed())
    }
}

struct Pair {
    one: Transport,
    two: Transport,
    follower: Arc<Follower>,
    held: watch::Sender<BTreeSet<u64>>,
    serving: Vec<Registration>,
}

impl Pair {
    async fn start(groups: impl IntoIterator<Item = u64>) -> Self {
        let authority = authority();
        let (one, two) = (start(&authority, 1), start(&authority, 2));
        let (held, follower) = watch::channel(BTreeSet::new());
        let follower = Arc::new(Follower { held: follower });
        introduce(&two, &one);
        introduce(&one, &two);
        up(&one, 2).await;
        up(&two, 1).await;
        let mut pair = Self {
            one,
            two,
            follower,
            held,
            serving: Vec::new(),
        };
        for group in groups {
            pair.serve(group);
        }
        pair
    }

    fn serve(&mut self, group: u64) {
        let service = Arc::clone(&self.follower);
        let registration = self.two.register(GroupId::new(group), service).unwrap();
        self.serving.push(registration);
    }

    async fn clients(&self, groups: impl IntoIterator<Item = u64>) -> Vec<Network> {
        let mut clients = Vec::new();
        for group in groups {
            clients.push(client(&self.one, group).await);
        }
        clients
    }

    /// Returns the number of calls that node 1 has made on the Control lane.
    fn calls(&self) -> u64 {
        let lanes = self.one.peer(id(2)).status().lanes;
        lanes
            .iter()
            .find(|lane| lane.lane == Lane::Control)
            .unwrap()
            .calls
    }
}

async fn client(transport: &Transport, group: u64) -> Network {
    let group = GroupId::new(group);
    let mut factory = RaftFactory::<Config, _>::new(transport, group, MemorySnapshots::new());
    factory.new_heartbeat_client(2, &BasicNode::default()).await
}

fn log_id(index: u64) -> Option<LogIdOf<Config>> {
    use openraft::vote::RaftLeaderId;
    let leader = openraft::impls::leader_id_adv::LeaderId::new(1, 1);
    Some(LogIdOf::<Config>::new(leader.to_committed(), index))
}

fn request() -> AppendEntriesRequest<Config> {
    AppendEntriesRequest {
        vote: VoteOf::<Config>::new_committed(1, 1),
        prev_log_id: log_id(7),
        entries: Vec::new(),
        leader_commit: log_id(7),
    }
}

/// Sends one heartbeat the way openraft's heartbeat worker does.
async fn send(
    client: &mut Network,
    request: AppendEntriesRequest<Config>,
    limit: Duration,
) -> Answer {
    let input = Box::pin(futures_util::stream::once(std::future::ready(request)));
    // The effective timeout is 3/4 of the value in `RPCOption`.
    let option = RPCOption::new(limit * 4 / 3);
    let mut output = client.stream_append(input, option).await?;
    let answer = output.next().await.expect("an answer");
    assert!(output.next().await.is_none());
    answer
}

async fn beat(client: &mut Network, limit: Duration) -> Answer {
    send(client, request(), limit).await
}

fn is_matched(answer: &Answer) -> bool {
    matches!(answer, Ok(Ok(id)) if *id == log_id(7))
}

#[track_caller]
fn unreachable(answer: Answer) -> String {
    match answer {
        Err(RPCError::Unreachable(error)) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

/// Protocol rule R15: the heartbeats of all groups are batched.
#[tokio::test]
async fn heartbeats_of_a_thousand_groups_are_sent_in_few_frames() {
    let pair = Pair::start(1..=1_000).await;
    let mut clients = pair.clients(1..=1_000).await;
    for round in 0..3 {
        let before = pair.calls();
        let answers = join_all(clients.iter_mut().map(|client| beat(client, LIMIT))).await;
        assert!(answers.iter().all(is_matched));
        let calls = pair.calls() - before;
        assert!(calls <= 4, "{calls} frames in round {round}");
    }
}

/// Protocol rule R15: late responses are sent in separate frames.
#[tokio::test]
async fn slow_group_does_not_delay_other_groups() {
    let pair = Pair::start(1..=100).await;
    pair.held.send_replace(BTreeSet::from([1, 2]));
    let mut clients = pair.clients(1..=100).await;
    let mut others = clients.split_off(2);
    let mut stuck = clients.pop().unwrap();
    let mut slow = clients.pop().unwrap();
    let slow = async {
        let answer = beat(&mut slow, LIMIT).await;
        assert!(is_matched(&answer), "{answer:?}");
    };
    let stuck = async {
        let start = Instant::now();
        let answer = beat(&mut stuck, Duration::from_millis(300)).await;
        assert!(matches!(answer, Err(RPCError::Timeout(_))), "{answer:?}");
        assert!(start.elapsed() >= Duration::from_millis(300));
    };
    let others = async {
        let answers = join_all(others.iter_mut().map(|client| beat(client, LIMIT))).await;
        assert!(answers.iter().all(is_matched));
        // The slow group is released only now, so the others did not wait for it.
        pair.held.send_replace(BTreeSet::from([2]));
    };
    tokio::join!(slow, stuck, others);
    // An abandoned heartbeat does not affect the group's next heartbeat.
    pair.held.send_replace(BTreeSet::new());
    let mut again = pair.clients([2]).await;
    assert!(is_matched(&beat(&mut again[0], LIMIT).await));
}

/// Protocol rules R1, R3: one group's failure does not affect the others.
#[tokio::test]
async fn each_group_gets_its_own_response() {
    let odd = [
        PANICS_AT_ONCE,
        PANICS_LATER,
        REFUSES,
        ANSWERS_TOO_MUCH,
        CONFLICTS,
    ];
    let pair = Pair::start((1..=10).chain(odd)).await;
    let mut events = pair.two.events();
    let unknown = 11;
    let groups = (1..=10).chain(odd).chain([unknown]);
    let mut clients = pair.clients(groups).await;
    let mut answers = join_all(clients.iter_mut().map(|client| beat(client, LIMIT))).await;
    let strange = answers.split_off(10);
    assert!(answers.iter().all(is_matched));
    let [at_once, later, refuses, too_much, conflicts, unknown] =
        <[Answer; 6]>::try_from(strange).unwrap();
    for (answer, group, reason) in [
        (at_once, PANICS_AT_ONCE, "HandlerPanicked"),
        (later, PANICS_LATER, "HandlerPanicked"),
        (refuses, REFUSES, "Stopped"),
        (too_much, ANSWERS_TOO_MUCH, "TooLarge"),
        (unknown, 11, "UnknownGroup"),
    ] {
        let text = unreachable(answer);
        assert!(text.contains(reason), "{text}");
        assert!(text.contains(&format!("group {group}")), "{text}");
    }
    assert!(matches!(conflicts, Ok(Err(_))), "{conflicts:?}");
    let mut panicked = BTreeSet::new();
    while panicked.len() < 2 {
        let event = timeout(LIMIT, events.recv()).await.unwrap().unwrap();
        if let Event::HandlerPanicked { group, .. } = event {
            panicked.insert(group.get());
        }
    }
    assert_eq!(panicked, BTreeSet::from([PANICS_AT_ONCE, PANICS_LATER]));
}

/// Protocol rule R7: an append with entries is never sent as a heartbeat, even by a heartbeat
/// client.
#[tokio::test]
async fn heartbeat_client_sends_entries_as_a_regular_append() {
    let pair = Pair::start([1]).await;
    let mut clients = pair.clients([1]).await;
    let before = pair.calls();
    let entry = EntryOf::<Config>::new(log_id(0).unwrap(), EntryPayload::Blank);
    let request = AppendEntriesRequest {
        prev_log_id: None,
        entries: vec![entry],
        ..request()
    };
    let answer = send(&mut clients[0], request, LIMIT).await;
    assert!(
        matches!(&answer, Ok(Ok(id)) if *id == log_id(0)),
        "{answer:?}"
    );
    assert_eq!(pair.calls(), before);
}

fn tasks() -> usize {
    tokio::runtime::Handle::current()
        .metrics()
        .num_alive_tasks()
}

/// A dead peer costs no more for ten thousand groups than for one.
#[tokio::test]
async fn down_peer_has_no_per_group_cost() {
    let pair = Pair::start([]).await;
    let mut clients = pair.clients(1..=10_000).await;
    pair.two.shutdown(Duration::ZERO).await;
    until(&pair.one, 2, |state| matches!(state, LinkState::Down(_))).await;
    let (one, other) = clients.split_at_mut(1);
    unreachable(beat(&mut one[0], LIMIT).await);
    let lanes = || pair.one.peer(id(2)).status().lanes;
    let (lanes_before, tasks_before) = (lanes(), tasks());
    for client in other {
        // The heartbeat fails on the first poll.
        let mut beating = std::pin::pin!(beat(client, LIMIT));
        let answer = beating.as_mut().now_or_never();
        unreachable(answer.expect("the heartbeat fails immediately"));
    }
    assert_eq!(lanes(), lanes_before, "no frame or call was sent");
    assert!(
        tasks() <= tasks_before + 1,
        "{} and {tasks_before}",
        tasks()
    );
}

/// A slow peer costs no task or frame per group, at either end.
#[tokio::test]
async fn slow_peer_needs_no_task_per_group() {
    let groups = 2_000;
    let pair = Pair::start(1..=groups).await;
    pair.held.send_replace((1..=groups).collect());
    let mut clients = pair.clients(1..=groups).await;
    let (calls_before, tasks_before) = (pair.calls(), tasks());
    let limit = Duration::from_secs(2);
    let beats = join_all(clients.iter_mut().map(|client| beat(client, limit)));
    let watched = async {
        // Wait until every group has received its heartbeat.
        while pair.held.receiver_count() <= usize::try_from(groups).unwrap() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(
            tasks() <= tasks_before + 10,
            "{} and {tasks_before}",
            tasks()
        );
        assert!(
            pair.calls() - calls_before <= 5,
            "{}",
            pair.calls() - calls_before
        );
        pair.held.send_replace(BTreeSet::new());
    };
    let both = timeout(LIMIT, async { tokio::join!(beats, watched) });
    let (answers, ()) = both.await.unwrap();
    assert!(answers.iter().all(is_matched));
}

/// No caller keeps waiting after the transport has shut down.
#[tokio::test]
async fn shutdown_fails_pending_heartbeats() {
    let pair = Pair::start([1, 2]).await;
    pair.held.send_replace(BTreeSet::from([1, 2]));
    let mut clients = pair.clients([1, 2]).await;
    let beats = join_all(clients.iter_mut().map(|client| beat(client, LIMIT)));
    let one = pair.one;
    let asked = async {
        while pair.held.receiver_count() < 3 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        one.shutdown(Duration::ZERO).await
    };
    let (answers, report) = timeout(LIMIT, async { tokio::join!(beats, asked) })
        .await
        .unwrap();
    assert!(report.tasks_ended);
    for answer in answers {
        unreachable(answer);
    }
    for client in &mut clients {
        unreachable(beat(client, LIMIT).await);
    }
}

/// Protocol rule R15: the group ID of the node's heartbeat service is reserved.
#[tokio::test]
async fn heartbeat_group_id_cannot_be_registered() {
    let pair = Pair::start([]).await;
    let taken = GroupId::new(u64::MAX - 1);
    let follower = Arc::clone(&pair.follower);
    assert_eq!(pair.two.register(taken, follower).unwrap_err().group, taken);
}
