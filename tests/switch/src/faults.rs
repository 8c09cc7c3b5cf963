//! The faults that a test can inject into running hosts and sockets.
//!
//! Each method only updates the tables under the switch's lock, which determine what happens to
//! later datagrams.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::Instant;

use crate::network::Switch;

impl Switch {
    /// Blocks one direction, creating a one-way partition.
    pub fn block_one_way(&self, from: IpAddr, to: IpAddr) {
        self.state().paths.between(from, to).blocked = true;
    }

    /// Blocks both directions between two hosts.
    pub fn block(&self, a: IpAddr, b: IpAddr) {
        self.block_one_way(a, b);
        self.block_one_way(b, a);
    }

    /// Unblocks both directions between two hosts.
    pub fn unblock(&self, a: IpAddr, b: IpAddr) {
        let mut state = self.state();
        state.paths.between(a, b).blocked = false;
        state.paths.between(b, a).blocked = false;
    }

    /// Blocks both directions between every host in `side` and every host in `other_side`.
    pub fn partition(&self, side: &[IpAddr], other_side: &[IpAddr]) {
        for &a in side {
            for &b in other_side {
                self.block(a, b);
            }
        }
    }

    /// Clears all blocks and silences. Conditions and firewalls are unchanged.
    pub fn heal(&self) {
        let mut state = self.state();
        state.paths.unblock_all();
        state.silenced.clear();
    }

    /// Drops everything that a host sends, including datagrams already in flight and close frames.
    /// The host can still receive. [`Switch::heal`] undoes this.
    pub fn silence(&self, host: IpAddr) {
        self.state().silenced.insert(host);
    }

    /// Puts a firewall or NAT in front of `guarded`. A datagram from `other` passes only if
    /// `guarded` has sent to the same address and port within the last `keep`, so only `guarded`
    /// can open a connection.
    pub fn guard(&self, guarded: IpAddr, other: IpAddr, keep: Duration) {
        self.state().guards.set(guarded, other, keep);
    }

    /// Removes the firewall between two hosts.
    pub fn unguard(&self, guarded: IpAddr, other: IpAddr) {
        self.state().guards.remove(guarded, other);
    }

    /// Moves an open socket from `from` to `to`. Its datagrams get the new source address,
    /// responses go there, and datagrams in flight to the old address are lost. The socket is not
    /// notified, as after a NAT rebinding or a path failover.
    ///
    /// # Errors
    ///
    /// Returns `AddrNotAvailable` if no socket is bound to `from`, `AddrInUse` if one is bound to
    /// `to`, and `InvalidInput` if the addresses are in different families.
    pub fn rebind(&self, from: SocketAddr, to: SocketAddr) -> io::Result<()> {
        self.state().inboxes.rebind(from, to)
    }

    /// Pauses the process that owns the socket at `address`, like SIGSTOP, until
    /// [`Switch::resume`]. Returns `false` if there is no such socket.
    ///
    /// Incoming datagrams wait in the socket's receive buffer, and outgoing ones are held back,
    /// each up to the size of that buffer.
    ///
    /// Unlike those of a stopped process, the socket's tasks keep running, because all nodes share
    /// one runtime. Their timers fire on time, so the node may drop links and redial during the
    /// pause. The resulting datagrams are sent in order when the pause ends. Calls between the
    /// node's own tasks are not paused. A real process that is stopped for longer than its timers
    /// does the same things just after it resumes.
    pub fn pause(&self, address: SocketAddr) -> bool {
        self.state().inboxes.pause(address)
    }

    /// Ends a pause. Buffered datagrams become readable, and held ones are sent.
    pub fn resume(&self, address: SocketAddr) {
        let (reader, earlier) = self.state().resume(address, Instant::now());
        if earlier {
            self.wake_delivery();
        }
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Detaches the socket at `address` immediately, like `kill -9`. Returns `false` if there is no
    /// such socket.
    ///
    /// The socket can no longer send or receive, even if its owner keeps running, and a new socket
    /// can bind the address. Datagrams that it already sent are still delivered.
    pub fn crash(&self, address: SocketAddr) -> bool {
        self.state().inboxes.detach(address)
    }
}
