//! Implements admission rules 5 to 7. These rules use a peer's history to choose the link, which is
//! the one connection to the peer that new calls use.
//!
//! There is one record per peer, regardless of which side dialled. The dialling node applies the
//! rules when it receives `Welcome`. The accepting node applies them when it receives `Hello`, and
//! again when it receives `Confirm`.
//!
//! When a new process connects with the node ID of a process that is already connected, this node
//! probes the connected process with a ping. If that process responds, it is not probed again for a
//! second, so that repeated connection attempts cannot keep it busy. There is no such pause after a
//! failed probe, because a node that crashes again within that second must also be admitted. Two
//! processes with the same non-zero epoch are duplicates, so no probe is needed. An epoch of 0
//! means that the node does not persist its epoch, so in that case the probe decides.

use std::time::Duration;

use tokio::time::Instant;

use super::AdmissionRefusal;
use crate::close::CloseCode;
use crate::limits::{DRAINING_MAX, PROBE_INTERVAL};

/// A process-local identifier for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// Creates an ID from a number that is unique within this process.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }
}

/// The priority of a connection. If there are several connections between the same two processes,
/// the connection with the highest rank is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Rank {
    /// The sequence number that the dialling node assigned to this dial.
    pub generation: u64,
    /// Whether the dialling node has the smaller node ID. This breaks the tie when both nodes dial
    /// simultaneously.
    pub dialer_is_smaller: bool,
}

/// A new connection that may become the active connection (the link) to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The connection's ID.
    pub connection: ConnectionId,
    /// The peer's boot ID, which identifies one run of the peer's process.
    pub boot: u128,
    /// The peer's epoch, which increases each time the peer restarts.
    pub epoch: u64,
    /// The priority of this connection compared with other connections between the same two
    /// processes.
    pub rank: Rank,
}

/// The decision on whether to admit a new connection from or to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The new connection may become the active connection to the peer.
    Admit,
    /// The new connection is refused.
    Refuse(AdmissionRefusal),
    /// Another process with the same node ID is already connected. The caller must probe that
    /// process, report the outcome to the [`PeerRecord`], and then check the new connection again.
    Probe {
        /// The connections of the process to probe. A response on any of these connections shows
        /// that the process is alive.
        incumbents: Vec<ConnectionId>,
    },
}

/// The outcome of a liveness probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The probed process responded to the ping.
    Answered,
    /// The probed process did not respond in time, or its connections were lost.
    Silent,
}

/// The admission history of one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerRecord {
    /// The boot ID of the most recently admitted process of the peer. The following fields describe
    /// that process.
    boot: Option<u128>,
    epoch: u64,
    /// The rank of the connection that most recently became the link, even if that connection has
    /// ended. A new connection from the same process must have a higher rank.
    floor: Option<Rank>,
    /// The highest dial sequence number (generation) seen on any connection with the peer's current
    /// process.
    generation_max: u64,
    link: Option<ConnectionId>,
    draining: Vec<ConnectionId>,
    /// The connections being probed, if a probe is in progress.
    probing: Option<Vec<ConnectionId>>,
    answered_at: Option<Instant>,
}

impl PeerRecord {
    /// Creates a record for a peer that has never been seen.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the generation (dial sequence number) for this node's next dial. The result is one
    /// more than the highest generation seen so far.
    pub const fn next_generation(&mut self) -> u64 {
        self.generation_max += 1;
        self.generation_max
    }

    /// Records the generation (dial sequence number) of a connection, whether or not the connection
    /// is admitted.
    pub fn observe(&mut self, boot: u128, generation: u64) {
        if self.boot.is_none_or(|known| known == boot) {
            self.generation_max = self.generation_max.max(generation);
        }
    }

    /// Returns the connection that new calls use.
    pub const fn link(&self) -> Option<ConnectionId> {
        self.link
    }

