//! The stamp that a shard's leader writes into each command. The [`Pace`](super::pace::Pace) turns
//! those stamps into the shard's time.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use quicraft_manager::{ClockReading, Meta, MetaState, Stamper};
use quicraft_transport::GroupId;
use tokio::time::Instant;

use super::entry::{Command, Format, Parts, Stamp, Time};
use super::pace::{Reading, SLEW};
use super::state::{Latest, Published};
use crate::micros::{TIME_MAX, micros_of};

/// Returns whether every node of `cluster` can read times and request IDs. A release is recorded
/// only once all nodes use protocol version 6.
pub(super) const fn has_time(cluster: &MetaState) -> bool {
    cluster.release.is_some()
}

/// Returns a number that changes whenever a shard may have lost commands, or 0 if that has never
/// happened. It is the short ID of the cluster, plus the ID of the shard's latest repair.
pub(super) fn era_of(cluster: &MetaState, group: GroupId) -> u64 {
    let repair = cluster.operations.repaired.get(&group.get());
    if repair.is_none() && !cluster.is_restored {
        return 0;
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "the short ID is the low half"
    )]
    let short_id = cluster.uid as u64;
    let repair_id = repair.map_or(0, |repair| repair.operation);
    // The sum must not be 0, which would mean that nothing has been lost.
    short_id.wrapping_add(repair_id).max(1)
}

fn micros_in(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Estimates the time that a shard had at a recent `instant` on any of its replicas, from the `latest`
/// entry and a new `reading` of this node's clock. If the two disagree, the later time counts.
pub(super) fn estimate(latest: &Latest, reading: ClockReading, instant: Instant) -> u64 {
    let age = micros_in(instant.elapsed());
    let elapsed = micros_in(latest.at.elapsed());
    let counted = latest.header.time.saturating_add(elapsed);
    // The leader may know that a majority agrees, even if this node does not.
    let reading = Reading {
        is_agreed: true,
        ..convert(reading)
    };
    let current = counted.max(latest.header.current_pace().advance(reading).time);
    current.saturating_sub(age)
}

/// Stamps the commands of one replica.
#[derive(Debug)]
pub(super) struct ShardClock {
    state: Arc<Published>,
    meta: Meta,
    /// The ID of this node's monotonic clock.
    clock_id: u64,
    /// A cache of [`has_time`], which never becomes `false` again.
    has_time: AtomicBool,
    group: GroupId,
    /// The longest time without an applied entry that does not count as an outage.
    silence_max: Duration,
}

impl ShardClock {
    pub(super) const fn new(
        state: Arc<Published>,
        meta: Meta,
        clock_id: u64,
        group: GroupId,
        silence_max: Duration,
    ) -> Self {
        Self {
            state,
            meta,
            clock_id,
            has_time: AtomicBool::new(false),
            group,
            silence_max,
        }
    }

    /// Returns whether the shard's commands get a time.
    pub(super) fn is_running(&self) -> bool {
        if self.has_time.load(Ordering::Relaxed) {
            return true;
        }
        let is_running = self.state.latest().header.has_time() || has_time(&self.meta.state());
        self.has_time.fetch_or(is_running, Ordering::Relaxed);
        is_running
    }

    /// Returns whether the shard's time was last set by another leader, or before a restart.
    pub(super) fn is_inherited(&self) -> bool {
        let pace = self.state.latest().header.pace;
        pace.is_some_and(|pace| pace.clock_id != self.clock_id)
    }

    /// Returns the time that a command would get if it was stamped with `reading`.
    pub(super) fn at(&self, reading: ClockReading) -> u64 {
        match self.state.latest().header.pace {
            Some(pace) => pace.advance(convert(reading)).time,
            None => self.plain_time(reading.time).get(),
        }
    }

    /// Returns the time for a stamp in format 2. That format has no `Pace`, so the leader itself
    /// must keep the time advancing if the clocks of a majority are set back.
    fn plain_time(&self, now: SystemTime) -> NonZeroU64 {
        let latest = self.state.latest();
        let elapsed = micros_in(latest.at.elapsed());
        let slowest_step = elapsed - elapsed / SLEW;
        let steady = latest.header.time.saturating_add(slowest_step);
        let time = micros_of(now).max(steady).min(TIME_MAX);
        NonZeroU64::new(time).unwrap_or(NonZeroU64::MIN)
    }

    /// Stamps a command in the highest format that its proposer, the shard or this node knows of.
    /// `reading` is the time for format 3 and later, and `now` is the time for format 2.
    fn stamp(&self, command: Command, now: SystemTime, reading: Option<Reading>) -> Command {
        let Some(parts) = command.parts() else {
            return command;
        };
        let latest = self.state.latest();
        let cluster = self.meta.state();
        let known_format = latest.header.format().max(Format::of(cluster.protocol));
        let format = parts.format.max(known_format);
        let reading = reading.filter(|_| format >= Format::Paced);
        let (format, time) = match reading {
            Some(reading) => (format, Time::Paced(reading)),
            None => (Format::Basic, Time::Plain(self.plain_time(now))),
        };
        let silence = reading.and_then(|reading| latest.header.pace?.age_at(reading));

        let era = era_of(&cluster, self.group);
        // After a restart, the cluster state may not have reached the shard's latest repair yet. The
        // recorded era is then slightly ahead, whereas that of another cluster is far away.
        let recorded_lead = latest.header.cluster.wrapping_sub(era);
        let is_recorded = recorded_lead <= u64::from(u32::MAX);

        let request = parts.origin.request;
        let stamp = Stamp {
            time,
            cluster: if is_recorded { 0 } else { era },
            ids_max: request.map(|request| latest.requests.ids_in(request.bytes_max)),
            is_serving: silence.is_some_and(|silence| silence <= micros_in(self.silence_max)),
        };
        Command::new(Parts {
            format,
            stamp,
            ..parts
        })
    }
}

fn convert(reading: ClockReading) -> Reading {
    Reading {
        time: micros_of(reading.time).clamp(1, TIME_MAX),
        uncertainty: micros_in(reading.uncertainty),
        is_agreed: reading.is_agreed,
        clock_id: reading.clock_id,
        uptime: micros_in(reading.uptime),
    }
}

/// The manager's handle to a shard's clock.
pub(super) struct ShardStamper(pub(super) Arc<ShardClock>);

impl Stamper<Command> for ShardStamper {
    /// Also returns `true` for an extended command, which proves that its proposer knows of a
    /// release, even if this node does not.
    fn wants_time(&self, command: &Command) -> bool {
        self.0.is_running() || command.is_extended()
    }

    fn stamp(&self, command: Command, now: SystemTime) -> Command {
        self.0.stamp(command, now, None)
    }

    fn stamp_reading(&self, command: Command, reading: ClockReading) -> Command {
        self.0.stamp(command, reading.time, Some(convert(reading)))
    }
}
