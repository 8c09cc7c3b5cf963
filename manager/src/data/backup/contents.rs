//! Describes the contents of a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::internal::{LargeValue, ValueForm, decode_own, decode_value};
use quicraft_transport::openraft_010::SnapshotIo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;

use super::limits::{PAYLOAD_BYTES_MAX, READ_BYTES};
use crate::GroupName;

/// The groups that a backup must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Coverage {
    /// All groups.
    Complete,
    /// A group that no member can provide is left out, unless it is the meta group.
    Partial,
}

/// The way in which a backup was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BackupKind {
    /// A backup of a running cluster, from [`RaftManager::backup`](crate::RaftManager::backup).
    Online,
    /// The data of one stopped node, from
    /// [`StoppedNode::export`](crate::recovery::StoppedNode::export).
    Export,
}

/// The origin of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupHeader {
    /// A random number that identifies the backup.
    pub id: u64,
    /// The way in which the backup was made.
    pub kind: BackupKind,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster ID.
    #[serde(with = "crate::data::wide_id")]
    pub uid: u128,
    /// The node that wrote the backup.
    pub node: u64,
    /// When an online backup began, in seconds since the Unix epoch. `None` for an export.
    pub began: Option<u64>,
    /// The number of groups when the backup began. A group that is deleted during the backup may be
    /// left out.
    pub groups: usize,
    /// The epoch of the node's last start before an export. `None` for an online backup, and for an
    /// export that does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The IDs of the groups whose replica in an export is outvoted, or fails to compute its
    /// digest. The set is empty if the export does not record them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub outvoted: BTreeSet<u64>,
}

/// One group in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupGroup {
    /// The group's name.
    pub name: GroupName,
    /// The group ID.
    pub id: u64,
    /// The index of the last log entry that the backup covers, or `None` if it has no data for the
    /// group.
    pub last_index: Option<u64>,
    /// The size of the group's snapshot in bytes.
    pub snapshot_bytes: u64,
}

/// The contents of a complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The origin of the backup.
    pub header: BackupHeader,
    /// The groups in the backup. The `meta` group is the first.
    pub groups: Vec<BackupGroup>,
    /// The size of the backup in bytes.
    pub bytes: u64,
    /// The reason why each group was left out of a [partial](crate::RaftManager::backup_partial)
    /// backup. The file does not store the reasons, so the map is empty after reading a file.
    pub errors: BTreeMap<GroupName, String>,
}

impl BackupSummary {
    /// Returns the groups for which the backup has no data.
    pub fn missing(&self) -> impl Iterator<Item = &GroupName> {
        self.groups
            .iter()
            .filter(|group| group.last_index.is_none())
            .map(|group| &group.name)
    }
}

/// The progress of writing or reading a backup.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct BackupProgress<'a> {
    /// The current group.
    pub group: &'a BackupGroup,
    /// The position of the current group in the backup, starting at 1.
    pub position: usize,
    /// The number of groups in the backup.
    pub groups: usize,
    /// The number of bytes of the current group's snapshot that have been written or read.
    pub bytes: u64,
}

/// The payload of a group frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupHead {
    pub(crate) group: BackupGroup,
    /// The voters as of the last entry. A joint membership has two sets. Only an export lists them, and
    /// only if the replica does not have to catch up after a restore or a rejoin.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The encoded [`RaftHead`]. Only code that knows the group's types can decode it.
    pub(crate) raft: Bytes,
}

impl GroupHead {
    /// Describes a group for which there is no data.
    pub(crate) const fn empty(name: GroupName, id: GroupId) -> Self {
        Self {
            group: BackupGroup {
                name,
                id: id.get(),
                last_index: None,
                snapshot_bytes: 0,
            },
            voters: Vec::new(),
            raft: Bytes::new(),
        }
    }

    /// Returns whether the copy is a node's replica that is not known to lack acknowledged entries.
    pub(crate) const fn is_intact_replica(&self) -> bool {
        !self.voters.is_empty()
    }
}

