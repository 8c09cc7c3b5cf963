//! The serialized form of [`MetaState`], which stays readable in formats without field names.
//!
//! Applications store the state themselves, often with bincode and followed by data of their own.
//! A reader of such a format cannot tell whether an optional last field is present. A state without
//! optional fields is therefore written exactly as versions 0.1.0 and 0.1.1 wrote it. Each
//! optional field that is present announces itself by appending a marker to `retired`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::operations::Operations;
use super::replication::Replication;
use super::zones::Zones;
use super::{GroupRecord, MetaState, NodeEntry, ReleaseState};
use crate::GroupName;

/// The markers at the end of `retired`, in this order. They cannot occur in a real set, because
/// each repeats a value.
const HAS_ZONES: [u64; 2] = [u64::MAX; 2];
const HAS_RELEASE: [u64; 2] = [u64::MAX - 1; 2];
/// This marker is the whole value, so no field follows for it.
const IS_RESTORED: [u64; 2] = [u64::MAX - 2; 2];
const HAS_REPLICATION: [u64; 2] = [u64::MAX - 3; 2];
const HAS_PROTOCOL: [u64; 2] = [u64::MAX - 4; 2];
const HAS_OPERATIONS: [u64; 2] = [u64::MAX - 5; 2];
const MARKERS: [[u64; 2]; 6] = [
    HAS_ZONES,
    HAS_RELEASE,
    IS_RESTORED,
    HAS_REPLICATION,
    HAS_PROTOCOL,
    HAS_OPERATIONS,
];

/// Splits `retired` into the group IDs, and whether each of the markers is present.
fn without_markers(mut retired: &[u64]) -> (&[u64], [bool; MARKERS.len()]) {
    let mut present = [false; MARKERS.len()];
    for (marker, is_present) in MARKERS.iter().zip(&mut present).rev() {
        let before = retired.strip_suffix(marker);
        (retired, *is_present) = (before.unwrap_or(retired), before.is_some());
    }
    (retired, present)
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Uid(#[serde(with = "crate::data::wide_id")] u128);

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
    #[serde(skip_serializing_if = "Option::is_none")]
    replication: Option<&'a Replication>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    operations: Option<&'a Operations>,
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
    replication: Option<Replication>,
    protocol: Option<u16>,
    operations: Option<Operations>,
}

impl Serialize for MetaState {
    fn serialize<S: Serializer>(&self, into: S) -> Result<S::Ok, S::Error> {
        let operations = Some(&self.operations).filter(|it| it.last_id > 0);
        let present = [
            self.zones.is_some(),
            self.release.is_some(),
            self.is_restored,
            self.replication.is_some(),
            self.protocol.is_some(),
            operations.is_some(),
        ];
        let markers = MARKERS.into_iter().zip(present);
        let markers = markers.filter(|it| it.1).flat_map(|it| it.0);
        let written = Written {
            uid: Uid(self.uid),
            nodes: &self.nodes,
            groups: &self.groups,
            meta: &self.meta,
            retired: self.retired.iter().copied().chain(markers).collect(),
            zones: self.zones.as_ref(),
            release: self.release,
            replication: self.replication.as_ref(),
            protocol: self.protocol,
            operations,
        };
        written.serialize(into)
    }
}

impl<'de> Deserialize<'de> for MetaState {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        const FIELDS: &[&str] = &[
            "uid",
            "nodes",
            "groups",
            "meta",
            "retired",
            "zones",
            "release",
            "replication",
            "protocol",
            "operations",
        ];
        let read = from.deserialize_struct("MetaState", FIELDS, ReadVisitor)?;
        let (retired, [_, _, is_restored, ..]) = without_markers(&read.retired);
        Ok(Self {
            uid: read.uid.0,
            nodes: read.nodes,
            groups: read.groups,
            meta: read.meta,
            retired: retired.iter().copied().collect(),
            zones: read.zones,
            release: read.release,
            is_restored,
            replication: read.replication,
            protocol: read.protocol,
            operations: read.operations.unwrap_or_default(),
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
            replication: None,
            protocol: None,
            operations: None,
        };
        let (
            _,
            [
                has_zones,
                has_release,
                _,
                has_replication,
                has_protocol,
                has_operations,
            ],
        ) = without_markers(&read.retired);
        if has_zones {
            read.zones = next(&mut fields, "zones")?;
        }
        if has_release {
            read.release = next(&mut fields, "release")?;
        }
        if has_replication {
            read.replication = next(&mut fields, "replication")?;
        }
        if has_protocol {
            read.protocol = next(&mut fields, "protocol")?;
        }
        if has_operations {
            read.operations = next(&mut fields, "operations")?;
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
