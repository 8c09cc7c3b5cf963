//! Detects, in Quicraft's own tests, a thread that borrows the value of a watch channel twice.
//!
//! If a sender on another thread is waiting for the first borrow to end, the second borrow waits
//! for that sender, so the two threads deadlock. That needs rare timing on real threads, and can
//! never happen in a simulation.

use std::cell::RefCell;

thread_local! {
    /// The addresses of the channels that this thread has borrowed.
    static BORROWED: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// Records a borrow until it is dropped.
#[derive(Debug)]
pub(super) struct Borrow(usize);

impl Borrow {
    /// Panics if this thread has already borrowed `channel`.
    pub(super) fn of<T>(channel: &T) -> Self {
        let address = std::ptr::from_ref(channel).addr();
        BORROWED.with_borrow_mut(|borrowed| {
            let is_new = !borrowed.contains(&address);
            assert!(
                is_new,
                "a watched value is borrowed twice, which can deadlock"
            );
            borrowed.push(address);
        });
        Self(address)
    }
}

impl Drop for Borrow {
    fn drop(&mut self) {
        BORROWED.with_borrow_mut(|borrowed| borrowed.retain(|&address| address != self.0));
    }
}

#[cfg(test)]
mod tests {
    use super::Borrow;

    #[test]
    #[should_panic = "borrowed twice"]
    fn second_borrow_on_one_thread_panics() {
        let channel = 0_u8;
        let _borrows = (Borrow::of(&channel), Borrow::of(&channel));
    }
}