/// The Raft state of a group in a backup.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct RaftHead<C: RaftTypeConfig> {
    /// A term that is at least as high as the term of every entry.
    pub(crate) term: C::Term,
    /// The last entry in the snapshot.
    pub(crate) snapshot: Option<LogIdOf<C>>,
    /// The membership in the snapshot.
    pub(crate) membership: StoredMembershipOf<C>,
    /// The last entry in the backup.
    pub(crate) last: Option<LogIdOf<C>>,
    /// The last entry that a replica knows to be committed. Files do not have this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) committed: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> RaftHead<C> {
    /// Describes a snapshot that no entries follow.
    pub(crate) fn new(term: C::Term, meta: SnapshotMetaOf<C>) -> Self {
        Self {
            term,
            last: meta.last_log_id.clone(),
            snapshot: meta.last_log_id,
            membership: meta.last_membership,
            committed: None,
        }
    }
}

/// An open snapshot of one group, for use in a backup.
pub struct GroupSnapshot {
    pub(crate) head: GroupHead,
    pub(crate) chunks: BoxStream<'static, io::Result<Bytes>>,
}

impl fmt::Debug for GroupSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupSnapshot")
            .field("group", &self.head.group)
            .finish_non_exhaustive()
    }
}

impl GroupSnapshot {
    /// Creates a snapshot without bytes.
    pub(crate) fn empty(head: GroupHead) -> Self {
        Self {
            head,
            chunks: stream::empty().boxed(),
        }
    }

    /// Creates the snapshot of a group that has the Raft state `raft`. The snapshot has no bytes
    /// until `with_data` adds them.
    pub(crate) fn of<C: RaftTypeConfig>(
        name: GroupName,
        id: GroupId,
        raft: &RaftHead<C>,
    ) -> io::Result<Self> {
        let mut head = GroupHead::empty(name, id);
        head.group.last_index = raft.last.index();
        head.raft = encode(raft)?;
        Ok(Self::empty(head))
    }

    /// Opens the application's snapshot `data` as the bytes of this snapshot.
    pub(crate) async fn with_data<S: SnapshotIo>(
        mut self,
        snapshots: &S,
        data: S::Data,
    ) -> io::Result<Self> {
        let (length, source) = snapshots.open(data).await?;
        self.head.group.snapshot_bytes = length;
        let chunks = stream::try_unfold(source.take(length), |mut source| async move {
            let size = source.limit().min(READ_BYTES);
            let mut chunk = vec![0; usize::try_from(size).map_err(io::Error::other)?];
            source.read_exact(&mut chunk).await?;
            if size == 0 {
                return Ok(None);
            }
            Ok(Some((Bytes::from(chunk), source)))
        });
        self.chunks = chunks.boxed();
        Ok(self)
    }
}

// These functions are not generic, so the codecs of these two types are compiled only once. The
// generic readers and writers would otherwise compile them again.
impl BackupHeader {
    pub(super) fn encode(&self) -> io::Result<Bytes> {
        encode_own(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> io::Result<Self> {
        decode_tagged_own(bytes)
    }
}

impl GroupHead {
    pub(crate) fn encode(&self) -> io::Result<Bytes> {
        encode_own(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        decode_tagged_own(bytes)
    }
}

/// The tag of a value in MessagePack (protocol rule R19).
const MESSAGE_PACK: u8 = 0;

/// Works like [`encode`] for one of this module's types, which never needs another encoding than
/// MessagePack. The other encodings would take longer to compile than the rest of the module.
fn encode_own<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<Bytes> {
    let bytes = LargeValue::encode(value)
        .and_then(|encoded| encoded.verify_with(decode_own))
        .map_err(io::Error::other)?;
    let tag: &[u8] = &[MESSAGE_PACK];
    let tagged = [tag, &bytes].concat();
    Ok(tagged.into())
}

/// Decodes the output of [`encode_own`].
fn decode_tagged_own<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let value = bytes.strip_prefix(&[MESSAGE_PACK]).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the value is not in MessagePack",
        )
    })?;
    decode_own(value).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Encodes a value with its field names.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<Bytes> {
    let mut bytes = BytesMut::new();
    let encoder = ValueForm::Named.encoder();
    encoder
        .encode(value, PAYLOAD_BYTES_MAX, &mut bytes)
        .map_err(io::Error::other)?;
    Ok(bytes.freeze())
}

/// Decodes the output of [`encode`].
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    decode_value(ValueForm::Named, bytes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
