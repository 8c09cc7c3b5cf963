//! A watch channel with a single list of waiting tasks.

use std::mem;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft::rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use tokio::sync::Notify;

/// The watch channels of a [`Lean`](super::Lean) runtime.
#[derive(Debug)]
#[non_exhaustive]
pub struct LeanWatch;

/// Changes the value of a watch channel.
#[derive(Debug)]
pub struct ValueSender<T>(Arc<Shared<T>>);

/// Reads the value of a watch channel, and waits for changes.
#[derive(Debug)]
pub struct ValueReceiver<T> {
    shared: Arc<Shared<T>>,
    /// The last version that this receiver has seen.
    seen: usize,
}

/// A borrowed value. The value cannot change until this is dropped.
#[derive(Debug)]
pub struct ValueRef<'a, T> {
    /// Detects a double borrow. This crate's unit tests omit the check, because openraft's
    /// conformance tests borrow twice.
    #[cfg(all(feature = "fuzzing", not(test)))]
    _borrow: super::borrows::Borrow,
    value: RwLockReadGuard<'a, T>,
}

impl<T> Deref for ValueRef<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

#[derive(Debug)]
struct Shared<T> {
    value: RwLock<T>,
    /// Counts the changes. It rises only while `value` is locked for writing.
    version: AtomicUsize,
    changed: Notify,
    senders: AtomicUsize,
    receivers: AtomicUsize,
}

impl<T> Shared<T> {
    fn read(&self) -> ValueRef<'_, T> {
        ValueRef {
            #[cfg(all(feature = "fuzzing", not(test)))]
            _borrow: super::borrows::Borrow::of(self),
            value: self.value.read().unwrap_or_else(PoisonError::into_inner),
        }
    }

    fn version(&self) -> usize {
        self.version.load(Ordering::SeqCst)
    }

    fn receiver(self: &Arc<Self>, seen: usize) -> ValueReceiver<T> {
        self.receivers.fetch_add(1, Ordering::Relaxed);
        ValueReceiver {
            shared: Arc::clone(self),
            seen,
        }
    }
}

impl Watch for LeanWatch {
    type Sender<T: OptionalSend + OptionalSync> = ValueSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = ValueReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = ValueRef<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (ValueSender<T>, ValueReceiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicUsize::new(0),
            changed: Notify::new(),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
        });
        let receiver = shared.receiver(0);
        (ValueSender(shared), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<LeanWatch, T> for ValueSender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped after the lock has been released.
        self.send_if_modified(|current| {
            mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> ValueRef<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> ValueReceiver<T> {
        self.0.receiver(self.0.version())
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<LeanWatch, T> for ValueReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let changed = self.shared.changed.notified();
            // Read the sender count before the version, so that a change made just before the last
            // sender is dropped is not missed.
            let has_ended = self.shared.senders.load(Ordering::SeqCst) == 0;
            let version = self.shared.version();
            if version != self.seen {
                self.seen = version;
                return Ok(());
            }
            if has_ended {
                return Err(RecvError(()));
            }
            changed.await;
        }
    }

    fn borrow_watched(&self) -> ValueRef<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> ValueRef<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.version();
        value
    }
}

impl<T> Clone for ValueSender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for ValueReceiver<T> {
    fn clone(&self) -> Self {
        self.shared.receiver(self.seen)
    }
}

impl<T> Drop for ValueSender<T> {
    fn drop(&mut self) {
        let senders_before = self.0.senders.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(senders_before > 0, "this sender was not counted");
        if senders_before == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Drop for ValueReceiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::Relaxed);
    }
}
