//! Property tests over generated type shapes.
//!
//! Each variant of [`Shape`] is one serde feature with derived code, and contains further shapes. A
//! random value is therefore a random composition of those features, such as a 128-bit integer in a
//! flattened struct in a tagged enum. `PartialEq` is the oracle, which the encoder does not use.

use std::marker::PhantomData;
use std::time::Duration;

use proptest::collection::{btree_map, hash_set, vec};
use proptest::option;
use proptest::prelude::*;

use super::fallbacks::{All, Millis, present, through_json};
use super::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Shape {
    UnitVariant,
    Unit(()),
    Marker(PhantomData<u8>),
    Numbers(u8, i64, f32, f64),
    Wide(u128),
    Char(char),
    Bytes(Bytes),
    ByteVector(Vec<u8>),
    Address(IpAddr),
    Millis(Millis),
    Set(HashSet<u16>),
    Scalar(Scalar),
    Scalars(Vec<Scalar>),
    Nested(Option<Option<bool>>),
    Optional(Option<Inner>),
    List(Vec<Self>),
    ByNumber(BTreeMap<i32, Self>),
    ByPair(BTreeMap<(bool, u8), Self>),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
    Flattened(Flattened),
    ThroughJson(#[serde(deserialize_with = "through_json")] Inner),
    Patch {
        #[serde(default, deserialize_with = "present")]
        #[serde(skip_serializing_if = "Option::is_none")]
        field: Option<Option<Inner>>,
        last: u8,
    },
}

type Inner = Box<Shape>;

/// An untagged enum whose variants are easily mistaken for one another when they are decoded. Which
/// variants are confused depends on the encoding.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Scalar {
    All(All),
    Small(u8),
    Signed(i64),
    Float(f64),
    Char(char),
    Text(String),
    Texts(Vec<String>),
    Bytes(Bytes),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Field {
    inner: Inner,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Internal {
    Struct { inner: Inner },
    Newtype(Field),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
pub(super) enum Adjacent {
    Newtype(Inner),
    Tuple(Inner, u8),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Untagged {
    Struct(Field),
    Tuple(Inner, u8),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Flattened {
    #[serde(flatten)]
    field: Field,
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![vec(any::<u8>(), 0..4), vec(b'a'..=b'z', 0..4)].prop_map(Bytes::from)
}

fn scalar() -> impl Strategy<Value = Scalar> {
    prop_oneof![
        Just(Scalar::All(All)),
        any::<u8>().prop_map(Scalar::Small),
        (-300..300_i64).prop_map(Scalar::Signed),
        any::<f64>().prop_map(Scalar::Float),
        any::<char>().prop_map(Scalar::Char),
        "[a-z]{0,2}".prop_map(Scalar::Text),
        vec("[a-z]{0,2}", 0..2).prop_map(Scalar::Texts),
        bytes().prop_map(Scalar::Bytes),
    ]
}

pub(super) fn shape() -> impl Strategy<Value = Shape> {
    let leaf = prop_oneof![
        Just(Shape::UnitVariant),
        Just(Shape::Unit(())),
        Just(Shape::Marker(PhantomData)),
        any::<(u8, i64, f32, f64)>().prop_map(|(a, b, c, d)| Shape::Numbers(a, b, c, d)),
        prop_oneof![0..9_u128, any::<u128>()].prop_map(Shape::Wide),
        any::<char>().prop_map(Shape::Char),
        bytes().prop_map(Shape::Bytes),
        any::<Vec<u8>>().prop_map(Shape::ByteVector),
        any::<IpAddr>().prop_map(Shape::Address),
        any::<u64>().prop_map(|millis| Shape::Millis(Millis(Duration::from_millis(millis)))),
        hash_set(any::<u16>(), 0..9).prop_map(Shape::Set),
        scalar().prop_map(Shape::Scalar),
        vec(scalar(), 0..4).prop_map(Shape::Scalars),
        any::<Option<Option<bool>>>().prop_map(Shape::Nested),
    ];
    leaf.prop_recursive(4, 24, 2, |shape| {
        let inner = || shape.clone().prop_map(Box::new);
        let field = || inner().prop_map(|inner| Field { inner });
        prop_oneof![
            option::of(inner()).prop_map(Shape::Optional),
            vec(shape.clone(), 0..4).prop_map(Shape::List),
            btree_map(any::<i32>(), shape.clone(), 0..3).prop_map(Shape::ByNumber),
            btree_map(any::<(bool, u8)>(), shape.clone(), 0..3).prop_map(Shape::ByPair),
            inner().prop_map(|inner| Shape::Internal(Internal::Struct { inner })),
            field().prop_map(|field| Shape::Internal(Internal::Newtype(field))),
            inner().prop_map(|inner| Shape::Adjacent(Adjacent::Newtype(inner))),
            inner().prop_map(|inner| Shape::Adjacent(Adjacent::Tuple(inner, 1))),
            field().prop_map(|field| Shape::Untagged(Untagged::Struct(field))),
            inner().prop_map(|inner| Shape::Untagged(Untagged::Tuple(inner, 1))),
            field().prop_map(|field| Shape::Flattened(Flattened { field })),
            inner().prop_map(Shape::ThroughJson),
            option::of(option::of(inner())).prop_map(|field| Shape::Patch { field, last: 0 }),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    /// Protocol rule R19: encoding a value either fails or produces bytes that decode to the same
    /// value. This holds for both forms and any size limit.
    #[test]
    fn no_value_is_decoded_as_another(value in shape(), bytes_max in 0_usize..300) {
        for form in [ValueForm::Named, ValueForm::Positional] {
            let mut bytes = BytesMut::new();
            if let Ok((_, returned)) = form.encoder().encode(&value, bytes_max, &mut bytes) {
                prop_assert_eq!(&decode_value::<Shape>(form, &bytes).unwrap(), &value);
                prop_assert_eq!(&returned, &value);
            } else {
                prop_assert!(bytes.is_empty());
            }
        }
    }

    /// Protocol rule R19: any value that round-trips through JSON can be encoded. It is encoded
    /// with its field names, so a later version of its type can decode it.
    #[test]
    fn value_that_round_trips_through_json_is_accepted(value in shape()) {
        let json = serde_json::to_vec(&value).and_then(|json| serde_json::from_slice(&json));
        if json.is_ok_and(|read: Shape| read == value) {
            let bytes = encoded(&value, ValueForm::Named);
            prop_assert_eq!(written_form(&bytes), Some(ValueForm::Named));
        }
    }

    #[test]
    fn damaged_encoding_never_panics(value in shape(), at: prop::sample::Index, byte: u8) {
        for encoding in Encoding::FALLBACKS {
            let mut bytes = BytesMut::new();
            let original = digest(&value, usize::MAX).unwrap();
            if encode_tagged(encoding, &value, original, WIDE, &mut bytes).is_ok() {
                *at.get_mut(&mut bytes[..]) = byte;
                drop(decode_value::<Shape>(ValueForm::Named, &bytes));
            }
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
        for form in [ValueForm::Named, ValueForm::Positional] {
            drop(decode_value::<Shape>(form, &bytes));
            drop(decode_value::<serde_json::Value>(form, &bytes));
            drop(decode_value::<Flat>(form, &bytes));
        }
        drop(named::decode::<serde_json::Value>(&bytes));
    }
}
