//! The hash that maps keys to shards. It must never change, or keys would be looked up in the wrong
//! groups.

/// Returns the hash of a key: the first 8 bytes of the key's BLAKE3 hash, as a little-endian
/// integer.
///
/// The application's data layout depends on this function, so it will never change. The hash can be
/// computed in any language that has a BLAKE3 library. It spreads any set of keys evenly, and
/// colliding keys can be found only by brute force.
pub fn shard_hash(key: &[u8]) -> u64 {
    let hash = blake3::hash(key);
    // A BLAKE3 hash has 32 bytes, so the first 8 always exist.
    hash.as_bytes()
        .first_chunk()
        .map_or(0, |first| u64::from_le_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash of the empty input is BLAKE3's first test vector: af1349b9f5f9a1a6...
    #[test]
    fn the_hash_is_blake3() {
        assert_eq!(shard_hash(b""), 0xa6a1_f9f5_b949_13af);
    }
}
