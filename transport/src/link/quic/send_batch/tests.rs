//! Tests of send batching, using a fake socket that records its sends and can be made full.

use std::io::IoSliceMut;
use std::net::Ipv4Addr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use proptest::prelude::*;
use quinn::udp::RecvMeta;
use tokio_util::task::TaskTracker;

use super::*;

const SEGMENT: usize = 1_452;
const SEGMENTS_MAX: usize = 64;

/// A datagram as the receiver sees it: its destination port and its bytes.
type Datagram = (u16, Vec<u8>);

#[derive(Debug, Default)]
struct State {
    /// The datagrams of each system call.
    sends: Vec<Vec<Datagram>>,
    is_full: bool,
    waiting: Option<Waker>,
}

#[derive(Debug)]
struct Socket {
    segments_max: usize,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct Poller(Arc<Mutex<State>>);

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock().unwrap();
        if !state.is_full {
            return Poll::Ready(Ok(()));
        }
        state.waiting = Some(context.waker().clone());
        Poll::Pending
    }
}

fn datagrams(transmit: &Transmit<'_>) -> Vec<Datagram> {
    let size = transmit.segment_size.unwrap_or(transmit.contents.len());
    let datagram = |bytes: &[u8]| (transmit.destination.port(), bytes.to_vec());
    transmit.contents.chunks(size).map(datagram).collect()
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller(Arc::clone(&self.state)))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        if state.is_full {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let datagrams = datagrams(transmit);
        assert!(transmit.contents.len() <= UDP_PAYLOAD_BYTES_MAX);
        assert!(datagrams.len() <= self.segments_max);
        state.sends.push(datagrams);
        Ok(())
    }

    fn poll_recv(
        &self,
        _: &mut Context<'_>,
        _: &mut [IoSliceMut<'_>],
        _: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::LOCALHOST, 1).into())
    }

    fn max_transmit_segments(&self) -> usize {
        self.segments_max
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn transmit(port: u16, segment: usize, contents: &[u8]) -> Transmit<'_> {
    Transmit {
        destination: (Ipv4Addr::LOCALHOST, port).into(),
        ecn: None,
        contents,
        segment_size: (contents.len() > segment).then_some(segment),
        src_ip: None,
    }
}

fn open(segments_max: usize) -> (Arc<OpenSocket>, Arc<Mutex<State>>) {
    let state = Arc::<Mutex<State>>::default();
    let socket = Socket {
        segments_max,
        state: Arc::clone(&state),
    };
    let (inner, held) = (Arc::new(socket), TaskTracker::new().token());
    (Arc::new(OpenSocket { inner, held }), state)
}

/// Polls a task that never completes, using a no-op waker.
fn poll(batching: &mut SendBatching, mut task: impl FnMut()) {
    let polled = batching.poll(&mut Context::from_waker(Waker::noop()), |_| {
        task();
        Poll::Pending
    });
    assert!(polled.is_pending());
}

fn send(socket: &Arc<OpenSocket>, segments: usize) -> io::Result<()> {
    try_send(socket, &transmit(1, SEGMENT, &vec![7; segments * SEGMENT]))
}

fn sent(state: &Mutex<State>) -> Vec<usize> {
    state.lock().unwrap().sends.iter().map(Vec::len).collect()
}

/// Returns the number of datagrams in each system call when a task sends `transmits` in its first
/// poll.
fn system_calls(segments_max: usize, transmits: &[usize]) -> Vec<usize> {
    let ((socket, state), mut transmits) = (open(segments_max), transmits.iter());
    poll(&mut SendBatching::default(), || {
        for &segments in transmits.by_ref() {
            send(&socket, segments).unwrap();
        }
    });
    sent(&state)
}

#[test]
fn busy_connection_sends_two_polls_in_one_system_call() {
    let (socket, state) = open(SEGMENTS_MAX);
    poll(&mut SendBatching::default(), || {
        send(&socket, 10).unwrap();
        send(&socket, 10).unwrap();
    });
    assert_eq!(sent(&state), [20 * POLLS_MAX]);
}

