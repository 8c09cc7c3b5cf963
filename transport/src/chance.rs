//! The source of random numbers: the operating system, or a seed in simulations.
//!
//! A single-threaded simulation seeds its thread so that its nodes get the same numbers in every
//! run. Seeding requires the `fuzzing` feature, which applications do not enable.

#[cfg(feature = "fuzzing")]
use std::cell::RefCell;

use rand::distr::{Distribution, StandardUniform};

#[cfg(feature = "fuzzing")]
thread_local! {
    static SEEDED: RefCell<Option<rand::rngs::StdRng>> = const { RefCell::new(None) };
}

/// Returns a random value.
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    #[cfg(feature = "fuzzing")]
    if let Some(number) = seeded() {
        return number;
    }
    rand::random()
}

/// Returns a random value from this thread's seeded generator, or `None` if the thread is unseeded.
#[cfg(feature = "fuzzing")]
pub fn seeded<T>() -> Option<T>
where
    StandardUniform: Distribution<T>,
{
    use rand::RngExt as _;

    SEEDED.with_borrow_mut(|rng| rng.as_mut().map(|rng| rng.random()))
}

/// Seeds this thread's generator, or restores unseeded randomness if `seed` is `None`.
#[cfg(feature = "fuzzing")]
pub fn seed(seed: Option<u64>) {
    use rand::SeedableRng as _;

    SEEDED.set(seed.map(rand::rngs::StdRng::seed_from_u64));
}

#[cfg(all(test, feature = "fuzzing"))]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_the_numbers_of_its_thread() {
        let three = || -> [u64; 3] { std::array::from_fn(|_| random()) };
        seed(Some(7));
        let first = three();
        seed(Some(7));
        assert_eq!(three(), first);
        seed(None);
        assert_ne!(three(), first);
        assert_eq!(seeded::<u64>(), None);
    }
}
