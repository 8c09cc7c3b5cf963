//! Per-path counters of sent, delivered and dropped datagrams.

use std::ops::AddAssign;

/// The traffic on a path since the switch was created.
///
/// Counted in datagrams, `sent + duplicated = delivered + dropped + in flight` always holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams sent by a socket. Each datagram of a segmented send counts separately.
    pub sent: u64,
    /// Payload bytes sent.
    pub sent_bytes: u64,
    /// Datagrams that reached a socket, including duplicates.
    pub delivered: u64,
    /// Payload bytes delivered.
    pub delivered_bytes: u64,
    /// Duplicates created by the path.
    pub duplicated: u64,
    /// Datagrams that were delayed so that later ones could overtake them.
    pub reordered: u64,
    /// Datagrams in which a byte was corrupted.
    pub corrupted: u64,
    /// The peak length of the path's queue, in bytes.
    pub longest_queue_bytes: u64,
    /// Bytes of the competing flow that passed the queue, as of the latest datagram on the path.
    pub competing_bytes: u64,
    /// Dropped datagrams, by cause.
    pub dropped: Drops,
}

/// The number of dropped datagrams, by cause.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Drops {
    /// Dropped by random loss.
    pub lost: u64,
    /// The path's queue was full.
    pub queue_full: u64,
    /// The datagram exceeded the path's MTU or the maximum UDP size. In the latter case, a
    /// segmented send counts once.
    pub too_large: u64,
    /// The path was blocked or the sender was silenced, either at sending or at delivery.
    pub blocked: u64,
    /// No socket was bound to the destination at delivery.
    pub unbound: u64,
    /// The receiving socket's buffer was full.
    pub receive_buffer: u64,
    /// The sending socket had been detached by a crash.
    pub detached: u64,
    /// The sending socket was paused and its send buffer was full.
    pub held_full: u64,
    /// The sending socket had no address in the destination's family.
    pub no_route: u64,
    /// The receiver's firewall had not recently seen a datagram to the sender.
    pub guarded: u64,
    /// The switch had too many bytes in flight overall.
    pub switch_full: u64,
}

impl Drops {
    /// Returns the total number of dropped datagrams.
    pub fn total(&self) -> u64 {
        let Self {
            lost,
            queue_full,
            too_large,
            blocked,
            unbound,
            receive_buffer,
            detached,
            held_full,
            no_route,
            guarded,
            switch_full,
        } = *self;
        let on_the_way = lost + queue_full + too_large + blocked + guarded + switch_full;
        on_the_way + unbound + receive_buffer + detached + held_full + no_route
    }
}

impl AddAssign for Counters {
    /// Adds the counters, and keeps the larger `longest_queue_bytes`.
    fn add_assign(&mut self, other: Self) {
        self.sent += other.sent;
        self.sent_bytes += other.sent_bytes;
        self.delivered += other.delivered;
        self.delivered_bytes += other.delivered_bytes;
        self.duplicated += other.duplicated;
        self.reordered += other.reordered;
        self.corrupted += other.corrupted;
        self.longest_queue_bytes = self.longest_queue_bytes.max(other.longest_queue_bytes);
        self.competing_bytes += other.competing_bytes;
        self.dropped += other.dropped;
    }
}

impl AddAssign for Drops {
    fn add_assign(&mut self, other: Self) {
        self.lost += other.lost;
        self.queue_full += other.queue_full;
        self.too_large += other.too_large;
        self.blocked += other.blocked;
        self.unbound += other.unbound;
        self.receive_buffer += other.receive_buffer;
        self.detached += other.detached;
        self.held_full += other.held_full;
        self.no_route += other.no_route;
        self.guarded += other.guarded;
        self.switch_full += other.switch_full;
    }
}
