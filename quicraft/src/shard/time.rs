//! The stamp that a shard's leader writes into each command. The [`Pace`](super::pace::Pace) turns
//! those stamps into the shard's time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quicraft_manager::internal::Stamper;
use quicraft_manager::{ClockReading, Meta, MetaState};
use quicraft_transport::GroupId;
use tokio::time::Instant;

use super::entry::{Command, Format, Parts, Stamp, Time};
use super::pace::Reading;
use super::state::{Latest, Published};
use crate::micros::{TIME_MAX, micros_of};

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
            group,
            silence_max,
        }
    }

    /// Returns whether the shard's time was last set by another leader, or before a restart.
    pub(super) fn is_inherited(&self) -> bool {
        let pace = self.state.latest().header.pace;
        pace.is_some_and(|pace| pace.clock_id != self.clock_id)
    }

    /// Returns the time that a command would get if it was stamped with `reading`.
    pub(super) fn at(&self, reading: ClockReading) -> u64 {
        let pace = self.state.latest().header.current_pace();
        pace.advance(convert(reading)).time
    }

    /// Stamps a command in the highest format that its proposer, the shard or this node knows of.
    fn stamp(&self, command: Command, reading: Reading) -> Command {
        let Some(parts) = command.parts() else {
            return command;
        };
        let latest = self.state.latest();
        let cluster = self.meta.state();
        let known_format = latest.header.format().max(Format::of(cluster.protocol));
        let format = parts.format.max(known_format);
        let silence = latest.header.pace.and_then(|pace| pace.age_at(reading));

        let era = era_of(&cluster, self.group);
        // After a restart, the cluster state may not have reached the shard's latest repair yet. The
        // recorded era is then slightly ahead, whereas that of another cluster is far away.
        let recorded_lead = latest.header.cluster.wrapping_sub(era);
        let is_recorded = recorded_lead <= u64::from(u32::MAX);

        let request = parts.origin.request;
        let stamp = Stamp {
            time: Time::Paced(reading),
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
    fn wants_time(&self, _: &Command) -> bool {
        true
    }

    /// The manager calls only [`Self::stamp_reading`], because a shard needs more than the time.
    fn stamp(&self, command: Command, _: SystemTime) -> Command {
        debug_assert!(false, "a command is stamped without a reading");
        command
    }

    fn stamp_reading(&self, command: Command, reading: ClockReading) -> Command {
        self.0.stamp(command, convert(reading))
    }
}
