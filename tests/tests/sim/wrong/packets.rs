//! Forges an acceptor's Initial packet. Anyone who sees the dialer's Initial packet can do this,
//! because the keys derive from its connection ID (RFC 9001, section 5.2).

use std::future::poll_fn;
use std::io::IoSliceMut;
use std::net::SocketAddr;

use quicraft_tests::switch::Switch;
use quinn::AsyncUdpSocket;
use quinn::udp::{RecvMeta, Transmit};
use rustls::Side;
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::quic::{DirectionalKeys, Version};

use crate::*;

/// The close frame in a forged packet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Closing {
    /// An application close with this code.
    Application(u32),
    /// A transport close with this error code.
    Transport(u32),
}

/// Listens on an address and responds to Initial packets with forged ones.
#[derive(Debug)]
pub(super) struct Forger {
    socket: Arc<dyn AsyncUdpSocket>,
}

impl Forger {
    pub(super) fn new(switch: &Switch, address: SocketAddr) -> Self {
        Self {
            socket: switch.socket(address),
        }
    }

    /// Returns the next datagram and its source address.
    pub(super) async fn seen(&self) -> (Vec<u8>, SocketAddr) {
        let mut buffer = vec![0; 2_048];
        let mut meta = [RecvMeta::default()];
        let received = poll_fn(|cx| {
            let mut slices = [IoSliceMut::new(&mut buffer)];
            self.socket.poll_recv(cx, &mut slices, &mut meta)
        });
        received.await.expect("a datagram");
        buffer.truncate(meta[0].len);
        (buffer, meta[0].addr)
    }

    /// Waits for an Initial packet and responds with a forged close.
    pub(super) async fn answer(&self, closing: Closing) {
        let (datagram, from) = within(self.seen()).await;
        self.send(from, &forged(&datagram, closing));
    }

    /// Relays traffic between a dialer and the acceptor at `behind`, and injects a forged close
    /// after `datagrams` datagrams from the acceptor.
    pub(super) async fn stand_between(
        self,
        behind: SocketAddr,
        datagrams: usize,
        closing: Closing,
    ) {
        let mut dialer = None;
        let mut answered = 0;
        loop {
            let (datagram, from) = self.seen().await;
            if from != behind {
                self.send(behind, &datagram);
                // The dialer's first packet is all that is needed to forge a response.
                dialer.get_or_insert((from, datagram));
                continue;
            }
            let Some((dialer, first)) = &dialer else {
                continue;
            };
            self.send(*dialer, &datagram);
            answered += 1;
            if answered == datagrams {
                self.send(*dialer, &forged(first, closing));
            }
        }
    }

    fn send(&self, destination: SocketAddr, contents: &[u8]) {
        let transmit = Transmit {
            destination,
            ecn: None,
            contents,
            segment_size: None,
            src_ip: None,
        };
        self.socket.try_send(&transmit).unwrap();
    }
}

/// The packet number of the forged packet, higher than any that the real acceptor uses.
const NUMBER: u8 = 100;

/// Returns the destination and source connection IDs of a long header.
fn ids(datagram: &[u8]) -> (&[u8], &[u8]) {
    assert_eq!(datagram[0] & 0xb0, 0x80, "an Initial packet");
    let (length, rest) = datagram[5..].split_first().expect("a length");
    let (to, rest) = rest.split_at(usize::from(*length));
    let (length, rest) = rest.split_first().expect("a length");
    (to, &rest[..usize::from(*length)])
}

fn forged(datagram: &[u8], closing: Closing) -> Vec<u8> {
    let (to, from) = ids(datagram);
    let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("of TLS 1.3");
    let suite = suite.quic_suite().expect("the suite of Initial packets");
    let keys = suite.keys(to, Side::Server, Version::V1).local;
    let mut payload = match closing {
        Closing::Application(code) => [&[0x1d][..], &varint(code), &[0]].concat(),
        Closing::Transport(code) => [&[0x1c][..], &varint(code), &[0, 0]].concat(),
    };
    // Pad the payload so that header protection has enough bytes to sample.
    payload.resize(32, 0);
    // Version 1, the dialer's source ID as the destination, no token, and a one-byte packet number.
    let mut header = vec![0xc0, 0, 0, 0, 1];
    for id in [from, b"forged"] {
        header.push(u8::try_from(id.len()).expect("short"));
        header.extend_from_slice(id);
    }
    header.push(0);
    header.extend(varint(
        u32::try_from(1 + payload.len() + 16).expect("short"),
    ));
    header.push(NUMBER);
    sealed(&keys, header, payload)
}

fn sealed(keys: &DirectionalKeys, mut header: Vec<u8>, mut payload: Vec<u8>) -> Vec<u8> {
    let tag = keys
        .packet
        .encrypt_in_place(NUMBER.into(), &header, &mut payload);
    payload.extend_from_slice(tag.expect("encrypted").as_ref());
    // The sample starts four bytes after the start of the one-byte packet number.
    let sample = &payload[3..19];
    let number = header.len() - 1;
    let (first, rest) = header.split_at_mut(1);
    keys.header
        .encrypt_in_place(sample, &mut first[0], &mut rest[number - 1..])
        .expect("protected");
    header.extend(payload);
    header
}

/// Encodes a two-byte QUIC varint.
fn varint(value: u32) -> [u8; 2] {
    let value = u16::try_from(value).unwrap();
    assert!(value < 0x4000, "14 bits");
    (0x4000 | value).to_be_bytes()
}
