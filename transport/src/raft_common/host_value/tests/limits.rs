//! Tests the limits on values that are not in a log yet.

use std::iter;

use serde::Serializer;

use super::*;

/// Serializes as sequences that are nested to the given depth, without occupying memory.
#[derive(Debug, Deserialize)]
#[serde(from = "Nested")]
struct Levels(usize);

impl Serialize for Levels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let inner = self.0.checked_sub(1).map(Self);
        serializer.collect_seq(inner)
    }
}

impl From<Nested> for Levels {
    fn from(nested: Nested) -> Self {
        Self(iter::successors(nested.0.first(), |level| level.0.first()).count())
    }
}

/// Returns the limit if `result` is an error about the depth.
#[track_caller]
fn exceeded<T>(result: Result<T, CodecError>) -> Option<usize> {
    match result {
        Ok(_) => None,
        Err(CodecError::TooDeep { limit }) => Some(limit),
        Err(error) => panic!("{}", error.in_full()),
    }
}

#[test]
fn value_with_names_is_refused_one_level_past_the_limit() {
    let encoder = ValueForm::Named.encoder().keeping_names();
    for depth in [VALUE_DEPTH_MAX, VALUE_DEPTH_MAX + 1, 1_024, 1_000_000] {
        let (value, mut bytes) = (Levels(depth), BytesMut::new());
        let expected = (depth > VALUE_DEPTH_MAX).then_some(VALUE_DEPTH_MAX);
        assert_eq!(exceeded(encoder.encode(&value, WIDE, &mut bytes)), expected);
        assert_eq!(bytes.is_empty(), expected.is_some());
        let large = LargeValue::encode(&value).and_then(LargeValue::verify);
        assert_eq!(exceeded(large), expected);
    }
}

#[test]
fn recursion_is_limited_only_for_new_values() {
    let any = ValueForm::Named.encoder();
    let encode = |encoder: ValueEncoder, depth| {
        exceeded(encoder.encode(&Levels(depth), WIDE, &mut BytesMut::new()))
    };
    let (new, limit) = (any.limiting_depth(), SERIALIZE_DEPTH_MAX);
    assert_eq!(encode(new, limit), None);
    assert_eq!(encode(new, limit + 1), Some(limit));
    assert_eq!(encode(any, limit + 1), None);
}

/// A linked list adds no level in MessagePack, but its serialization still recurses.
#[test]
fn options_and_newtypes_count_towards_the_recursion_limit() {
    #[derive(Serialize, Deserialize)]
    struct List(Option<Box<Self>>);
    let list =
        (0..SERIALIZE_DEPTH_MAX / 2).fold(List(None), |inner, _| List(Some(Box::new(inner))));
    assert!(exceeded(LargeValue::encode(&list)).is_some());
}

#[test]
fn value_over_the_size_limit_keeps_its_names_on_request() {
    let (moves, mut bytes) = (Vec::new(), BytesMut::new());
    let value = Transfer {
        memo: Some(1),
        moves,
    };
    let encoder = ValueForm::Named.encoder();
    encoder.encode(&value, 1, &mut bytes).unwrap();
    assert_eq!(written_form(&bytes.split()), Some(ValueForm::Positional));
    let encoder = encoder.keeping_names();
    encoder.encode(&value, 1, &mut bytes).unwrap();
    assert_eq!(written_form(&bytes), Some(ValueForm::Named));
}
