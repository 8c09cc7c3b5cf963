//! Formats 1 and 2 of a shard's entries, which nothing writes any more.
//!
//! A log still has such entries after an upgrade, and a node on 0.1.6 may propose one. **They must
//! replay to the state that they led to originally**, so never change these rules. A snapshot in these
//! formats only lacks some values, which the [tables](crate::shard::tables) read as their defaults.

use std::num::NonZeroU64;

use super::Time;
use crate::shard::pace::Pace;

/// The version of a command in format 1, whose header is followed directly by the value.
pub(super) const PLAIN: u8 = 2;

/// The version of a command in format 2. It is laid out like one in format 3, except that its time is a
/// single number.
pub(super) const EXTENDED: u8 = 3;

/// Returns the version of an old command that has `flags`. Tests build such commands.
pub(super) const fn version(flags: u8) -> u8 {
    if flags == 0 { PLAIN } else { EXTENDED }
}

/// Interprets the time in a stamp of format 2, in microseconds since 1970.
pub(super) fn stamped_time(micros: u64) -> Time {
    NonZeroU64::new(micros).map_or(Time::None, Time::Plain)
}

/// Returns the time to which a stamp of format 2 moves a shard that has the pace `pace`.
///
/// Such a stamp is ignored once the shard uses format 3. A new leader may have stamped the entry before it
/// knew of the switch.
pub(in crate::shard) const fn applied_time(time: NonZeroU64, pace: Option<&Pace>) -> Option<u64> {
    match pace {
        None => Some(time.get()),
        Some(_) => None,
    }
}
