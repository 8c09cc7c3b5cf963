//! The resources that can run out besides the bytes of a disk, and the levels at which a node warns of that.

use std::fmt;

use super::Usage;

/// A resource that a node needs, and whose use it compares with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Resource {
    /// The inodes of the node's fullest disk. The node warns at 90 % of them.
    Inodes,
    /// The memory in bytes that the process uses, or that it needs while it writes its snapshots if that is
    /// more. The limit is that of its control group or its machine, and is known only on Linux. The node
    /// warns at 90 % of it.
    Memory,
    /// The file descriptors of the process, which are counted only on Linux. The node warns at 80 % of the
    /// soft limit.
    Descriptors,
}

/// A warning ends only when the usage falls this many percentage points below the level at which
/// the warning begins.
const HYSTERESIS_PERCENT: u64 = 3;

impl Resource {
    /// Returns a short, stable name for use in metrics and logs.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Inodes => "inodes",
            Self::Memory => "memory",
            Self::Descriptors => "descriptors",
        }
    }

    /// Returns whether the node warns of `usage`. `was_low` is whether the warning is already
    /// active.
    pub(crate) fn is_low(self, usage: Usage, was_low: bool) -> bool {
        let level = match self {
            Self::Inodes | Self::Memory => 90,
            Self::Descriptors => 80,
        };
        let percent = if was_low {
            level - HYSTERESIS_PERCENT
        } else {
            level
        };
        u128::from(usage.used) * 100 >= u128::from(usage.limit) * u128::from(percent)
    }

    /// Describes `usage`, as in `410 of 512`.
    pub(super) fn amount(self, usage: Usage) -> String {
        match self {
            Self::Memory => format!(
                "{} of {} MiB with its next snapshots",
                usage.used >> 20,
                usage.limit >> 20
            ),
            Self::Inodes | Self::Descriptors => format!("{} of {}", usage.used, usage.limit),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Inodes => "inodes",
            Self::Memory => "memory",
            Self::Descriptors => "file descriptors",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_begins_at_its_level_and_ends_somewhat_below() {
        let is_low = |used, was_low| Resource::Memory.is_low(Usage::new(used, 100), was_low);
        assert_eq!([is_low(89, false), is_low(90, false)], [false, true]);
        assert_eq!([is_low(87, true), is_low(86, true)], [true, false]);
        assert!(!Resource::Inodes.is_low(Usage::new(1, u64::MAX), false));
    }
}
