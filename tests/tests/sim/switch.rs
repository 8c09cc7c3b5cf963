//! Tests each condition and fault of the simulated network with raw datagrams, so that a simulation
//! which asks for a fault really gets it. The tests are here because the network's own crate is
//! optimised, and therefore slow to compile.

use std::future::poll_fn;
use std::io::{ErrorKind, IoSliceMut};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quicraft_tests::switch::{
    Conditions, MAX_DATAGRAM_BYTES, SocketOptions, Switch, address, address_v6, host, megabits,
};
use quinn::AsyncUdpSocket;
use quinn::udp::{RecvMeta, Transmit};
use tokio::time::{Instant, sleep, timeout};

const MS: Duration = Duration::from_millis(1);

type Socket = Arc<dyn AsyncUdpSocket>;

/// A datagram that a socket has read.
#[derive(Debug, PartialEq)]
struct Arrival {
    contents: Vec<u8>,
    from: SocketAddr,
    /// The time since the socket started to read.
    after: Duration,
}

fn bind(switch: &Switch, address: SocketAddr, change: impl FnOnce(&mut SocketOptions)) -> Socket {
    let mut options = SocketOptions::default();
    change(&mut options);
    switch.bind(address, options).unwrap()
}

/// Returns a switch and sockets for nodes 1 and 2, which by default are 10 ms apart.
fn pair(change: impl FnOnce(&mut Conditions)) -> (Switch, Socket, Socket) {
    let mut conditions = Conditions::delayed(10 * MS);
    change(&mut conditions);
    let switch = Switch::new(1);
    switch.set_default(conditions);
    let [one, two] = [1, 2].map(|node| bind(&switch, address(node), |_| ()));
    (switch, one, two)
}

fn transmit(to: SocketAddr, contents: &[u8], segment_size: Option<usize>) -> Transmit<'_> {
    Transmit {
        destination: to,
        ecn: None,
        contents,
        segment_size,
        src_ip: None,
    }
}

fn send(socket: &Socket, to: SocketAddr, contents: &[u8]) {
    socket.try_send(&transmit(to, contents, None)).unwrap();
}

/// Returns the datagrams that the socket reads until 100 ms pass without one.
async fn arrivals(socket: &Socket) -> Vec<Arrival> {
    let start = Instant::now();
    let mut arrivals = Vec::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let mut meta = [RecvMeta::default()];
        let mut buffers = [IoSliceMut::new(&mut buffer)];
        let read = poll_fn(|cx| socket.poll_recv(cx, &mut buffers, &mut meta));
        if timeout(100 * MS, read).await.is_err() {
            return arrivals;
        }
        arrivals.push(Arrival {
            contents: buffer[..meta[0].len].to_vec(),
            from: meta[0].addr,
            after: start.elapsed(),
        });
    }
}

async fn received(socket: &Socket) -> Vec<Vec<u8>> {
    let arrivals = arrivals(socket).await.into_iter();
    arrivals.map(|arrival| arrival.contents).collect()
}

/// Sends the numbers 0 to 199 from node 1 to node 2, and returns the arrivals.
async fn burst(change: impl FnOnce(&mut Conditions)) -> Vec<Arrival> {
    let (_switch, one, two) = pair(change);
    for number in 0..200 {
        send(&one, address(2), &[number]);
    }
    arrivals(&two).await
}

fn is_in_order(arrivals: &[Arrival]) -> bool {
    arrivals.is_sorted_by_key(|arrival| arrival.contents[0])
}

#[tokio::test(start_paused = true)]
async fn each_direction_has_its_own_delay() {
    let (switch, one, two) = pair(|_| ());
    switch.set_path(host(2), host(1), Conditions::delayed(70 * MS));
    send(&one, address(2), b"ping");
    assert_eq!(arrivals(&two).await[0].after, 10 * MS);
    send(&two, address(1), b"pong");
    assert_eq!(arrivals(&one).await[0].after, 70 * MS);

    switch.set_round_trip(40 * MS);
    send(&two, address(1), b"pong");
    assert_eq!(arrivals(&one).await[0].after, 20 * MS);
}

#[tokio::test(start_paused = true)]
async fn loss_rate_matches_the_setting() {
    // The standard deviation for 200 trials at 0.25 is 6. Allow four of them.
    let lost = 200 - burst(|path| path.loss = 0.25).await.len();
    assert!((26..=74).contains(&lost), "{lost} of 200 lost");
}

