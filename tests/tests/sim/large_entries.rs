//! Log entries that are larger than a frame (protocol rule L13), and those above the limit.

use quicraft_transport::Lane;
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};

use crate::*;

pub(crate) const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// Describes three nodes whose frames have 64 KiB, and that replicate entries of up to 1 MiB.
pub(crate) fn small_limits(groups: u64) -> SimSpec {
    let mut spec = SimSpec::new(3, groups, ROUND_TRIP);
    let config = &mut spec.transport;
    (config.frame_bytes_max, config.entry_bytes_max) = (64 * KIB, 32 * KIB);
    config.replicated_entry_bytes_max = MIB;
    spec
}

/// Returns a path that carries `rate` Mbit/s.
pub(crate) fn path(rate: u64) -> Conditions {
    Conditions {
        bandwidth: Some(megabits(rate)),
        queue_bytes: Some(megabits(rate) / 5),
        ..Conditions::delayed(ROUND_TRIP / 2)
    }
}

/// Returns bytes in which a misplaced part would show.
pub(crate) fn command(size: usize) -> Bytes {
    let mut bytes = Vec::from_iter(0..=250).repeat(size / 251 + 1);
    bytes.truncate(size);
    bytes.into()
}

/// Starts a write that cannot be replicated, and waits until the leader reports that.
async fn write_too_large(leader: &SimNode, size: usize) {
    let reported = leader.event(|it| matches!(it, Event::EntryTooLarge { .. }));
    let raft = leader.group(1).clone();
    tokio::spawn(async move { raft.write(command(size)).await });
    reported.await;
}

/// Waits until every node has applied `count` commands in group 1, and returns their sizes.
async fn applied(cluster: &SimCluster, count: usize) -> Vec<usize> {
    let mut sizes = Vec::new();
    for node in cluster.nodes() {
        let machine = &node.group(1).machine;
        within(machine.wait_for(count)).await;
        let commands = machine.applied().into_iter().map(|it| it.command);
        let is_intact = |it: &Bytes| it.len() < KIB || *it == command(it.len());
        sizes = Vec::from_iter(
            commands
                .inspect(|it| assert!(is_intact(it)))
                .map(|it| it.len()),
        );
    }
    sizes
}

/// The entry exceeds the budget of its stream and the limit of the codec, with the default settings.
#[tokio::test(start_paused = true)]
async fn large_entry_delays_neither_heartbeats_nor_another_group() {
    let cluster = SimCluster::start(SimSpec::new(3, 2, ROUND_TRIP).on(path(100))).await;
    let (leader, other) = (cluster.leader(1).await, cluster.leader(2).await);
    let (terms, mut took) = (cluster.terms(&[1, 2]), Latencies::default());
    let small = async {
        loop {
            took.push(
                timed(async { other.group(2).write("x").await.unwrap() })
                    .await
                    .1,
            );
        }
    };
    tokio::select! {
        written = leader.group(1).write(command(20 * MIB)) => drop(written.unwrap()),
        () = small => {}
    }
    assert_eq!(applied(&cluster, 1).await, [20 * MIB]);
    assert_eq!(cluster.terms(&[1, 2]), terms);
    assert_below(took.quantile(1.0), 3 * ROUND_TRIP);
}

/// Responds to each append request with its length, after storing it on a disk that all groups share.
#[derive(Clone, Default)]
struct SharedDisk(Arc<tokio::sync::Mutex<()>>);

impl Service for SharedDisk {
    fn append_stream(
        &self,
        _: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        let disk = self.clone();
        let responses = requests.then(move |request| {
            let disk = disk.clone();
            async move {
                let _turn = disk.0.lock().await;
                sleep(SECOND.mul_f64(request.len() as f64 / (10 * MIB) as f64)).await;
                Ok(Bytes::from(request.len().to_string()))
            }
        });
        Ok(responses.boxed())
    }
}

/// Serves the groups from 100 to 120 on node 2, and returns the link to that node from node 1.
async fn shared_disk(path: Conditions) -> (SimCluster, Peer, Vec<Registration>) {
    let cluster = SimCluster::start(SimSpec::new(2, 1, 2 * MS).on(path)).await;
    cluster.leader(1).await;
    let disk = Arc::new(SharedDisk::default());
    let register = |group| {
        let transport = &cluster.node(2).transport;
        transport.register(GroupId::new(group), Arc::clone(&disk) as _)
    };
    let registrations = (100..=120).map(|group| register(group).unwrap()).collect();
    let peer = cluster.node(1).peer(2);
    (cluster, peer, registrations)
}

