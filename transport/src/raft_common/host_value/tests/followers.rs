//! Tests that a follower decodes the same value with and without packed lists, whatever its types are.
//!
//! A type can only observe the calls that its visitors receive. [`Follower`] stands for any type: it makes
//! the requests that a random script chooses, and records those calls.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use serde::de::{Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor};

use super::shapes::shape;
use super::*;

thread_local! {
    /// The choices that [`Follower`] has not made yet.
    static SCRIPT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static CALLS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn choose() -> u8 {
    SCRIPT.with_borrow_mut(Vec::pop).unwrap_or(u8::MAX)
}

fn record(call: &str, value: impl Debug) {
    CALLS.with_borrow_mut(|calls| calls.push(format!("{call}({value:?})")));
}

struct Follower;

impl<'de> Deserialize<'de> for Follower {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        record("is_human_readable", from.is_human_readable());
        // The first requests fail for most values, so they are rare.
        match choose() {
            0 => from.deserialize_bool(Self),
            1 => from.deserialize_u8(Self),
            2 => from.deserialize_i64(Self),
            3 => from.deserialize_f64(Self),
            4 => from.deserialize_i128(Self),
            5 => from.deserialize_u128(Self),
            6..20 => from.deserialize_enum("", &[], Self),
            20..35 => from.deserialize_option(Self),
            35..50 => from.deserialize_newtype_struct("", Self),
            50..60 => from.deserialize_unit_struct("", Self),
            60..70 => from.deserialize_unit(Self),
            70..85 => from.deserialize_seq(Self),
            85..95 => from.deserialize_tuple(2, Self),
            95..105 => from.deserialize_struct("", &[], Self),
            105..115 => from.deserialize_map(Self),
            115..130 => from.deserialize_byte_buf(Self),
            130..145 => from.deserialize_string(Self),
            145..155 => from.deserialize_identifier(Self),
            155..165 => from.deserialize_ignored_any(Self),
            _ => from.deserialize_any(Self),
        }
    }
}

