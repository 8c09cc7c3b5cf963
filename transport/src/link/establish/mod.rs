//! Establishes a link: dialling or accepting, the handshake, admission and adoption.

pub(crate) mod accept;
pub(crate) mod adopt;
pub(crate) mod dial;
pub(crate) mod failure;
pub(crate) mod handshake;
mod locate;
pub(crate) mod probe;
pub(crate) mod slot;
pub(crate) mod unadmitted;

/// A guard that calls a function when dropped.
pub(crate) struct Finally<F: FnMut()>(pub(crate) F);

impl<F: FnMut()> Drop for Finally<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
