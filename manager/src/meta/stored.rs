//! The serialized form of [`MetaState`], which stays readable in formats without field names.
//!
//! Applications store the state themselves, often with bincode and followed by data of their own.
//! A reader of such a format cannot tell whether an optional last field is present. A state without
//! zones is therefore written exactly as releases `25a1ee9` and `b5741c3` wrote it. A state with
//! zones announces the additional field by appending [`HAS_ZONES`] to `retired`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{GroupRecord, MetaState, NodeEntry};
use crate::GroupName;
use crate::zones::Zones;

/// The marker at the end of `retired`. It cannot occur in a real set, because it repeats a value.
const HAS_ZONES: [u64; 2] = [u64::MAX; 2];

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
}

#[derive(Deserialize)]
struct Read {
    uid: Uid,
    nodes: BTreeMap<u64, NodeEntry>,
    groups: BTreeMap<GroupName, GroupRecord>,
    meta: Option<GroupName>,
    retired: Vec<u64>,
    zones: Option<Zones>,
}

impl Serialize for MetaState {
    fn serialize<S: Serializer>(&self, into: S) -> Result<S::Ok, S::Error> {
        let marker = self.zones.iter().flat_map(|_| HAS_ZONES);
        let written = Written {
            uid: Uid(self.uid),
            nodes: &self.nodes,
            groups: &self.groups,
            meta: &self.meta,
            retired: self.retired.iter().copied().chain(marker).collect(),
            zones: self.zones.as_ref(),
        };
        written.serialize(into)
    }
}

impl<'de> Deserialize<'de> for MetaState {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        const FIELDS: &[&str] = &["uid", "nodes", "groups", "meta", "retired", "zones"];
        let read = from.deserialize_struct("MetaState", FIELDS, ReadVisitor)?;
        let retired = read.retired.strip_suffix(&HAS_ZONES);
        Ok(Self {
            uid: read.uid.0,
            nodes: read.nodes,
            groups: read.groups,
            meta: read.meta,
            retired: retired.unwrap_or(&read.retired).iter().copied().collect(),
            zones: read.zones,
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
        };
        if read.retired.ends_with(&HAS_ZONES) {
            read.zones = next(&mut fields, "zones")?;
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