/// The request exceeds the bytes that a stream may have in flight.
#[tokio::test(start_paused = true)]
async fn large_request_is_sent_although_its_response_is_not_awaited_yet() {
    let (_cluster, peer, _registrations) = shared_disk(Conditions::delayed(MS)).await;
    let (mut sender, mut receiver) = peer.append_stream(GroupId::new(100), 1, 5 * SECOND);
    for size in [KIB, 17 * MIB, KIB] {
        sender.send(vec![7; size].into()).await.unwrap();
        assert_eq!(receiver.next().await.unwrap().unwrap(), size.to_string());
    }
}

/// The request exceeds its stream's window, and the credit for more takes longer than the stall limit.
#[tokio::test(start_paused = true)]
async fn large_request_does_not_time_out_while_it_crosses_a_slow_path() {
    let (_cluster, peer, _registrations) = shared_disk(path(2)).await;
    let body = vec![7; 17 * MIB].into();
    let response = peer.call_large(GroupId::new(100), 1, body, 5 * SECOND);
    assert_eq!(response.await.unwrap(), (17 * MIB).to_string());
}

#[tokio::test(start_paused = true)]
async fn large_call_returns_its_response_or_the_refusal() {
    let (_cluster, peer, _registrations) = shared_disk(Conditions::delayed(MS)).await;
    for size in [KIB, 9 * MIB, 17 * MIB] {
        let call =
            |group| peer.call_large(GroupId::new(group), 1, vec![7; size].into(), 5 * SECOND);
        assert_eq!(call(100).await.unwrap(), size.to_string());
        assert_matches!(
            call(99).await,
            Err(CallError::Refused { refusal, .. }) if refusal.code == RefusalCode::UnknownGroup
        );
    }
}

/// One round of the other groups takes 8 s, which is longer than the stall limit.
#[tokio::test(start_paused = true)]
async fn large_request_gets_its_share_among_the_appends_of_other_groups() {
    let (_cluster, peer, _registrations) = shared_disk(Conditions::delayed(MS)).await;
    let call = async |group, body: &Bytes| {
        let response = peer.call_large(GroupId::new(group), 1, body.clone(), 5 * SECOND);
        response.await.unwrap();
    };
    let batch = &Bytes::from(vec![7; 4 * MIB]);
    let others = (101..=120).map(async |group| {
        for _ in 0..6 {
            call(group, batch).await;
        }
    });
    let large = async {
        sleep(SECOND).await;
        timed(call(100, &vec![7; 9 * MIB].into())).await.1
    };
    tokio::select! {
        _ = join_all(others) => panic!("the large request has waited for all other traffic"),
        took = large => assert_below(took, 30 * SECOND),
    }
}

/// The followers do not read the second entry while they store the first.
#[tokio::test(start_paused = true)]
async fn slowly_stored_large_entries_do_not_delay_another_group() {
    let cluster = SimCluster::start(SimSpec::new(3, 2, ROUND_TRIP)).await;
    let leader = cluster.leader(1).await;
    for follower in cluster.nodes().filter(|it| it.id != leader.id) {
        follower.group(1).log.set_flush_delay(4 * SECOND);
    }
    let large = join_all([0; 2].map(|_| leader.group(1).write(command(9 * MIB))));
    let mut took = Latencies::default();
    let others = async {
        loop {
            let (written, time) = timed(leader.group(2).write(command(300 * KIB))).await;
            written.unwrap();
            took.push(time);
            sleep(SECOND / 2).await;
        }
    };
    tokio::select! {
        written = large => assert!(written.iter().all(Result::is_ok)),
        () = others => {}
    }
    assert_below(took.quantile(1.0), SECOND);
}

/// Together, the entries exceed what a link may have in flight, and each takes longer than the stall limit.
#[tokio::test(start_paused = true)]
async fn large_entries_of_several_groups_are_each_sent_once_on_a_slow_path() {
    let cluster = SimCluster::start(small_limits(3).on(path(1))).await;
    let leader = cluster.leader(1).await;
    let writes = cluster
        .groups()
        .map(|it| leader.group(it).write(command(900 * KIB)));
    for written in timeout(60 * SECOND, join_all(writes)).await.unwrap() {
        written.unwrap();
    }
    let lanes = leader.link(leader.id % 3 + 1).lanes.into_iter();
    let sent = lanes
        .filter(|it| it.lane == Lane::Append)
        .map(|it| it.sent_bytes);
    assert_below(sent.sum::<u64>(), (3 * 910) << 10);
}

