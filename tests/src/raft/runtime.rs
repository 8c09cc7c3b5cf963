//! The async runtime of the test groups: tokio, with optionally seeded random numbers.
//!
//! openraft gets its random election timeouts from the runtime. A single-threaded simulation seeds
//! its thread to make them reproducible. Other threads use ordinary random numbers.

use std::cell::RefCell;
use std::future::Future;
use std::time::Duration;

use openraft::async_runtime::AsyncRuntime;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

type Tokio = openraft::impls::TokioRuntime;

thread_local! {
    static SEEDED: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// The tokio runtime, with random numbers derived from the current thread's seed if it has one.
#[derive(Debug)]
pub struct SeededRuntime(Tokio);

impl SeededRuntime {
    /// Derives this thread's random numbers from `seed` until [`SeededRuntime::forget`] is called.
    pub fn seed(seed: u64) {
        SEEDED.set(Some(SmallRng::seed_from_u64(seed)));
    }

    /// Clears this thread's seed.
    pub fn forget() {
        SEEDED.set(None);
    }

    fn next_random() -> u64 {
        let seeded = SEEDED.with_borrow_mut(|rng| rng.as_mut().map(|rng| rng.random()));
        seeded.unwrap_or_else(rand::random)
    }
}

impl AsyncRuntime for SeededRuntime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: openraft::OptionalSend + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + openraft::OptionalSend> =
        <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = <Tokio as AsyncRuntime>::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: openraft::OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + openraft::OptionalSend + 'static,
        T::Output: openraft::OptionalSend + 'static,
    {
        Tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + openraft::OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + openraft::OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Tokio::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SmallRng::seed_from_u64(Self::next_random())
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> [u64; 3] {
        std::array::from_fn(|_| SeededRuntime::thread_rng().random())
    }

    #[test]
    fn seed_applies_only_to_its_own_thread() {
        SeededRuntime::seed(7);
        let first = three();
        SeededRuntime::seed(7);
        assert_eq!(three(), first);
        SeededRuntime::seed(8);
        assert_ne!(three(), first);
        SeededRuntime::seed(7);
        let elsewhere = std::thread::spawn(three).join().unwrap();
        assert_ne!(elsewhere, first);
        SeededRuntime::forget();
        assert_ne!(three(), first);
    }
}