macro_rules! record_scalars {
    ($($visit:ident($type:ty))*) => {$(
        fn $visit<E: Error>(self, value: $type) -> Result<Self, E> {
            record(stringify!($visit), value);
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Follower {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    record_scalars! {
        visit_bool(bool) visit_char(char) visit_f32(f32) visit_f64(f64)
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128)
        visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128)
        visit_str(&str) visit_borrowed_str(&'de str) visit_bytes(&[u8]) visit_borrowed_bytes(&'de [u8])
    }

    fn visit_unit<E: Error>(self) -> Result<Self, E> {
        record("visit_unit", ());
        Ok(self)
    }

    fn visit_none<E: Error>(self) -> Result<Self, E> {
        record("visit_none", ());
        Ok(self)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Self, D::Error> {
        record("visit_some", ());
        Self::deserialize(from)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Self, D::Error> {
        record("visit_newtype_struct", ());
        Self::deserialize(from)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self, A::Error> {
        record("visit_seq", seq.size_hint());
        // An array type of another length stops early.
        while choose() > 2 && seq.next_element::<Self>()?.is_some() {}
        record("end", seq.size_hint());
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self, A::Error> {
        record("visit_map", map.size_hint());
        while choose() > 2 && map.next_entry::<Self, Self>()?.is_some() {}
        record("end", map.size_hint());
        Ok(self)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Self, A::Error> {
        record("visit_enum", ());
        let (Self, contents) = data.variant()?;
        match choose() % 4 {
            0 => contents.unit_variant().map(|()| self),
            1 => contents.tuple_variant(2, self),
            2 => contents.struct_variant(&[], self),
            _ => contents.newtype_variant(),
        }
    }
}

/// Returns whether the type that follows `script` can decode an entry, and the calls that it receives.
fn observe(script: &[u8], entry: &[u8]) -> (bool, Vec<String>) {
    SCRIPT.set(script.to_vec());
    let decoded = decode_entry_value::<Follower>(ValueForm::Named, entry);
    (decoded.is_ok(), CALLS.take())
}

/// Encodes `value` in the first of `encodings` that preserves it.
fn first_of<T: Serialize + DeserializeOwned>(
    encodings: &[Encoding],
    value: &T,
) -> Option<BytesMut> {
    let original = digest(value, usize::MAX).unwrap();
    encodings.iter().find_map(|&encoding| {
        let mut bytes = BytesMut::new();
        let encoded = encode_tagged(encoding, value, original, WIDE, &mut bytes);
        encoded.is_ok().then_some(bytes)
    })
}

fn without_lists<T: Serialize + DeserializeOwned>(value: &T) -> Option<BytesMut> {
    use Encoding::{Json, MessagePack, PackedMessagePack, Positional, Tree};
    first_of(
        &[MessagePack, PackedMessagePack, Json, Tree, Positional],
        value,
    )
}

/// Encodes the entry at an index of `log`.
fn sent<T: Serialize + DeserializeOwned>(log: &LeaderLog, entry: (u64, &T)) -> Option<BytesMut> {
    let mut bytes = BytesMut::new();
    let (index, value) = entry;
    let written = log.write(index, value, WIDE, &mut bytes);
    written.is_ok().then_some(bytes)
}

fn sent_now<T: Serialize + DeserializeOwned>(value: &T) -> BytesMut {
    sent(&LeaderLog::default(), (0, value)).unwrap()
}

/// Returns lists of `u8`, half of which are valid UTF-8.
fn list() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        vec(any::<u8>(), 0..18),
        "[a-zé]{0,9}".prop_map(String::into_bytes)
    ]
}

/// A `Vec<u8>` in a later release that also accepts text.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum TextOrList {
    Text(String),
    List(Vec<u8>),
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// Protocol rule R19: the leader sends its entries in any order.
    #[test]
    fn follower_sees_the_same_entries_as_without_packed_lists(
        entries in vec((shape(), list()), 1..4),
        history in vec(any::<Index>(), 1..8),
        script in vec(any::<u8>(), 0..60),
    ) {
        let log = LeaderLog::new(&Arc::default(), &1);
        for index in history {
            let index = index.index(entries.len());
            let entry = &entries[index];
            let found = sent(&log, (index as u64, entry));
            let expected = without_lists(entry);
            prop_assert_eq!(
                found.map(|bytes| observe(&script, &bytes)),
                expected.map(|bytes| observe(&script, &bytes))
            );
        }
    }

    #[test]
    fn forwarded_and_stored_values_have_no_packed_lists(value in (shape(), list())) {
        let expected = without_lists(&value);
        let mut forwarded = BytesMut::new();
        let encoded = ValueForm::Named.encoder().encode(&value, WIDE, &mut forwarded);
        prop_assert_eq!(&encoded.is_ok().then_some(forwarded), &expected);
        let mut stored = BytesMut::new();
        let encoded = encode_stored_entry(&value, WIDE, &mut stored);
        prop_assert_eq!(encoded.is_ok().then_some(stored), expected);
    }

    #[test]
    fn entry_without_lists_is_plain_message_pack(value in shape()) {
        let mut found = BytesMut::new();
        let mut expected = BytesMut::new();
        if !lists::encode(&value, &mut found).unwrap() {
            Encoding::MessagePack.encode(&value, &mut expected).unwrap();
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn damaged_entry_never_panics(
        value in (shape(), list()),
        damage in vec(any::<(Index, u8)>(), 1..3),
        script in vec(any::<u8>(), 0..60),
    ) {
        let mut bytes = BytesMut::from(&[entry::LISTS][..]);
        lists::encode(&value, &mut bytes).unwrap();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes[1..]) = byte;
        }
        observe(&script, &bytes);
    }
}

/// Protocol rule R19.
#[test]
fn packed_list_has_golden_bytes_and_is_not_read_as_text() {
    let entry = sent_now(&(b"hi".to_vec(), Bytes::from_static(b"hi")));
    assert_eq!(entry, b"\x05\x92\xc7\x02hi\xc4\x02hi"[..]);
    let decoded: [TextOrList; 2] = decode_entry_value(ValueForm::Named, &entry).unwrap();
    let list = TextOrList::List(b"hi".to_vec());
    assert_eq!(decoded, [list, TextOrList::Text("hi".to_owned())]);
}

#[test]
fn numbers_and_lengths_change_their_width_where_message_pack_does() {
    let limits = (0..64).map(|bits| 1_u64 << bits);
    let unsigned: Vec<_> = limits
        .flat_map(|limit| [limit - 1, limit, limit + 1])
        .collect();
    let signed: Vec<_> = unsigned
        .iter()
        .map(|number| number.cast_signed().wrapping_neg())
        .collect();
    let numbers = (unsigned, signed, vec![7_u8]);
    let expected = without_lists(&numbers).unwrap();
    assert_eq!(observe(&[], &sent_now(&numbers)), observe(&[], &expected));

    for length in [15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        let map: BTreeMap<_, _> = (0..length).map(|key| (key, ())).collect();
        let list = vec![200_u8; length];
        let bytes = Bytes::from(list.clone());
        let value = ("x".repeat(length), bytes.clone(), vec![(); length], map);
        assert!(Some(sent_now(&value)) == without_lists(&value), "{length}");

        let entry = sent_now(&list);
        assert_eq!(entry.len(), sent_now(&bytes).len());
        assert!(decode_entry_value::<Vec<u8>>(ValueForm::Named, &entry).unwrap() == list);
    }
}

#[test]
fn list_that_only_starts_with_bytes_is_an_array_and_is_measured_in_full() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Parameter {
        Number(u8),
        Text(String),
    }
    let text = Parameter::Text("x".repeat(1_000));
    let mixed = vec![
        Parameter::Number(1),
        Parameter::Number(200),
        text,
        Parameter::Number(2),
    ];
    let mut entry = BytesMut::from(&[NAMED][..]);
    assert!(!lists::encode(&mixed, &mut entry).unwrap());
    assert_eq!(size_up_to(&mixed, usize::MAX).unwrap(), entry.len() - 1);
    assert!(size_up_to(&mixed, 100).unwrap() > 100);
    assert_eq!(Some(entry), without_lists(&mixed));
}

#[test]
fn packed_list_counts_as_a_level_of_nesting() {
    let decode = |levels: usize, innermost: &[u8]| {
        let entry = [&[entry::LISTS][..], &vec![0x91; levels - 1], innermost].concat();
        decode_entry_value::<serde_json::Value>(ValueForm::Named, &entry)
    };
    for innermost in [&b"\xc7\x01\x07"[..], b"\x91\x07"] {
        decode(VALUE_DEPTH_MAX, innermost).unwrap();
        let error = decode(VALUE_DEPTH_MAX + 1, innermost).unwrap_err();
        assert!(named::is_too_deep(&error), "{error}");
    }
}

#[test]
fn stored_entry_has_packed_lists_only_above_16_mib() {
    // The tuple takes one byte, the list two, and the length of the text five.
    for (size, tag) in [(WIDE, NAMED), (WIDE + 1, entry::LISTS)] {
        let mut bytes = BytesMut::new();
        encode_stored_entry(&(b"a".to_vec(), "x".repeat(size - 8)), 2 * WIDE, &mut bytes).unwrap();
        assert_eq!(bytes[0], tag);
        let (list, _): (TextOrList, String) = decode_entry_value(ValueForm::Named, &bytes).unwrap();
        assert_eq!(list, TextOrList::List(b"a".to_vec()));
    }
}
