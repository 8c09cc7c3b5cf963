//! Protocol versions and how two nodes negotiate one (PROTOCOL.md, V clauses).

/// The highest protocol version that this crate supports.
///
/// All protocol changes between two releases share one version. PROTOCOL.md lists them.
pub const PROTOCOL_VERSION: u16 = 10;

/// The version of the Raft message format. Each protocol version has one such format, and this is
/// the format for the highest protocol version that this build supports.
///
/// Each node sends this number in the handshake. A peer that uses a different message format for
/// the same protocol version is refused.
pub const RAFT_WIRE_VERSION: u16 = raft_wire_of(PROTOCOL_VERSION);

/// Returns the version of the Raft message format that belongs to a protocol version. The two
/// version numbers are always equal, so changing the Raft message format requires a new protocol
/// version, and vice versa.
pub const fn raft_wire_of(version: u16) -> u16 {
    // Protocol rule V3: each protocol version has its own Raft message version.
    version
}

/// Returns whether the handshake and the Control lane of this protocol version carry ages.
pub(crate) const fn has_ages(version: u16) -> bool {
    version >= 10
}

/// An inclusive range of protocol versions that a node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    min: u16,
    max: u16,
}

impl Versions {
    /// The versions that this crate supports: [`PROTOCOL_VERSION`] and the version before it.
    pub const SPOKEN: Self = Self {
        // Protocol rule V4: supporting the previous version allows a rolling upgrade.
        min: PROTOCOL_VERSION - 1,
        max: PROTOCOL_VERSION,
    };

    /// Creates the range from `min` to `max` inclusive, or returns `None` if `min > max`.
    pub const fn new(min: u16, max: u16) -> Option<Self> {
        if min <= max {
            Some(Self { min, max })
        } else {
            None
        }
    }

    /// Returns the lowest version in the range.
    pub const fn min(self) -> u16 {
        self.min
    }

    /// Returns the highest version in the range.
    pub const fn max(self) -> u16 {
        self.max
    }

    /// Returns whether `version` is in the range.
    pub const fn contains(self, version: u16) -> bool {
        self.min <= version && version <= self.max
    }

    /// Returns the highest protocol version that both this range and the peer's range `low..=high`
    /// contain, or `None` if the ranges do not overlap. The peer's range may be empty
    /// (`low > high`).
    pub const fn common(self, low: u16, high: u16) -> Option<u16> {
        let highest = if self.max < high { self.max } else { high };
        if self.contains(highest) && low <= highest {
            Some(highest)
        } else {
            None
        }
    }
}

impl std::fmt::Display for Versions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.min == self.max {
            write!(f, "version {}", self.max)
        } else {
            write!(f, "versions {} to {}", self.min, self.max)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn versions(min: u16, max: u16) -> Versions {
        Versions::new(min, max).unwrap()
    }

    /// Protocol rule V1: pins the protocol version that the expected wire bytes and frame order in
    /// the tests were written for.
    #[test]
    fn golden_version() {
        assert_eq!(PROTOCOL_VERSION, 10);
    }

    /// Protocol rule V4: a release supports its own protocol version and the previous one.
    #[test]
    fn current_and_previous_versions_are_supported() {
        assert_eq!((Versions::SPOKEN.min(), Versions::SPOKEN.max()), (9, 10));
        assert_eq!(Versions::new(4, 3), None);
    }

    /// Protocol rule V3: each protocol version announces the matching Raft message version.
    #[test]
    fn raft_wire_version_equals_protocol_version() {
        assert_eq!((raft_wire_of(9), raft_wire_of(10)), (9, 10));
    }

    /// Protocol rule V3: negotiation picks the highest version that both sides support.
    #[test]
    fn highest_common_version_is_chosen() {
        let table = [
            (versions(3, 3), (3, 3), Some(3)),
            (versions(3, 3), (3, 4), Some(3)),
            (versions(3, 4), (3, 3), Some(3)),
            (versions(3, 4), (3, 4), Some(4)),
            (versions(3, 4), (4, 5), Some(4)),
            (versions(4, 5), (3, 4), Some(4)),
            (versions(3, 9), (5, 6), Some(6)),
            (versions(5, 6), (3, 9), Some(6)),
            (versions(3, 4), (5, 6), None),
            (versions(5, 6), (3, 4), None),
            (versions(3, 3), (4, u16::MAX), None),
            (versions(3, 3), (0, 2), None),
            // An inverted range is empty.
            (versions(3, 3), (3, 2), None),
            (versions(3, 4), (4, 3), None),
            (versions(0, u16::MAX), (u16::MAX, 0), None),
        ];
        for (mine, (low, high), common) in table {
            assert_eq!(mine.common(low, high), common, "{mine}, {low} to {high}");
        }
        assert_eq!(versions(3, 3).to_string(), "version 3");
        assert_eq!(versions(3, 4).to_string(), "versions 3 to 4");
    }

    proptest! {
        /// Protocol rule V3: both sides pick the same version, and it is the highest one in both
        /// ranges.
        #[test]
        fn both_sides_choose_the_same_version(a: u16, b: u16, c: u16, d: u16) {
            let one = versions(a.min(b), a.max(b));
            let other = versions(c.min(d), c.max(d));
            let common = one.common(other.min, other.max);
            prop_assert_eq!(common, other.common(one.min, one.max));
            let both = |version: u16| one.contains(version) && other.contains(version);
            match common {
                Some(common) => {
                    prop_assert!(both(common));
                    prop_assert!(common == u16::MAX || !both(common + 1));
                }
                None => prop_assert!(!both(one.min.max(other.min))),
            }
        }
    }
}