#[test]
fn a_connection_is_polled_again_only_for_a_batch_and_no_more_than_the_limit() {
    for (segments, expected) in [(1, 1), (2, POLLS_MAX)] {
        let ((socket, _), mut polls) = (open(SEGMENTS_MAX), 0);
        poll(&mut SendBatching::default(), || {
            polls += 1;
            send(&socket, segments).unwrap();
        });
        assert_eq!(polls, expected);
    }
}

#[test]
fn batch_never_exceeds_one_system_call() {
    assert_eq!(system_calls(SEGMENTS_MAX, &[10, 10, 10, 10, 5, 1]), [45, 1]);
    assert_eq!(system_calls(20, &[10, 10, 1]), [20, 1]);
    assert_eq!(system_calls(19, &[10, 9]), [10, 9]);
}

#[test]
fn transmit_outside_a_quinn_task_is_sent_immediately() {
    let (socket, state) = open(SEGMENTS_MAX);
    send(&socket, 10).unwrap();
    assert_eq!(sent(&state), [10]);
}

#[test]
fn a_batch_waits_for_a_full_socket_and_nothing_overtakes_it() {
    let (socket, state) = open(SEGMENTS_MAX);
    let (mut batching, woken) = (SendBatching::default(), Arc::<Woken>::default());
    state.lock().unwrap().is_full = true;
    let (waker, mut taken) = (Waker::from(Arc::clone(&woken)), 0);
    let polled = batching.poll(&mut Context::from_waker(&waker), |_| {
        while send(&socket, 10).is_ok() {
            taken += 10;
        }
        Poll::Pending
    });
    assert_eq!((polled, taken, sent(&state)), (Poll::Pending, 40, vec![]));

    state.lock().unwrap().is_full = false;
    state.lock().unwrap().waiting.take().unwrap().wake();
    assert!(woken.0.load(Ordering::Relaxed));
    poll(&mut batching, || {});
    assert_eq!(sent(&state), [40]);
    assert_eq!(Arc::strong_count(&socket), 1, "nothing holds the socket");
}

/// After a rebind, a full send buffer on the old socket must not block sends on the new socket.
/// Otherwise quinn would wait for the new socket, find it writable, and retry forever.
#[test]
fn full_old_socket_does_not_block_sends_after_a_rebind() {
    let ((old, full), (new, state)) = (open(SEGMENTS_MAX), open(SEGMENTS_MAX));
    let mut batching = SendBatching::default();
    full.lock().unwrap().is_full = true;
    poll(&mut batching, || send(&old, 10).unwrap());
    poll(&mut batching, || send(&new, 1).unwrap());
    assert_eq!((sent(&state), Arc::strong_count(&old)), (vec![1], 1));
}

proptest! {
    #[test]
    fn datagrams_are_sent_unchanged_and_in_order(
        transmits in proptest::collection::vec(
            (
                prop_oneof![9 => Just(1_u16), 1 => Just(2)],
                prop_oneof![8 => Just(SEGMENT), 1 => Just(1_200), 1 => Just(6_000)],
                1..=10_usize,
                prop_oneof![3 => Just(0_usize), 1 => 1..1_200_usize],
            ),
            1..30,
        ),
    ) {
        let ((socket, state), mut made) = (open(SEGMENTS_MAX), Vec::new());
        let mut transmits = (0_u8..).zip(transmits);
        poll(&mut SendBatching::default(), || {
            for (number, (port, segment, segments, short)) in transmits.by_ref() {
                let contents = vec![number; segments * segment - short];
                let transmit = transmit(port, segment, &contents);
                made.extend(datagrams(&transmit));
                try_send(&socket, &transmit).unwrap();
            }
        });
        prop_assert!(state.lock().unwrap().sends.concat() == made);
    }
}
