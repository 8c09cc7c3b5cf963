//! Replaces the operating system's random numbers with seeded ones, so that a simulation is
//! deterministic. **Never link this crate into a program that needs secret keys.**
//!
//! tokio, quinn, openraft, rustls and the standard library's hash maps all seed themselves from the
//! `getrandom` system call. An executable that links this crate overrides the two functions of the C
//! library through which they make that call. This works only on Linux. Elsewhere, [`seed`] has no
//! effect.
//!
//! In a test executable that links this crate, the thread of each test is seeded automatically, and a
//! failure shows the seed. Set `QUICRAFT_SEED` to repeat it.

use std::cell::Cell;

#[cfg(target_os = "linux")]
mod linux;

thread_local! {
    /// The state of this thread's generator, if it has been seeded.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Derives all random bytes that the current thread requests from now on from `seed`.
///
/// Call this first on a new thread, because libraries keep the generators that they have already
/// seeded. Other threads still get random bytes from the operating system.
pub fn seed(seed: u64) {
    STATE.set(Some(seed));
}