#[tokio::test(start_paused = true)]
async fn jitter_spreads_arrivals_and_keeps_the_order() {
    let arrivals = burst(|path| path.jitter = 40 * MS).await;
    assert!(is_in_order(&arrivals));
    let (first, last) = (arrivals[0].after, arrivals[199].after);
    assert!(10 * MS <= first && first < last && last <= 51 * MS);
}

#[tokio::test(start_paused = true)]
async fn lasting_jitter_delays_a_whole_period_equally() {
    let arrivals = burst(|path| (path.jitter, path.jitter_period) = (40 * MS, 1_000 * MS)).await;
    assert!(arrivals[0].after > 10 * MS);
    assert_eq!(arrivals[0].after, arrivals[199].after);
}

#[tokio::test(start_paused = true)]
async fn reordering_lets_later_datagrams_overtake() {
    let arrivals = burst(|path| (path.reordering, path.reordering_delay) = (0.2, 3 * MS)).await;
    assert_eq!(arrivals.len(), 200);
    assert!(!is_in_order(&arrivals));
}

#[tokio::test(start_paused = true)]
async fn duplication_delivers_a_copy() {
    assert_eq!(burst(|path| path.duplication = 1.0).await.len(), 400);
}

#[tokio::test(start_paused = true)]
async fn corruption_changes_one_byte() {
    let (_switch, one, two) = pair(|path| path.corruption = 1.0);
    send(&one, address(2), &[0; 8]);
    let bytes = received(&two).await.concat();
    let changed = bytes.iter().filter(|byte| **byte != 0);
    assert_eq!((bytes.len(), changed.count()), (8, 1));
}

#[tokio::test(start_paused = true)]
async fn random_choices_are_reproducible() {
    let faults = |path: &mut Conditions| {
        (path.loss, path.reordering, path.duplication) = (0.3, 0.2, 0.2);
        path.jitter = 20 * MS;
    };
    assert_eq!(burst(faults).await, burst(faults).await);
}

#[tokio::test(start_paused = true)]
async fn datagram_over_the_mtu_is_dropped() {
    let (_switch, one, two) = pair(|path| path.mtu = 1_472);
    send(&one, address(2), &[0; 1_472]);
    send(&one, address(2), &[0; 1_473]);
    assert_eq!(received(&two).await, [[0; 1_472]]);
}

#[tokio::test(start_paused = true)]
async fn bandwidth_spaces_datagrams_and_the_queue_drops_its_tail() {
    let narrow = |path: &mut Conditions| {
        (path.bandwidth, path.queue_bytes) = (Some(1_000), Some(4));
    };
    let times: Vec<_> = burst(narrow).await.iter().map(|it| it.after).collect();
    assert_eq!(times, [11 * MS, 12 * MS, 13 * MS, 14 * MS]);
}

#[tokio::test(start_paused = true)]
async fn competing_flow_fills_the_path_and_its_queue() {
    let bandwidth = megabits(20);
    let (switch, one, _two) = pair(|path| {
        (path.bandwidth, path.queue_bytes) = (Some(bandwidth), Some(bandwidth / 10));
        (path.delay, path.competing_flow) = (35 * MS, true);
    });
    send(&one, address(2), b"a");
    sleep(20_000 * MS).await;
    send(&one, address(2), b"a");
    let counters = switch.counters(host(1), host(2));
    let share = counters.competing_bytes as f64 / (20 * bandwidth) as f64;
    assert!((0.95..1.01).contains(&share), "{share}");
    assert!(counters.longest_queue_bytes > bandwidth / 11);
}

#[tokio::test(start_paused = true)]
async fn segmented_send_is_split_unless_it_exceeds_the_largest_datagram() {
    let (_switch, one, two) = pair(|path| path.mtu = 8_952);
    // Seven segments of 8,952 bytes fit, but the kernel would refuse all of eight.
    for (segments, delivered) in [(7, 7), (8, 0)] {
        let batch = vec![0; segments * 8_952];
        let batch = transmit(address(2), &batch, Some(8_952));
        one.try_send(&batch).unwrap();
        assert_eq!(received(&two).await.len(), delivered);
    }
}

#[tokio::test(start_paused = true)]
async fn socket_without_segmentation_support_drops_the_first_batch() {
    let (switch, _one, two) = pair(|_| ());
    let three = bind(&switch, address(3), |it| it.refuses_segments = true);
    let batch = transmit(address(2), &[0; 2_000], Some(1_000));
    three.try_send(&batch).unwrap();
    assert_eq!(arrivals(&two).await, []);
    assert_eq!(three.max_transmit_segments(), 1);
}

