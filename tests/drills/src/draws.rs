//! Deterministic pseudo-random numbers derived from a seed.

/// A stream of pseudo-random numbers. It uses a hash because random number generators do not
/// guarantee the same output across versions.
#[derive(Debug)]
pub(super) struct Draws(blake3::OutputReader);

impl Draws {
    /// Creates a stream for `purpose`. Different purposes get different numbers from the same seed.
    pub(super) fn new(purpose: &str, seed: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(purpose.as_bytes())
            .update(&seed.to_le_bytes());
        Self(hasher.finalize_xof())
    }

    /// Returns a number in `first..=last`.
    pub(super) fn between(&mut self, (first, last): (u64, u64)) -> u64 {
        let mut bytes = [0; 8];
        self.0.fill(&mut bytes);
        first + u64::from_le_bytes(bytes) % (last - first + 1)
    }

    pub(super) fn one_in(&mut self, number: u64) -> bool {
        self.between((1, number)) == 1
    }

    /// Returns an index in `0..number`, or 0 if `number` is 0.
    pub(super) fn one_of(&mut self, number: usize) -> usize {
        let last = (number as u64).saturating_sub(1);
        usize::try_from(self.between((0, last))).unwrap_or(0)
    }
}
