//! The serialized form of [`MetaState`], which stays readable in formats without field names.
//!
//! Applications store the state themselves, often with bincode and followed by data of their own.
//! A reader of such a format cannot tell whether an optional last field is present. A state without
//! optional fields is therefore written exactly as releases `25a1ee9` and `b5741c3` wrote it. Each
//! optional field that is present announces itself by appending a marker to `retired`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::zones::Zones;
use super::{GroupRecord, MetaState, NodeEntry, ReleaseState};
use crate::GroupName;

/// The markers at the end of `retired`, in this order. They cannot occur in a real set, because
/// each repeats a value.
const HAS_ZONES: [u64; 2] = [u64::MAX; 2];
const HAS_RELEASE: [u64; 2] = [u64::MAX - 1; 2];
/// This marker is the whole value, so no field follows for it.
const IS_RESTORED: [u64; 2] = [u64::MAX - 2; 2];

/// Splits `retired` into the group IDs, and whether each of the markers is present.
fn without_markers(mut retired: &[u64]) -> (&[u64], [bool; 3]) {
    let mut present = [IS_RESTORED, HAS_RELEASE, HAS_ZONES].map(|marker| {
        let before = retired.strip_suffix(&marker);
        retired = before.unwrap_or(retired);
        before.is_some()
    });
    present.reverse();
    (retired, present)
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Uid(#[serde(with = "crate::wide_id")] u128);

#[derive(Serialize)]
#[serde(rename = "MetaState")]
struct Written<'a> {
    uid: Uid,
    nodes: &'a BTreeMap<u64, NodeEntry>,
    groups: &'a BTreeMap<GroupName, GroupRecord>,
    meta: &'a Option<GroupName>,
    retired: Vec<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zones: Option<&'a Zones>,
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<ReleaseState>,
}

#[derive(Deserialize)]
struct Read {
    uid: Uid,
    nodes: BTreeMap<u64, NodeEntry>,
    groups: BTreeMap<GroupName, GroupRecord>,
    meta: Option<GroupName>,
    retired: Vec<u64>,
    zones: Option<Zones>,
    release: Option<ReleaseState>,
}

impl Serialize for MetaState {
    fn serialize<S: Serializer>(&self, into: S) -> Result<S::Ok, S::Error> {
        let marker = self.zones.iter().flat_map(|_| HAS_ZONES);
        let marker = marker.chain(self.release.iter().flat_map(|_| HAS_RELEASE));
        let marker = marker.chain(
            self.is_restored
                .then_some(IS_RESTORED)
                .into_iter()
                .flatten(),
        );
        let written = Written {
            uid: Uid(self.uid),
            nodes: &self.nodes,
            groups: &self.groups,
            meta: &self.meta,
            retired: self.retired.iter().copied().chain(marker).collect(),
            zones: self.zones.as_ref(),
            release: self.release,
        };
        written.serialize(into)
    }
}

impl<'de> Deserialize<'de> for MetaState {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        const FIELDS: &[&str] = &[
            "uid", "nodes", "groups", "meta", "retired", "zones", "release",
        ];
        let read = from.deserialize_struct("MetaState", FIELDS, ReadVisitor)?;
        let (retired, [.., is_restored]) = without_markers(&read.retired);
        Ok(Self {
            uid: read.uid.0,
            nodes: read.nodes,
            groups: read.groups,
            meta: read.meta,
            retired: retired.iter().copied().collect(),
            zones: read.zones,
            release: read.release,
            is_restored,
        })
    }
}

struct ReadVisitor;

impl<'de> Visitor<'de> for ReadVisitor {
    type Value = Read;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("struct MetaState")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Read, A::Error> {
        Read::deserialize(MapAccessDeserializer::new(fields))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Read, A::Error> {
        let mut read = Read {
            uid: next(&mut fields, "uid")?,
            nodes: next(&mut fields, "nodes")?,
            groups: next(&mut fields, "groups")?,
            meta: next(&mut fields, "meta")?,
            retired: next(&mut fields, "retired")?,
            zones: None,
            release: None,
        };
        let (_, [has_zones, has_release, _]) = without_markers(&read.retired);
        if has_zones {
            read.zones = next(&mut fields, "zones")?;
        }
        if has_release {
            read.release = next(&mut fields, "release")?;
        }
        Ok(read)
    }
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    fields: &mut A,
    name: &'static str,
) -> Result<T, A::Error> {
    let field = fields.next_element()?;
    field.ok_or_else(|| A::Error::missing_field(name))
}