#[tokio::test(start_paused = true)]
async fn full_send_buffer_blocks_until_drained() {
    let (switch, _one, two) = pair(|_| ());
    let three = bind(&switch, address(3), |it| it.full_after = NonZeroU32::new(1));
    send(&three, address(2), b"fits");
    let refused = three.try_send(&transmit(address(2), b"over", None));
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::WouldBlock);
    let mut poller = Arc::clone(&three).create_io_poller();
    let writable = poll_fn(|cx| poller.as_mut().poll_writable(cx));
    writable.await.unwrap();
    send(&three, address(2), b"fits");
    assert_eq!(received(&two).await, [b"fits"; 2]);
}

#[tokio::test(start_paused = true)]
async fn partition_drops_new_and_in_flight_datagrams_until_it_heals() {
    let (switch, one, two) = pair(|_| ());
    send(&one, address(2), b"in flight");
    switch.partition(&[host(1)], &[host(2)]);
    send(&two, address(1), b"new");
    assert_eq!(arrivals(&one).await, []);
    assert_eq!(arrivals(&two).await, []);
    switch.heal();
    send(&one, address(2), b"healed");
    assert_eq!(received(&two).await, [b"healed"]);
}

#[tokio::test(start_paused = true)]
async fn silence_and_one_way_block_drop_only_one_direction() {
    let faults: [fn(&Switch); 2] = [
        |switch| switch.silence(host(1)),
        |switch| switch.block_one_way(host(1), host(2)),
    ];
    for fault in faults {
        let (switch, one, two) = pair(|_| ());
        fault(&switch);
        send(&one, address(2), b"out");
        send(&two, address(1), b"in");
        assert_eq!(arrivals(&two).await, []);
        assert_eq!(received(&one).await, [b"in"]);
    }
}

#[tokio::test(start_paused = true)]
async fn firewall_admits_only_responses() {
    let (switch, one, two) = pair(|_| ());
    switch.guard(host(2), host(1), 1_000 * MS);
    send(&one, address(2), b"unsolicited");
    assert_eq!(arrivals(&two).await, []);
    send(&two, address(1), b"request");
    assert_eq!(received(&one).await, [b"request"]);
    send(&one, address(2), b"response");
    assert_eq!(received(&two).await, [b"response"]);
    sleep(1_000 * MS).await;
    send(&one, address(2), b"late");
    assert_eq!(arrivals(&two).await, []);
}

#[tokio::test(start_paused = true)]
async fn rebound_socket_sends_and_receives_at_its_new_address() {
    let (switch, one, two) = pair(|_| ());
    switch.rebind(address(1), address(11)).unwrap();
    send(&one, address(2), b"moved");
    assert_eq!(arrivals(&two).await[0].from, address(11));
    send(&two, address(1), b"old");
    send(&two, address(11), b"new");
    assert_eq!(received(&one).await, [b"new"]);
}

#[tokio::test(start_paused = true)]
async fn paused_socket_buffers_up_to_its_limit_in_both_directions() {
    let (switch, one, _two) = pair(|_| ());
    let three = bind(&switch, address(3), |it| it.receive_buffer_bytes = 10);
    assert!(switch.pause(address(3)));
    for _ in 0..3 {
        send(&one, address(3), b"12345");
        send(&three, address(1), b"abcde");
    }
    assert_eq!(arrivals(&three).await, []);
    assert_eq!(arrivals(&one).await, []);
    switch.resume(address(3));
    assert_eq!(received(&three).await, [b"12345"; 2]);
    assert_eq!(received(&one).await, [b"abcde"; 2]);
}

#[tokio::test(start_paused = true)]
async fn crashed_socket_is_detached_but_its_successor_works() {
    let (switch, one, two) = pair(|_| ());
    send(&two, address(1), b"before");
    assert!(switch.crash(address(2)));
    let successor = bind(&switch, address(2), |_| ());
    send(&two, address(1), b"after");
    assert_eq!(received(&one).await, [b"before"]);

    // Dropping the crashed socket must not unbind the new one.
    drop(two);
    send(&one, address(2), b"hello");
    assert_eq!(received(&successor).await, [b"hello"]);
}

#[tokio::test(start_paused = true)]
async fn dual_stack_socket_sees_ipv4_at_mapped_addresses() {
    let (switch, one, _two) = pair(|_| ());
    let both = switch.dual_socket(address_v6(3), address(3));
    let mapped = "[::ffff:10.0.0.1]:7000".parse().unwrap();
    send(&one, address(3), b"there");
    assert_eq!(arrivals(&both).await[0].from, mapped);
    send(&both, mapped, b"back");
    assert_eq!(arrivals(&one).await[0].from, address(3));
}
