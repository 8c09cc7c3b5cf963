//! Mutex locking. Locks are held briefly and never across an await.
//!
//! When locks are nested, lock the peer's state machine first. Adopting a connection accesses the
//! roster and the connection list while holding that lock.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex and ignores poisoning, since no holder panics in the middle of an update.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
