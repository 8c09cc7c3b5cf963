//! A simulated host that starts handshakes and never completes them.

use std::future::poll_fn;
use std::io::IoSliceMut;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use quicraft_certs::CredentialStore;
use quinn::AsyncUdpSocket;
use quinn::udp::{RecvMeta, Transmit};
use tokio::time::{Instant, sleep};

use crate::cluster::MS;
use crate::half_open::HalfOpen;
use crate::switch::{Counters, Switch};

/// A host on one or more ports whose clients go silent after their first packet, or after
/// responding to a Retry.
pub struct Attacker {
    switch: Switch,
    sockets: Vec<(SocketAddr, Arc<dyn AsyncUdpSocket>)>,
    target: SocketAddr,
    clients: HalfOpen,
    validated: bool,
    begun: usize,
}

impl std::fmt::Debug for Attacker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Attacker")
            .field("begun", &self.begun)
            .finish_non_exhaustive()
    }
}

impl Attacker {
    /// Creates an attacker of `target` at `addresses`, which must share one IP address. Its clients
    /// respond to a Retry if `validated` is set. The credentials are never checked.
    ///
    /// # Panics
    ///
    /// If an address is in use.
    pub fn new(
        switch: &Switch,
        addresses: &[SocketAddr],
        target: SocketAddr,
        credentials: &Arc<CredentialStore>,
        validated: bool,
    ) -> Self {
        let sockets = addresses
            .iter()
            .map(|&address| (address, switch.socket(address)));
        Self {
            switch: switch.clone(),
            sockets: sockets.collect(),
            target,
            clients: HalfOpen::new(credentials),
            validated,
            begun: 0,
        }
    }

    /// Starts `count` handshakes immediately, using the ports in turn.
    pub fn begin(&mut self, count: usize) {
        for _ in 0..count {
            let packet = if self.validated {
                self.clients.validated(self.target)
            } else {
                self.clients.silent(self.target)
            };
            self.send(self.begun % self.sockets.len(), &packet);
            self.begun += 1;
        }
    }

    /// Reads pending datagrams and responds to each Retry. Does nothing unless `validated` is set.
    ///
    /// # Panics
    ///
    /// If a socket fails, which the switch's sockets never do.
    pub async fn listen(&mut self) {
        if !self.validated {
            return;
        }
        for number in 0..self.sockets.len() {
            while let Some(datagram) = self.received(number).await {
                if let Some(packet) = self.clients.answer(self.target, &datagram) {
                    self.send(number, &packet);
                }
            }
        }
    }

    /// Starts `count` handshakes spread evenly across `over`, and handles Retry packets meanwhile.
    pub async fn flood(&mut self, count: u32, over: Duration) {
        let start = Instant::now();
        let mut begun = 0;
        while begun < count {
            sleep(MS).await;
            let passed = start.elapsed().as_secs_f64() / over.as_secs_f64();
            let due = (f64::from(count) * passed).min(f64::from(count));
            while f64::from(begun) + 1.0 <= due {
                self.begin(1);
                begun += 1;
            }
            self.listen().await;
        }
    }

    /// Handles Retry packets for the duration `time`.
    pub async fn wait(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            sleep(10 * MS).await;
            self.listen().await;
        }
    }

    /// Returns the number of handshakes that the target has accepted. It is zero unless `validated`
    /// is set.
    pub fn accepted(&self) -> usize {
        self.clients.accepted()
    }

    /// Returns the traffic from the target to this host, then from this host to the target.
    pub fn counters(&self) -> (Counters, Counters) {
        let (address, _) = &self.sockets[0];
        let here = address.ip();
        let there = self.target.ip();
        let between = |from, to| self.switch.counters(from, to);
        (between(there, here), between(here, there))
    }

    fn send(&self, number: usize, packet: &[u8]) {
        let transmit = Transmit {
            destination: self.target,
            ecn: None,
            contents: packet,
            segment_size: None,
            src_ip: None,
        };
        let (_, socket) = &self.sockets[number];
        if let Err(error) = socket.try_send(&transmit) {
            panic!("send failed: {error}");
        }
    }

    async fn received(&self, number: usize) -> Option<Vec<u8>> {
        let mut buffer = vec![0; 1_500];
        let mut meta = [RecvMeta::default()];
        let read = poll_fn(|cx| {
            let mut buffers = [IoSliceMut::new(&mut buffer)];
            let (_, socket) = &self.sockets[number];
            Poll::Ready(socket.poll_recv(cx, &mut buffers, &mut meta))
        });
        match read.await {
            Poll::Pending => None,
            Poll::Ready(Ok(_)) => {
                buffer.truncate(meta[0].len);
                Some(buffer)
            }
            Poll::Ready(Err(error)) => panic!("receive failed: {error}"),
        }
    }
}
