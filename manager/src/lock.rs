//! Locks mutexes whose values stay consistent even if another thread panicked.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Acquires a briefly held lock, ignoring poisoning.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
