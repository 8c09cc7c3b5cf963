//! Shard families, which map each key to one of a fixed set of groups.

use std::num::NonZeroU32;

use crate::data::shard_hash::shard_hash;
use crate::{GroupName, InvalidGroupName};

/// The maximum number of shards in a family. 65,536 is more groups than one process can run, and
/// still few enough to list.
const SHARDS_MAX: u32 = 1 << 16;

/// A set of groups that partition a key space. For example, `orders` with 32 shards consists of the
/// groups `orders/0` to `orders/31`.
///
/// The shard count is part of the data layout: changing it moves most keys to a different shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ShardFamily {
    name: String,
    shards: NonZeroU32,
}

/// An error from creating a [`ShardFamily`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NewFamilyError {
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidGroupName),
    /// The shard count is out of range.
    #[error(transparent)]
    Count(#[from] InvalidShardCount),
}

/// A shard count outside the range 1 to 65,536.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("family {family} cannot have {count} shards; it must have 1 to 65536")]
#[non_exhaustive]
pub struct InvalidShardCount {
    /// The family's name.
    pub family: String,
    /// The requested shard count.
    pub count: u32,
}

/// The error returned when a shard number is beyond the last shard of a family.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("family {family} has no shard {shard}; its last one is {last}")]
#[non_exhaustive]
pub struct ShardOutOfRange {
    /// The family's name.
    pub family: String,
    /// The requested shard number.
    pub shard: u32,
    /// The family's highest shard number.
    pub last: u32,
}

impl ShardFamily {
    /// Creates a family of `shards` groups, from 1 to 65,536.
    ///
    /// # Errors
    ///
    /// Returns a [`NewFamilyError`] if the name or the shard count is invalid.
    pub fn new(name: &str, shards: u32) -> Result<Self, NewFamilyError> {
        GroupName::single(name)?;
        match NonZeroU32::new(shards) {
            Some(shards) if shards.get() <= SHARDS_MAX => Ok(Self {
                name: name.to_owned(),
                shards,
            }),
            _ => Err(NewFamilyError::Count(InvalidShardCount {
                family: name.to_owned(),
                count: shards,
            })),
        }
    }

    /// Returns the family's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of shards.
    pub const fn shards(&self) -> u32 {
        self.shards.get()
    }

    /// Returns the shard that holds `key`, which is a stable hash of the key modulo the number of
    /// shards.
    ///
    /// The result never changes for a given key and shard count.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the remainder of a division by a u32 fits in a u32"
    )]
    pub fn shard_of(&self, key: &[u8]) -> u32 {
        (shard_hash(key) % u64::from(self.shards.get())) as u32
    }

    /// Returns the name of the group that holds `key`.
    pub fn group_of(&self, key: &[u8]) -> GroupName {
        GroupName::of_shard(&self.name, self.shard_of(key))
    }

    /// Returns the name of the group for `shard`.
    ///
    /// # Errors
    ///
    /// Returns [`ShardOutOfRange`] if the family has no such shard.
    pub fn group(&self, shard: u32) -> Result<GroupName, ShardOutOfRange> {
        let last = self.shards() - 1;
        if shard > last {
            return Err(ShardOutOfRange {
                family: self.name.clone(),
                shard,
                last,
            });
        }
        Ok(GroupName::of_shard(&self.name, shard))
    }

    /// Returns the names of all groups in the family, in shard order.
    pub fn groups(&self) -> impl Iterator<Item = GroupName> + '_ {
        (0..self.shards()).map(|shard| GroupName::of_shard(&self.name, shard))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the shards of some keys against fixed values. These values must never change, or
    /// existing keys would map to different groups.
    #[test]
    fn key_to_shard_mapping_is_stable() {
        let orders = ShardFamily::new("orders", 32).unwrap();
        let shards = [b"a", b"b", b"c", b"d", b"e"].map(|key| orders.shard_of(key));
        assert_eq!(shards, [23, 16, 10, 21, 7]);
        // The low byte of the empty key's hash is 0xaf, and 0xaf modulo 32 is 15.
        assert_eq!(orders.shard_of(b""), 15);
        assert_eq!(orders.group_of(b"order-4711").to_string(), "orders/25");
    }

    #[test]
    fn keys_are_spread() {
        for shards in [2, 3, 16, 100] {
            let family = ShardFamily::new("user", shards).unwrap();
            let mut found = vec![0_u32; shards as usize];
            let keys = 1_000 * shards;
            for key in 0..keys {
                found[family.shard_of(format!("user-{key}").as_bytes()) as usize] += 1;
            }
            // The mean is 1,000 with a standard deviation of about 32, so 20% is six deviations.
            assert!(
                found.iter().all(|count| (800..=1_200).contains(count)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn shard_count_and_name_are_validated() {
        assert_eq!(ShardFamily::new("a", 1).unwrap().shard_of(b"key"), 0);
        assert!(ShardFamily::new("a", SHARDS_MAX).is_ok());
        for count in [0, SHARDS_MAX + 1] {
            let error = ShardFamily::new("a", count).unwrap_err();
            assert!(matches!(error, NewFamilyError::Count(error) if error.count == count));
        }
        let error = ShardFamily::new("A", 1).unwrap_err();
        assert!(matches!(error, NewFamilyError::Name(error) if error.name == "A"));
    }

    #[test]
    fn a_shard_out_of_range_is_named() {
        let family = ShardFamily::new("user", 4).unwrap();
        assert_eq!(family.group(3).unwrap().to_string(), "user/3");
        let error = family.group(4).unwrap_err();
        assert_eq!(
            error.to_string(),
            "family user has no shard 4; its last one is 3"
        );
        let names: Vec<_> = family.groups().map(|group| group.to_string()).collect();
        assert_eq!(names, ["user/0", "user/1", "user/2", "user/3"]);
    }
}
