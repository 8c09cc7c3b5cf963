//! MessagePack with packed lists of `u8` (protocol rule R19, tag 5).
//!
//! Plain MessagePack writes a `Vec<u8>` one number at a time, which is slow and takes up to two bytes
//! for each element. A byte string avoids that, but the receiver's type may read it as something else:
//! an untagged enum of a `String` and a `Vec<u8>` reads it as text. The sender cannot check for that,
//! because the receiver may run another release of the application.
//!
//! A packed list therefore has markers of its own, and is passed to the receiver's type as a
//! sequence of `u8`. Every type sees the same calls as when rmp-serde decodes the plain encoding.
//! rmp-serde cannot be extended, so [`writer`] and [`reader`] reimplement its rules. Property tests
//! compare both modules with rmp-serde.

mod reader;
mod writer;

pub(super) use self::reader::decode;
pub(super) use self::writer::encode;
