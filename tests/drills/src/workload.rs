//! Generates keys and values deterministically from a seed and a write number.

use quicraft_manager::internal::shard_hash;

/// The writes of one run. Workloads with the same seed and sizes are identical.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Workload {
    seed: u64,
    groups: u64,
    value_bytes: usize,
}

impl Workload {
    /// Creates a workload that writes values of `value_bytes` bytes to `groups` groups.
    pub const fn new(seed: u64, groups: u64, value_bytes: usize) -> Self {
        Self {
            seed,
            groups,
            value_bytes,
        }
    }

    /// Returns the key of write `number`. Every write has a different key.
    pub fn key(&self, number: u64) -> String {
        let mut salt = [0; 4];
        self.bytes(b"key", number).fill(&mut salt);
        format!("key-{number}-{:08x}", u32::from_le_bytes(salt))
    }

    /// Returns the value of write `number`.
    pub fn value(&self, number: u64) -> Vec<u8> {
        let mut value = vec![0; self.value_bytes];
        self.bytes(b"value", number).fill(&mut value);
        value
    }

    /// Returns the group that `key` belongs to.
    pub fn group(&self, key: &str) -> u64 {
        shard_hash(key.as_bytes())
            .checked_rem(self.groups)
            .unwrap_or(0)
    }

    /// Returns an unlimited stream of pseudo-random bytes. It uses a hash because random number
    /// generators do not guarantee the same output across versions.
    fn bytes(&self, purpose: &[u8], number: u64) -> blake3::OutputReader {
        blake3::Hasher::new()
            .update(&self.seed.to_le_bytes())
            .update(&number.to_le_bytes())
            .update(purpose)
            .finalize_xof()
    }
}
