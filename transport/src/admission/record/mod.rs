//! Admission rules 4 to 7, which use a peer's history to decide which of its connections is the
//! link.
//!
//! There is one record per peer, regardless of which side dialled. The dialer applies the rules at
//! `Welcome`, and the acceptor at `Hello` and again at `Confirm`.
//!
//! When a new process connects with the ID of a connected one (the incumbent), the incumbent is
//! probed. If it responds, it is not probed again for a second, so that repeated attempts cannot
//! keep it busy. A failed probe starts no such pause, because a node that crashes again within that
//! second must also be admitted. Two processes with the same non-zero epoch are duplicates, so no
//! probe is needed. Epoch 0 means that nothing is persisted, so the probe decides.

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

/// The priority of a connection between the same two incarnations. The higher rank wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Rank {
    /// The dialer's dial counter.
    pub generation: u64,
    /// Whether the dialer has the smaller node ID. Breaks the tie between simultaneous dials.
    pub dialer_is_smaller: bool,
}

/// A new connection that may become the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The connection's ID.
    pub connection: ConnectionId,
    /// The peer's boot ID.
    pub boot: u128,
    /// The peer's epoch.
    pub epoch: u64,
    /// The connection's rank among those between the same two incarnations.
    pub rank: Rank,
}

/// The decision about a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The candidate may become the link.
    Admit,
    /// The candidate is refused.
    Refuse(AdmissionRefusal),
    /// Probe the incumbent, report the outcome to the record, and check the candidate again.
    Probe {
        /// The incumbent's connections. A response on any of them counts.
        incumbents: Vec<ConnectionId>,
    },
}

/// The outcome of a liveness probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The incumbent responded to the ping.
    Answered,
    /// The incumbent did not respond in time, or its connections were lost.
    Silent,
}

/// The admission history of one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerRecord {
    /// The highest epoch ever admitted.
    epoch_max: u64,
    /// The boot ID that the fields below refer to.
    boot: Option<u128>,
    /// The rank of the most recently adopted connection, even if it has ended.
    floor: Option<Rank>,
    /// The highest generation seen for this boot on any connection.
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

    /// Returns the generation for this node's next dial, which is one more than the highest seen.
    pub const fn next_generation(&mut self) -> u64 {
        self.generation_max += 1;
        self.generation_max
    }

    /// Records the generation of a connection, whether or not it is admitted.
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

    /// Returns the highest epoch admitted so far.
    pub const fn epoch_max(&self) -> u64 {
        self.epoch_max
    }

    /// Decides whether to admit a candidate. The only state change is to record that a probe has
    /// started.
    pub fn judge(&mut self, candidate: &Candidate, now: Instant) -> Verdict {
        if candidate.epoch < self.epoch_max {
            let detail = format!(
                "epoch {} is older than epoch {}",
                candidate.epoch, self.epoch_max
            );
            return refuse(CloseCode::StaleIncarnation, detail);
        }
        if self.boot == Some(candidate.boot) {
            return self.judge_same_boot(candidate);
        }
        self.judge_other_boot(candidate, now)
    }

    /// Rule 6: only the rank decides, so a half-open connection never beats a new dial.
    fn judge_same_boot(&self, candidate: &Candidate) -> Verdict {
        match self.floor {
            Some(floor) if candidate.rank <= floor => {
                let (late, first) = (candidate.rank.generation, floor.generation);
                let detail = format!("generation {late} does not outrank generation {first}");
                refuse(CloseCode::Superseded, detail)
            }
            _ => Verdict::Admit,
        }
    }

    /// Rules 5 and 7: a candidate of another boot is admitted if there is no incumbent, or after a
    /// failed probe.
    fn judge_other_boot(&mut self, candidate: &Candidate, now: Instant) -> Verdict {
        let incumbents: Vec<_> = self.link().into_iter().chain(self.draining()).collect();
        if incumbents.is_empty() {
            return Verdict::Admit;
        }
        if candidate.epoch != 0 && candidate.epoch == self.epoch_max {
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

    /// Returns the time until the incumbent may be probed again, or `None` if it may be probed now.
    fn probe_wait(&self, now: Instant) -> Option<Duration> {
        let since = now.saturating_duration_since(self.answered_at?);
        PROBE_INTERVAL
            .checked_sub(since)
            .filter(|wait| !wait.is_zero())
    }

    /// Records the outcome of the probe. Returns the connections that must now be closed with
    /// `REPLACED`.
    pub fn probe_ended(&mut self, outcome: ProbeOutcome, now: Instant) -> Vec<ConnectionId> {
        let asked = self.probing.take().unwrap_or_default();
        match outcome {
            ProbeOutcome::Answered => {
                self.answered_at = Some(now);
                Vec::new()
            }
            ProbeOutcome::Silent => {
                // Keep connections adopted during the probe. They may be the incumbent's redial.
                let link = self.link.take_if(|link| asked.contains(link));
                let draining = self.draining.extract_if(.., |known| asked.contains(known));
                link.into_iter().chain(draining).collect()
            }
        }
    }

    /// Removes and returns all of the peer's connections. The caller must close them.
    #[must_use = "the connections must be closed"]
    pub fn clear(&mut self) -> Vec<ConnectionId> {
        let link = self.link.take().into_iter();
        link.chain(self.draining.drain(..)).collect()
    }

    /// Makes an admitted candidate the link. Returns the previous link, which is now draining.
    ///
    /// Call this only after [`PeerRecord::judge`] has returned [`Verdict::Admit`] under the same
    /// lock.
    pub fn adopt(&mut self, candidate: &Candidate) -> Option<ConnectionId> {
        self.boot = Some(candidate.boot);
        self.epoch_max = self.epoch_max.max(candidate.epoch);
        // Keep counting across the peer's restarts, so that this node never reuses a generation.
        self.generation_max = self.generation_max.max(candidate.rank.generation);
        self.floor = Some(candidate.rank);
        let previous = self.link.replace(candidate.connection);
        self.draining.extend(previous);
        previous
    }

    /// Records a candidate as draining. It lost to another connection of the same boot, but may
    /// already carry calls.
    pub fn adopt_draining(&mut self, candidate: &Candidate) {
        self.generation_max = self.generation_max.max(candidate.rank.generation);
        self.draining.push(candidate.connection);
    }

    /// Starts draining the link without a replacement, and returns it.
    #[must_use = "the connection has to drain"]
    pub fn retire(&mut self) -> Option<ConnectionId> {
        let link = self.link.take();
        self.draining.extend(link);
        link
    }

    /// Removes and returns the oldest draining connection if there are too many. The caller must
    /// close it.
    pub fn overflow(&mut self) -> Option<ConnectionId> {
        (self.draining.len() > DRAINING_MAX).then(|| self.draining.remove(0))
    }

    /// Removes a connection that has ended. Returns whether it was the link.
    pub fn lost(&mut self, connection: ConnectionId) -> bool {
        self.draining.retain(|draining| *draining != connection);
        self.link.take_if(|link| *link == connection).is_some()
    }

    /// Forgets the peer's highest epoch, so that an operator can let a node restored from a backup
    /// connect.
    pub const fn forget(&mut self) {
        self.epoch_max = 0;
        self.answered_at = None;
    }
}

fn refuse(code: CloseCode, detail: impl Into<String>) -> Verdict {
    Verdict::Refuse(AdmissionRefusal::new(code, detail))
}

#[cfg(test)]
mod tests;
