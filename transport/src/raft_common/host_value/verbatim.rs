//! Passes byte strings through the codec without checking or copying them.
//!
//! The commands of the `quicraft` crate are bytes that were verified when the application's value
//! was encoded. serde has no way to mark bytes as verified, or to share the buffer that is being
//! decoded. Like the raw values of other formats, such a command therefore identifies itself by the
//! name of a newtype struct.

use std::cell::RefCell;

use bytes::Bytes;
use serde::ser::{Serialize, Serializer};

/// The name of the newtype struct around a [`Verbatim`] byte string. Formats do not encode it.
pub(super) const NAME: &str = "$quicraft::Verbatim";

thread_local! {
    /// The input of the current call of [`sharing`].
    static INPUT: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// A byte string that is encoded like any other. A type that serializes as only this value promises
/// that it deserializes to the same bytes. This type is public only so that Quicraft's other crates can
/// use it.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "it only marks its contents")]
pub struct Verbatim<'a>(pub &'a [u8]);

impl Verbatim<'_> {
    /// Returns the bytes, which are copied unless they are part of the input of [`sharing`].
    pub fn to_bytes(self) -> Bytes {
        INPUT.with_borrow(|input| {
            let outer = input.as_ptr_range();
            let inner = self.0.as_ptr_range();
            let is_part_of_input = outer.start <= inner.start && inner.end <= outer.end;
            if is_part_of_input {
                input.slice_ref(self.0)
            } else {
                Bytes::copy_from_slice(self.0)
            }
        })
    }
}

impl Serialize for Verbatim<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        struct Contents<'a>(&'a [u8]);

        impl Serialize for Contents<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(self.0)
            }
        }

        serializer.serialize_newtype_struct(NAME, &Contents(self.0))
    }
}

/// Calls `decode` with `input`, and lets the decoded [`Verbatim`] values share the memory of
/// `input`. This function is public only so that Quicraft's other crates can use it.
pub fn sharing<T>(input: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    INPUT.set(input.clone());
    let decoded = decode(input);
    INPUT.take();
    decoded
}

#[cfg(test)]
mod tests {
    use super::super::probe::is_verbatim;
    use super::*;

    #[test]
    fn only_a_value_that_is_nothing_but_the_marked_bytes_is_verbatim() {
        let bytes = Verbatim(b"abc");
        assert!(is_verbatim(&bytes));
        assert!(!is_verbatim(&Some(bytes)) && !is_verbatim(&(bytes,)));
        assert!(!is_verbatim(&Bytes::from_static(b"abc")));
    }

    #[test]
    fn bytes_are_shared_only_if_they_are_part_of_the_current_input() {
        let (input, other) = (Bytes::from(vec![1, 2, 3]), [2, 3]);
        let is_shared = |bytes: &[u8]| {
            let owned = Verbatim(bytes).to_bytes();
            assert_eq!(owned, [2, 3][..]);
            owned.as_ptr() == bytes.as_ptr()
        };
        let inside = sharing(&input, |bytes| [&bytes[1..], &other].map(is_shared));
        assert_eq!((inside, is_shared(&input[1..])), ([true, false], false));
    }
}