#[tokio::test(start_paused = true)]
async fn small_and_large_entries_keep_their_order_when_a_link_is_lost_between_two_parts() {
    let cluster = SimCluster::start(small_limits(1).on(path(4))).await;
    let leader = cluster.leader(1).await;
    let sizes = [10, MIB, 20, 64 * KIB, 65 * KIB, 30];
    let writes = join_all(sizes.map(|it| leader.group(1).write(command(it))));
    let outage = async {
        let follower = leader.id % 3 + 1;
        sleep(SECOND).await;
        cluster.cut(leader.id, follower);
        leader.link_down(follower).await;
        cluster.heal();
    };
    let (written, ()) = tokio::join!(writes, outage);
    assert!(written.iter().all(Result::is_ok));
    assert_eq!(applied(&cluster, sizes.len()).await, sizes);
}

#[tokio::test(start_paused = true)]
async fn command_check_accepts_the_limit_and_refuses_one_byte_more() {
    let cluster = SimCluster::start(small_limits(1)).await;
    let leader = cluster.leader(1).await;
    // The length of a byte string takes five bytes.
    let (largest, handle) = (command(MIB - 5), &leader.transport);
    handle.check_command(&largest).unwrap();
    handle.check_command(&largest.to_vec()).unwrap();
    assert_matches!(
        handle.check_command(&command(MIB - 4)),
        Err(CodecError::TooLong { size, limit: MIB }) if size == MIB + 1
    );
    leader.group(1).write(largest).await.unwrap();
}

/// An element of a command. Every encoding turns a low `Large` into a `Small`.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(untagged)]
enum Parameter {
    Small(u8),
    Large(u64),
    Text(String),
}

#[tokio::test(start_paused = true)]
async fn command_check_measures_a_list_that_only_starts_with_a_byte() {
    let cluster = SimCluster::start(small_limits(1)).await;
    // The list and the number take one byte each, and the length of the text five.
    let check = |size: usize| {
        let list = vec![Parameter::Small(1), Parameter::Text("x".repeat(size - 7))];
        cluster.node(1).transport.check_command(&list)
    };
    check(MIB).unwrap();
    assert_matches!(check(MIB + 1), Err(CodecError::TooLong { size, limit: MIB }) if size == MIB + 1);
}

#[tokio::test(start_paused = true)]
async fn command_check_refuses_a_small_command_that_a_member_would_misread() {
    let cluster = SimCluster::start(small_limits(1)).await;
    let check = |parameter: Parameter| {
        let command = (Some(None::<u8>), parameter);
        cluster.node(1).transport.check_command(&command)
    };
    check(Parameter::Small(1)).unwrap();
    assert_matches!(check(Parameter::Large(1)), Err(CodecError::Misread { .. }));
}

/// Follows the first remedy in `docs/errors.md`.
#[tokio::test(start_paused = true)]
async fn raising_the_limit_commits_an_entry_above_it() {
    let mut spec = small_limits(1);
    spec.nodes = 2;
    let mut cluster = SimCluster::start(spec).await;
    write_too_large(cluster.leader(1).await, 2 * MIB).await;
    cluster.spec.transport.replicated_entry_bytes_max = 3 * MIB;
    for node in [1, 2] {
        cluster.stop(node, SECOND).await;
        cluster.restart(node).await;
    }
    cluster.commit(1, "next").await;
    assert_eq!(applied(&cluster, 2).await, [2 * MIB, 4]);
}

/// Follows the second remedy in `docs/errors.md`.
#[tokio::test(start_paused = true)]
async fn stopping_the_leader_discards_an_entry_above_the_limit() {
    let mut cluster = SimCluster::start(small_limits(1)).await;
    let leader = cluster.leader(1).await.id;
    write_too_large(cluster.node(leader), 2 * MIB).await;
    cluster.stop(leader, SECOND).await;
    cluster.commit(1, "next").await;
    cluster.restart(leader).await;
    assert_eq!(applied(&cluster, 1).await, [4]);
}
