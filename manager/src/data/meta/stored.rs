//! The serialized form of [`MetaState`], which stays readable in formats without field names.
//!
//! Applications store the state themselves, often with bincode and followed by data of their own.
//! A reader of such a format cannot tell whether an optional last field is present. A state without
//! optional fields is therefore written exactly as versions 0.1.0 and 0.1.1 wrote it. Each
//! optional field that is present announces itself by appending a marker to `retired`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::named::NamedState;
use super::operations::Operations;
use super::replication::Replication;
use super::zones::Zones;
use super::{GroupRecord, MetaState, NodeEntry, ReleaseState};
use crate::GroupName;

/// The markers at the end of `retired`, in this order. They cannot occur in a real set, because
/// each repeats a value.
const HAS_ZONES: [u64; 2] = [u64::MAX; 2];
const HAS_RELEASE: [u64; 2] = [u64::MAX - 1; 2];
/// The presence of this marker means that `is_restored` is true, so no field follows for it.
const IS_RESTORED: [u64; 2] = [u64::MAX - 2; 2];
const HAS_REPLICATION: [u64; 2] = [u64::MAX - 3; 2];
const HAS_PROTOCOL: [u64; 2] = [u64::MAX - 4; 2];
const HAS_OPERATIONS: [u64; 2] = [u64::MAX - 5; 2];
const HAS_READ_REPLICAS: [u64; 2] = [u64::MAX - 6; 2];
const HAS_NAMED: [u64; 2] = [u64::MAX - 7; 2];

/// The markers that are present at the end of `retired`.
struct Markers {
    has_zones: bool,
    has_release: bool,
    is_restored: bool,
    has_replication: bool,
    has_protocol: bool,
    has_operations: bool,
    has_read_replicas: bool,
    has_named: bool,
}

impl Markers {
    /// Splits `retired` into the group IDs and the markers that follow them.
    fn split(mut retired: &[u64]) -> (&[u64], Self) {
        // The markers are removed from the end, so the last one comes first.
        let has_named = strip_marker(&mut retired, HAS_NAMED);
        let has_read_replicas = strip_marker(&mut retired, HAS_READ_REPLICAS);
        let has_operations = strip_marker(&mut retired, HAS_OPERATIONS);
        let has_protocol = strip_marker(&mut retired, HAS_PROTOCOL);
        let has_replication = strip_marker(&mut retired, HAS_REPLICATION);
        let is_restored = strip_marker(&mut retired, IS_RESTORED);
        let has_release = strip_marker(&mut retired, HAS_RELEASE);
        let has_zones = strip_marker(&mut retired, HAS_ZONES);

        let markers = Self {
            has_zones,
            has_release,
            is_restored,
            has_replication,
            has_protocol,
            has_operations,
            has_read_replicas,
            has_named,
        };
        (retired, markers)
    }

    /// Appends the markers that are present to `retired`.
    fn append_to(&self, retired: &mut Vec<u64>) {
        for (marker, is_present) in [
            (HAS_ZONES, self.has_zones),
            (HAS_RELEASE, self.has_release),
            (IS_RESTORED, self.is_restored),
            (HAS_REPLICATION, self.has_replication),
            (HAS_PROTOCOL, self.has_protocol),
            (HAS_OPERATIONS, self.has_operations),
            (HAS_READ_REPLICAS, self.has_read_replicas),
            (HAS_NAMED, self.has_named),
        ] {
            if is_present {
                retired.extend(marker);
            }
        }
    }
}

/// Removes `marker` from the end of `retired`, and returns whether it was there.
fn strip_marker(retired: &mut &[u64], marker: [u64; 2]) -> bool {
    let Some(rest) = retired.strip_suffix(&marker) else {
        return false;
    };
    *retired = rest;
    true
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
    #[serde(skip_serializing_if = "Option::is_none")]
    read_replicas: Option<&'a BTreeSet<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    named: Option<&'a NamedState>,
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
    read_replicas: Option<BTreeSet<u64>>,
    named: Option<NamedState>,
}

impl Serialize for MetaState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let markers = Markers {
            has_zones: self.zones.is_some(),
            has_release: self.release.is_some(),
            is_restored: self.is_restored,
            has_replication: self.replication.is_some(),
            has_protocol: self.protocol.is_some(),
            has_operations: self.operations.last_id > 0,
            has_read_replicas: !self.read_replicas.is_empty(),
            has_named: self.named.is_used(),
        };
        let mut retired: Vec<u64> = self.retired.iter().copied().collect();
        markers.append_to(&mut retired);

        let written = Written {
            uid: Uid(self.uid),
            nodes: &self.nodes,
            groups: &self.groups,
            meta: &self.meta,
            retired,
            zones: self.zones.as_ref(),
            release: self.release,
            replication: self.replication.as_ref(),
            protocol: self.protocol,
            operations: markers.has_operations.then_some(&self.operations),
            read_replicas: markers.has_read_replicas.then_some(&self.read_replicas),
            named: markers.has_named.then_some(&self.named),
        };
        written.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for MetaState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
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
            "read_replicas",
            "named",
        ];
        let read = deserializer.deserialize_struct("MetaState", FIELDS, ReadVisitor)?;
        let (retired, markers) = Markers::split(&read.retired);
        let Uid(uid) = read.uid;
        Ok(Self {
            uid,
            nodes: read.nodes,
            groups: read.groups,
            meta: read.meta,
            retired: retired.iter().copied().collect(),
            zones: read.zones,
            release: read.release,
            is_restored: markers.is_restored,
            replication: read.replication,
            protocol: read.protocol,
            operations: read.operations.unwrap_or_default(),
            read_replicas: read.read_replicas.unwrap_or_default(),
            named: read.named.unwrap_or_default(),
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
            read_replicas: None,
            named: None,
        };

        let (_, markers) = Markers::split(&read.retired);
        if markers.has_zones {
            read.zones = next(&mut fields, "zones")?;
        }
        if markers.has_release {
            read.release = next(&mut fields, "release")?;
        }
        if markers.has_replication {
            read.replication = next(&mut fields, "replication")?;
        }
        if markers.has_protocol {
            read.protocol = next(&mut fields, "protocol")?;
        }
        if markers.has_operations {
            read.operations = next(&mut fields, "operations")?;
        }
        if markers.has_read_replicas {
            read.read_replicas = next(&mut fields, "read_replicas")?;
        }
        if markers.has_named {
            read.named = next(&mut fields, "named")?;
        }
        Ok(read)
    }
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    fields: &mut A,
    name: &'static str,
) -> Result<T, A::Error> {
    fields
        .next_element()?
        .ok_or_else(|| A::Error::missing_field(name))
}