    /// Returns the draining connections, oldest first.
    pub fn draining(&self) -> impl Iterator<Item = ConnectionId> + '_ {
        self.draining.iter().copied()
    }

    /// Returns the boot ID of the peer process that most recently had a link, even if that link has
    /// ended.
    pub const fn boot(&self) -> Option<u128> {
        self.boot
    }

    /// Returns the epoch (start count) of the peer process that most recently had a link.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Decides whether to admit a new connection. This does not modify the record, except to mark a
    /// probe as started if the verdict asks for a probe.
    pub fn judge(&mut self, candidate: &Candidate, now: Instant) -> Verdict {
        if self.boot == Some(candidate.boot) {
            return self.judge_same_boot(candidate);
        }
        self.judge_other_boot(candidate, now)
    }

    /// Applies admission rule 6 to a new connection from the peer process that was most recently
    /// admitted. The connection with the higher rank wins, so a half-open connection never blocks a
    /// new dial.
    fn judge_same_boot(&self, candidate: &Candidate) -> Verdict {
        match self.floor {
            Some(floor) if candidate.rank <= floor => {
                let detail = format!(
                    "generation {} does not outrank generation {}",
                    candidate.rank.generation, floor.generation
                );
                refuse(CloseCode::Superseded, detail)
            }
            _ => Verdict::Admit,
        }
    }

    /// Applies admission rules 5 and 7 to a connection from a new process of the peer. The
    /// connection is admitted if no earlier process is connected, or once the earlier process has
    /// failed to respond to a probe.
    fn judge_other_boot(&mut self, candidate: &Candidate, now: Instant) -> Verdict {
        let incumbents: Vec<_> = self.link().into_iter().chain(self.draining()).collect();
        if incumbents.is_empty() {
            return Verdict::Admit;
        }

        if candidate.epoch != 0 && candidate.epoch == self.epoch {
            let detail = format!("two processes have the same epoch {}", candidate.epoch);
            return refuse(CloseCode::DuplicateNode, detail);
        }
        if self.probing.is_some() {
            return refuse(
                CloseCode::Busy,
                "another connection from this node is being checked",
            );
        }
        if let Some(wait) = self.probe_wait(now) {
            let detail = "the connected process has just responded to a probe";
            let mut refusal = AdmissionRefusal::new(CloseCode::DuplicateNode, detail);
            refusal.retry_after = wait;
            return Verdict::Refuse(refusal);
        }

        self.probing = Some(incumbents.clone());
        Verdict::Probe { incumbents }
    }

    /// Returns how long to wait before the currently connected process may be probed again, or
    /// `None` if it may be probed now.
    fn probe_wait(&self, now: Instant) -> Option<Duration> {
        let since = now.saturating_duration_since(self.answered_at?);
        if since >= PROBE_INTERVAL {
            return None;
        }
        Some(PROBE_INTERVAL - since)
    }

    /// Records the outcome of the probe. Returns the connections that must now be closed with
    /// `REPLACED`.
    pub fn probe_ended(&mut self, outcome: ProbeOutcome, now: Instant) -> Vec<ConnectionId> {
        let probed = self.probing.take().unwrap_or_default();
        match outcome {
            ProbeOutcome::Answered => {
                self.answered_at = Some(now);
                Vec::new()
            }
            ProbeOutcome::Silent => {
                // Keep connections adopted during the probe. They may be the incumbent's redial.
                let mut replaced = Vec::new();
                if let Some(link) = self.link
                    && probed.contains(&link)
                {
                    self.link = None;
                    replaced.push(link);
                }
                replaced.extend(
                    self.draining
                        .extract_if(.., |connection| probed.contains(connection)),
                );
                replaced
            }
        }
    }

    /// Removes and returns all of the peer's connections. The caller must close them.
    #[must_use = "the connections must be closed"]
    pub fn clear(&mut self) -> Vec<ConnectionId> {
        let link = self.link.take();
        link.into_iter().chain(self.draining.drain(..)).collect()
    }

    /// Makes an admitted connection the active connection (the link) to the peer. Returns the
    /// previous link, which is now draining.
    ///
    /// Call this only after [`PeerRecord::judge`] has returned [`Verdict::Admit`], and without
    /// releasing the lock in between.
    pub fn adopt(&mut self, candidate: &Candidate) -> Option<ConnectionId> {
        self.boot = Some(candidate.boot);
        self.epoch = candidate.epoch;
        // Keep counting across the peer's restarts, so that this node never reuses a generation.
        self.generation_max = self.generation_max.max(candidate.rank.generation);
        self.floor = Some(candidate.rank);

        let previous = self.link.replace(candidate.connection)?;
        self.draining.push(previous);
        Some(previous)
    }

    /// Records a new connection as draining. Use this for a connection that was outranked by
    /// another connection from the same process, but that may already carry calls.
    pub fn adopt_draining(&mut self, candidate: &Candidate) {
        self.generation_max = self.generation_max.max(candidate.rank.generation);
        self.draining.push(candidate.connection);
    }

    /// Marks the active connection as draining and returns its ID. The peer is left without an
    /// active connection.
    #[must_use = "the connection has to drain"]
    pub fn retire(&mut self) -> Option<ConnectionId> {
        let link = self.link.take()?;
        self.draining.push(link);
        Some(link)
    }

    /// Removes and returns the oldest draining connection if too many connections are draining. The
    /// caller must close the returned connection.
    pub fn overflow(&mut self) -> Option<ConnectionId> {
        if self.draining.len() <= DRAINING_MAX {
            return None;
        }
        Some(self.draining.remove(0))
    }

    /// Removes a connection that has ended. Returns `true` if it was the active connection to the
    /// peer.
    pub fn lost(&mut self, connection: ConnectionId) -> bool {
        self.draining.retain(|draining| *draining != connection);

        let was_link = self.link == Some(connection);
        if was_link {
            self.link = None;
        }
        was_link
    }

    /// Forgets the last probe, so that a node that an operator has restored may take over immediately.
    pub const fn forget(&mut self) {
        self.answered_at = None;
    }
}

fn refuse(code: CloseCode, detail: impl Into<String>) -> Verdict {
    Verdict::Refuse(AdmissionRefusal::new(code, detail))
}

#[cfg(test)]
mod tests;
