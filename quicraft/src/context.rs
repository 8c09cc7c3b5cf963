//! The facts about a command that are the same on every replica.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use quicraft_manager::GroupName;

use crate::micros::{TIME_MAX, micros_of, time_of};

/// The circumstances in which a command is applied, a timer fires or a state is upgraded. They are
/// the same on every node, and whenever the log is replayed. May be cloned cheaply.
///
/// ```
/// use std::time::SystemTime;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Draws {
///     winners: Vec<(SystemTime, u64)>,
/// }
///
/// impl quicraft::StateMachine for Draws {
///     /// The number of tickets.
///     type Command = u64;
///     type Response = ();
///
///     fn apply_with_context(&mut self, tickets: u64, context: &quicraft::Context) {
///         let winner = context.seed() % tickets.max(1);
///         self.winners.push((context.time(), winner));
///     }
/// }
/// ```
///
/// # Unit tests
///
/// To test a state machine without a cluster, build a context and call its methods directly:
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use quicraft::{Context, StateMachine};
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Lease { expires: Option<SystemTime> }
/// # impl StateMachine for Lease {
/// #     type Command = ();
/// #     type Response = ();
/// #     fn apply_with_context(&mut self, (): (), context: &Context) {
/// #         let seconds = if context.release() < 2 { 10 } else { 30 };
/// #         self.expires = Some(context.time() + Duration::from_secs(seconds));
/// #     }
/// # }
///
/// let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_900_000_000);
/// let context = Context::default().with_time(now).with_release(2);
///
/// let mut lease = Lease::default();
/// lease.apply_with_context((), &context);
/// assert_eq!(lease.expires, Some(now + Duration::from_secs(30)));
/// ```
#[derive(Clone, Debug)]
pub struct Context {
    pub(crate) shard: Arc<GroupName>,
    pub(crate) index: u64,
    pub(crate) release: u64,
    /// Microseconds since 1970, or 0 if the shard has no time.
    pub(crate) time: u64,
    /// Microseconds since 1970, or 0 if the shard has never been restored.
    pub(crate) restored_at: u64,
    /// A random number that only the nodes know, or `None` in a format before 4.
    pub(crate) secret: Option<Secret>,
}

/// A key for [`Context::seed`], which must not appear in logs.
#[derive(Clone, Copy)]
pub(crate) struct Secret(pub(crate) u64);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// Returns a context with the index 0, the release 0, and the start of 1970 as its time. It serves
/// as the start of [a context for a unit test](Context#unit-tests), and as a placeholder for a field
/// that [`observe`](crate::StateMachine::observe) fills in.
impl Default for Context {
    fn default() -> Self {
        Self {
            shard: Arc::new(GroupName::meta()),
            index: 0,
            release: 0,
            time: 0,
            restored_at: 0,
            secret: None,
        }
    }
}

impl Context {
    /// Sets the [time](Self::time), for a [unit test](Context#unit-tests). It is rounded up to a
    /// microsecond, and limited to the years 1970 to 9999.
    #[must_use]
    pub fn with_time(mut self, time: SystemTime) -> Self {
        self.time = micros_of(time).min(TIME_MAX);
        self
    }

    /// Sets the [release](Self::release), for a [unit test](Context#unit-tests).
    #[must_use]
    pub const fn with_release(mut self, release: u64) -> Self {
        self.release = release;
        self
    }

    /// Sets the [log index](Self::index), for a [unit test](Context#unit-tests).
    #[must_use]
    pub const fn with_index(mut self, index: u64) -> Self {
        self.index = index;
        self
    }

    /// Returns the name of the shard, such as `counters/7`.
    pub fn shard(&self) -> &GroupName {
        &self.shard
    }

    /// Returns the command's index in the shard's log. Later commands have higher indexes, but not
    /// every index belongs to a command. Indexes go back when a backup is restored, and may go back
    /// in a [repair](crate::Node::repair).
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Returns the [release](crate::NodeBuilder::release) that was active when the command first
    /// ran. A newer release must apply the command exactly as this release did.
    pub const fn release(&self) -> u64 {
        self.release
    }

    /// Returns the time at which the leader accepted the command. Within a shard, each command and
    /// each timer gets a later time than the previous one, by at least a microsecond.
    ///
    /// The leader uses the time that a majority of the nodes agrees on, so a minority of wrong
    /// clocks cannot move it forward. Unless a majority of the clocks jumps forward, the time passes
    /// at most 1 % faster than real time, so a lease does not end early. It may instead fall behind
    /// the clocks if a node starts while they disagree, and then catches up at that rate.
    pub fn time(&self) -> SystemTime {
        time_of(self.time)
    }

    /// Returns a random number that differs for each command and each timer. Clients cannot predict
    /// it, unless the cluster has not finished an upgrade of Quicraft (see `docs/upgrading.md`). It
    /// follows from the shard's log and snapshots, and has too few bits for a key.
    pub fn seed(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.index.to_le_bytes());
        hasher.update(&self.time.to_le_bytes());
        hasher.update(self.shard.to_string().as_bytes());
        if let Some(Secret(secret)) = self.secret {
            hasher.update(&secret.to_le_bytes());
        }
        let mut seed = [0; 8];
        hasher.finalize_xof().fill(&mut seed);
        u64::from_le_bytes(seed)
    }

    /// Returns a number that is higher for each later command and timer of this shard. Give it to
    /// the holder of a lock, so that other systems can refuse an earlier holder.
    ///
    /// The token is derived from the [time](Self::time). Unlike a counter in the state, it
    /// therefore keeps rising after a backup has been restored, provided that the clocks of the new
    /// cluster are not behind those of the old one.
    pub fn fencing_token(&self) -> u64 {
        self.time.max(self.index)
    }

    /// Returns the time of the shard's first log entry since the cluster was last
    /// [restored](crate::NodeBuilder::restore) or [recovered](crate::NodeBuilder::recover), or the
    /// shard was [repaired](crate::Node::repair). Returns `None` if that has never happened. When this
    /// value changes, clients may know of commands that the state has lost.
    ///
    /// A restore is not recorded if the old cluster had no [time](Self::time) yet.
    pub fn restored_at(&self) -> Option<SystemTime> {
        if self.restored_at == 0 {
            return None;
        }
        Some(time_of(self.restored_at))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn built_context_has_the_chosen_values_within_the_range_of_times() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_900_000_000);
        let context = Context::default()
            .with_time(now)
            .with_release(2)
            .with_index(7);
        assert_eq!(context.time(), now);
        assert_eq!(context.release(), 2);
        assert_eq!(context.index(), 7);

        let too_late = time_of(TIME_MAX) + Duration::from_micros(1);
        assert_eq!(context.with_time(too_late).fencing_token(), TIME_MAX);
    }
}
