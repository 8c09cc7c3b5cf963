//! The use of a limited resource.

/// How much of a limited resource is in use, such as a disk's inodes or a container's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The amount that is in use.
    pub used: u64,
    /// The amount at which the resource runs out.
    pub limit: u64,
}

impl Usage {
    /// Describes a resource of which `used` out of `limit` is in use.
    pub const fn new(used: u64, limit: u64) -> Self {
        Self { used, limit }
    }

    /// Returns the amount that is left.
    pub const fn free(self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}
