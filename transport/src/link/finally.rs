//! A drop guard for cleanup that must run even if a future is cancelled.

/// A guard that calls a function when dropped.
pub(crate) struct Finally<F: FnMut()>(pub(crate) F);

impl<F: FnMut()> Drop for Finally<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
