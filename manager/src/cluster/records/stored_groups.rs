//! The set of groups for which a node may have data.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rangemap::RangeInclusiveMap;

use crate::GroupName;
use crate::data::meta::named::{named_id, named_number};

/// The IDs and names of some groups. Consecutive named shards form one range, because the whole set is
/// written to disk whenever a shard is created or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct StoredGroups {
    /// The name of the set that each named shard belongs to, by number.
    named: RangeInclusiveMap<u32, String>,
    others: BTreeMap<u64, GroupName>,
}

impl StoredGroups {
    pub(super) fn insert(&mut self, id: u64, name: GroupName) {
        self.remove(id);
        match name.shard().filter(|&number| named_id(number) == id) {
            Some(number) => self.insert_named(&name, number..=number),
            None => drop(self.others.insert(id, name)),
        }
    }

    /// Adds the named shards with these `numbers`, which must not be empty, to the family of `set`.
    pub(super) fn insert_named(&mut self, set: &GroupName, numbers: RangeInclusive<u32>) {
        self.named.insert(numbers, set.family().to_owned());
    }

    pub(in crate::cluster) fn remove(&mut self, id: u64) {
        self.others.remove(&id);
        if let Some(number) = named_number(id) {
            self.named.remove(number..=number);
        }
    }

    pub(in crate::cluster) fn contains(&self, id: u64) -> bool {
        self.others.contains_key(&id)
            || named_number(id).is_some_and(|number| self.named.contains_key(&number))
    }

    /// Returns the ranges of named shards, each with its set.
    pub(super) fn named(&self) -> impl Iterator<Item = (&RangeInclusive<u32>, &String)> {
        self.named.iter()
    }

    /// Returns the groups that are not named shards, by ID.
    pub(super) const fn others(&self) -> &BTreeMap<u64, GroupName> {
        &self.others
    }

    /// Returns all groups, by ID.
    pub(super) fn all(&self) -> BTreeMap<u64, GroupName> {
        let named = self.named().flat_map(|(numbers, set)| {
            let shard = move |number| (named_id(number), GroupName::of_shard(set, number));
            numbers.clone().map(shard)
        });
        self.others.clone().into_iter().chain(named).collect()
    }
}

impl Extend<(u64, GroupName)> for StoredGroups {
    fn extend<I: IntoIterator<Item = (u64, GroupName)>>(&mut self, groups: I) {
        for (id, name) in groups {
            self.insert(id, name);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_map(
            steps in prop::collection::vec((0..8_u32, prop::option::of(("[ab]", 0..2_u32))), 0..40),
        ) {
            let mut groups = StoredGroups::default();
            let mut expected = BTreeMap::new();
            for (offset, change) in steps {
                // The numbers wrap around, so that they include the highest one.
                let number = offset.wrapping_sub(2);
                let id = named_id(number);
                if let Some((set, mismatch)) = change {
                    let name = GroupName::of_shard(&set, number ^ mismatch);
                    groups.insert(id, name.clone());
                    expected.insert(id, name);
                } else {
                    groups.remove(id);
                    expected.remove(&id);
                }
                prop_assert_eq!(groups.contains(id), expected.contains_key(&id));
                prop_assert_eq!(&groups.all(), &expected);
            }
        }
    }
}
