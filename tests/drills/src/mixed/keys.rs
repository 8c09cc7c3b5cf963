//! Tracks one client's keys and their expected values.
//!
//! No other client writes these keys, so a read must return the last acknowledged value. Keys are
//! overwritten repeatedly so that the data does not grow during a long run.
//!
//! A key is retired after a write attempt with an unknown outcome, because that attempt could still
//! arrive and overwrite a newer value. Its slot continues with a new key.

use std::mem;

/// Number of keys per client that hold small values.
const SMALL: usize = 24;

/// Number of keys per client that hold large values.
const LARGE: usize = 2;

/// A key and the version of its last acknowledged value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expected {
    pub(crate) key: String,
    pub(crate) version: u64,
    pub(super) large: bool,
}

/// The keys of one client.
#[derive(Debug)]
pub(super) struct Keys {
    client: usize,
    /// The number of keys that each slot has retired.
    slots: Vec<u32>,
    /// The expected version for each slot's key, if it has been written.
    held: Vec<Option<u64>>,
    retired: Vec<Expected>,
    next: u64,
}

impl Keys {
    pub(super) fn new(client: usize) -> Self {
        Self {
            client,
            slots: vec![0; SMALL + LARGE],
            held: vec![None; SMALL + LARGE],
            retired: Vec::new(),
            next: 1,
        }
    }

    /// Maps the random number `draw` to a slot for a large or small value.
    pub(super) const fn slot(&self, draw: usize, is_large: bool) -> usize {
        if is_large {
            SMALL + draw % LARGE
        } else {
            draw % SMALL
        }
    }

    /// Returns the slot's key with the next version to write.
    pub(super) fn next(&mut self, slot: usize) -> Expected {
        let version = self.next;
        self.next += 1;
        self.expected(slot, version)
    }

    /// Returns the slot's key and expected version, if it has been written.
    pub(super) fn held(&self, slot: usize) -> Option<Expected> {
        let version = self.held.get(slot).copied().flatten()?;
        Some(self.expected(slot, version))
    }

    /// Records an acknowledged write. If `unknown` is true, an earlier attempt had an unknown
    /// outcome and the key is retired.
    pub(super) fn acknowledged(&mut self, slot: usize, written: Expected, unknown: bool) {
        if let (Some(held), Some(generation)) = (self.held.get_mut(slot), self.slots.get_mut(slot))
        {
            *held = Some(written.version);
            if unknown {
                *held = None;
                *generation += 1;
                self.retired.push(written);
            }
        }
    }

    /// Returns every written key with its expected version, including retired keys.
    pub(super) fn into_expected(mut self) -> Vec<Expected> {
        let mut all = mem::take(&mut self.retired);
        all.extend((0..self.slots.len()).filter_map(|slot| self.held(slot)));
        all
    }

    fn expected(&self, slot: usize, version: u64) -> Expected {
        let generation = self.slots.get(slot).copied().unwrap_or(0);
        Expected {
            key: format!("mixed-{}-{slot}-{generation}", self.client),
            version,
            large: slot >= SMALL,
        }
    }
}

impl Expected {
    /// Derives a value of `bytes` bytes from the seed, the key and the version.
    pub(super) fn value(&self, seed: u64, bytes: usize) -> Vec<u8> {
        let mut value = vec![0; bytes];
        blake3::Hasher::new()
            .update(&seed.to_le_bytes())
            .update(&self.version.to_le_bytes())
            .update(self.key.as_bytes())
            .finalize_xof()
            .fill(&mut value);
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_reused_until_an_outcome_is_unknown() {
        let mut keys = Keys::new(3);
        assert_eq!(keys.held(0), None);
        let first = keys.next(0);
        keys.acknowledged(0, first.clone(), false);
        let second = keys.next(0);
        assert_eq!((&second.key, second.version), (&first.key, 2));
        keys.acknowledged(0, second.clone(), true);
        // A delayed attempt must not be able to overwrite the next write.
        let third = keys.next(0);
        assert_ne!(third.key, second.key);
        assert_eq!(keys.held(0), None);
        keys.acknowledged(0, third.clone(), false);
        let large = keys.slot(1, true);
        let fourth = keys.next(large);
        assert!(fourth.large && !third.large);
        keys.acknowledged(large, fourth.clone(), false);
        assert_eq!(keys.into_expected(), [second, third, fourth]);
    }

    #[test]
    fn values_are_determined_by_seed_key_and_version() {
        let mut keys = Keys::new(0);
        let (one, two) = (keys.next(0), keys.next(0));
        assert_eq!(one.value(1, 64), one.value(1, 64));
        assert_ne!(one.value(1, 64), one.value(2, 64));
        assert_ne!(one.value(1, 64), two.value(1, 64));
        assert_eq!(one.value(1, 9).len(), 9);
    }
}
