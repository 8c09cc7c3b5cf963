//! Passes byte strings through the codec without checking or copying them.
//!
//! The commands of the `quicraft` crate are bytes that were verified when the application's value was
//! encoded. serde has no way to say so, or to share the buffer that is being decoded. Like the raw
//! values of other formats, such a command therefore identifies itself by the name of a newtype struct.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use serde::ser::{Impossible, Serialize, Serializer};

/// The name of the newtype struct around a [`Verbatim`] byte string. Formats do not encode it.
const NAME: &str = "$quicraft::Verbatim";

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
            let (outer, inner) = (input.as_ptr_range(), self.0.as_ptr_range());
            match outer.start <= inner.start && inner.end <= outer.end {
                true => input.slice_ref(self.0),
                false => Bytes::copy_from_slice(self.0),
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

/// Calls `decode` with `input`, and lets the [`Verbatim`] values in it share its memory. This function
/// is public only so that Quicraft's other crates can use it.
pub fn sharing<T>(input: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    INPUT.set(input.clone());
    let decoded = decode(input);
    INPUT.take();
    decoded
}

/// Returns whether `value` serializes as nothing but a [`Verbatim`] byte string.
pub(super) fn is_verbatim<T: Serialize>(value: &T) -> bool {
    value.serialize(Probe).is_ok()
}

/// A serializer that accepts only a [`Verbatim`] value, and does not look inside any value.
struct Probe;

/// Implements methods of [`Probe`] that refuse their value.
macro_rules! refuse {
    ($($method:ident $(<$value:ident>)? ($($argument:ty),*) -> $output:ty;)*) => {$(
        fn $method $(<$value: Serialize + ?Sized>)? (self, $(_: $argument),*) -> Result<$output, fmt::Error> {
            Err(fmt::Error)
        }
    )*};
}

type Name = &'static str;
type Never = Impossible<(), fmt::Error>;

impl Serializer for Probe {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, _: &T) -> fmt::Result {
        (name == NAME).then_some(()).ok_or(fmt::Error)
    }

    refuse! {
        serialize_bool(bool) -> ();
        serialize_i8(i8) -> ();
        serialize_i16(i16) -> ();
        serialize_i32(i32) -> ();
        serialize_i64(i64) -> ();
        serialize_u8(u8) -> ();
        serialize_u16(u16) -> ();
        serialize_u32(u32) -> ();
        serialize_u64(u64) -> ();
        serialize_f32(f32) -> ();
        serialize_f64(f64) -> ();
        serialize_char(char) -> ();
        serialize_str(&str) -> ();
        serialize_bytes(&[u8]) -> ();
        serialize_none() -> ();
        serialize_some<T>(&T) -> ();
        serialize_unit() -> ();
        serialize_unit_struct(Name) -> ();
        serialize_unit_variant(Name, u32, Name) -> ();
        serialize_newtype_variant<T>(Name, u32, Name, &T) -> ();
        serialize_seq(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(Name, usize) -> Never;
        serialize_tuple_variant(Name, u32, Name, usize) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_struct(Name, usize) -> Never;
        serialize_struct_variant(Name, u32, Name, usize) -> Never;
    }
}

#[cfg(test)]
mod tests {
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
        let inside = sharing(&input, |it| [&it[1..], &other].map(is_shared));
        assert_eq!((inside, is_shared(&input[1..])), ([true, false], false));
    }
}
