//! The mapping from keys to groups.

/// Returns the ID of the group that stores `key`, given the total number of groups. Returns 0 if
/// `groups` is 0.
///
/// The ID is the first 8 bytes of the key's BLAKE3 hash, read as a little-endian integer, modulo
/// `groups`. This mapping is part of the storage format. Changing the function or the number of
/// groups would send lookups of existing keys to the wrong group.
pub fn group_of(key: &[u8], groups: u64) -> u64 {
    let hash = blake3::hash(key);
    let first = hash.as_bytes().first_chunk().copied().unwrap_or_default();
    u64::from_le_bytes(first).checked_rem(groups).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected group IDs must never change, because the mapping is part of the storage format.
    /// See [`group_of`].
    #[test]
    fn the_mapping_from_keys_to_groups_is_stable() {
        // The BLAKE3 test vectors give a hash starting with af1349b9f5f9a1a6 for the empty input.
        assert_eq!(group_of(b"", u64::MAX), 0xa6a1_f9f5_b949_13af);
        assert_eq!(group_of(b"", 16), 15);
        assert_eq!(group_of(b"anything", 1), 0);
        assert_eq!(group_of(b"anything", 0), 0);
    }

    #[test]
    fn keys_are_spread_over_all_groups() {
        let mut found = [0_u32; 16];
        for number in 0..16_000 {
            let group = group_of(format!("key-{number}").as_bytes(), 16);
            found[usize::try_from(group).unwrap()] += 1;
        }
        assert!(
            found.iter().all(|&count| (800..1200).contains(&count)),
            "{found:?}"
        );
    }
}
