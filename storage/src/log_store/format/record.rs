//! The record format. A record has a fixed-size header, called the head, followed by a body.
//!
//! The head has its own checksum, so that an error about a corrupt body can still name the group.
//! That checksum is seeded with the segment's salt and the record's offset. As a result, log data
//! embedded in a command, or a stale record at the wrong offset, is never mistaken for a valid
//! record.
//!
//! ```text
//!  head checksum u32 | body checksum u32 | body length u32 | synced u32
//!    | kind u8 | group u64 | index u64
//! ```

use bytes::{Buf as _, BufMut as _, Bytes};
use quicraft_transport::GroupId;

use super::{CHECKSUM_BYTES, checksum, seeded_checksum, to_u32, to_usize};

/// The size in bytes of a record without its body.
pub(crate) const HEAD_BYTES: usize = 33;

/// The offset of the kind in a head.
const KIND_OFFSET: usize = 16;

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An empty record that is written when the store closes. Its only purpose is to store the
    /// offset up to which the segment is synced, which is a field of every record header.
    Mark = 1,
    /// The log entry at the record's `index`. An entry appears twice on disk if compaction copied
    /// it from an older segment.
    Entry = 2,
    /// Removes the entries from `index` onwards.
    Truncate = 3,
    /// Removes the entries up to and including `index`. The body is the last purged log ID.
    Purge = 4,
    /// The group's vote.
    Vote = 5,
    /// The last committed log ID.
    Committed = 6,
    /// Removes all of the group's data.
    Delete = 7,
}

impl Kind {
    const ALL: [Self; 7] = [
        Self::Mark,
        Self::Entry,
        Self::Truncate,
        Self::Purge,
        Self::Vote,
        Self::Committed,
        Self::Delete,
    ];

    fn of(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&kind| kind as u8 == byte)
    }
}

/// A decoded record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) kind: Kind,
    /// The group ID, or 0 for a [`Kind::Mark`] record.
    pub(crate) group: GroupId,
    /// The log index, or 0 for kinds that have none.
    pub(crate) index: u64,
    pub(crate) body: Bytes,
}

/// The error returned when the bytes at an offset are not an intact record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    pub(crate) offset: u32,
    /// The group that the record belongs to, if the record's header is intact.
    pub(crate) group: Option<GroupId>,
}

/// The decoded fixed-size header of a record.
pub(super) struct Head {
    /// The record without its body.
    record: Record,
    pub(super) synced: u32,
    length: u32,
    body_sum: u32,
}

impl Head {
    /// Decodes the record header at the start of `bytes`. Returns `None` unless the header is
    /// intact and was written at the file offset `offset`. Does not check the record's body.
    pub(super) fn read(bytes: &[u8], salt: u32, offset: u32) -> Option<Self> {
        let mut fields = bytes.get(..HEAD_BYTES)?;
        // This check and the next reject most invalid bytes more cheaply than the checksum does.
        let kind = Kind::of(fields[KIND_OFFSET])?;
        let head_sum = fields.get_u32_le();
        let summed = fields;
        let body_sum = fields.get_u32_le();
        let length = fields.get_u32_le();
        let synced = fields.get_u32_le();
        if synced > offset || head_sum != seeded_checksum(salt ^ offset, summed) {
            return None;
        }

        // Skip the kind, which was read above.
        fields.advance(1);
        let group = GroupId::new(fields.get_u64_le());
        let index = fields.get_u64_le();
        Some(Self {
            record: Record::new(kind, group, index, Bytes::new()),
            synced,
            length,
            body_sum,
        })
    }
}

impl Record {
    /// The `index` of a record whose kind has none.
    pub(crate) const NO_INDEX: u64 = 0;

    pub(crate) const fn new(kind: Kind, group: GroupId, index: u64, body: Bytes) -> Self {
        Self {
            kind,
            group,
            index,
            body,
        }
    }

    /// Returns the record's size on disk in bytes.
    pub(crate) const fn size(&self) -> usize {
        HEAD_BYTES + self.body.len()
    }

    /// Encodes the record and appends it to `into`.
    ///
    /// `offset` is the position in the file at which the record will be written, and `synced` is
    /// the offset up to which the file is already synced.
    pub(crate) fn write(&self, salt: u32, offset: u32, synced: u32, into: &mut Vec<u8>) {
        let start = into.len();
        // The head's checksum is filled in below.
        into.put_u32_le(0);
        into.put_u32_le(checksum(&self.body));
        into.put_u32_le(to_u32(self.body.len()));
        into.put_u32_le(synced);
        into.put_u8(self.kind as u8);
        into.put_u64_le(self.group.get());
        into.put_u64_le(self.index);
        let (sum_field, summed) = into[start..].split_at_mut(CHECKSUM_BYTES);
        let head_sum = seeded_checksum(salt ^ offset, summed);
        sum_field.copy_from_slice(&head_sum.to_le_bytes());
        into.put_slice(&self.body);
    }

    /// Decodes the record at the start of `bytes`, and ignores any trailing bytes. Fails unless the
    /// record is intact and was written at the file offset `offset`.
    ///
    /// Also returns the offset up to which the file was synced when the record was written.
    pub(crate) fn read(bytes: &Bytes, salt: u32, offset: u32) -> Result<(Self, u32), Damage> {
        let Some(head) = Head::read(bytes, salt, offset) else {
            return Err(Damage {
                offset,
                group: None,
            });
        };
        let mut record = head.record;

        let group = if record.kind == Kind::Mark {
            None
        } else {
            Some(record.group)
        };
        let damage = Damage { offset, group };
        let end = HEAD_BYTES.saturating_add(to_usize(head.length));
        let body = bytes.get(HEAD_BYTES..end).ok_or(damage)?;
        if checksum(body) != head.body_sum {
            return Err(damage);
        }
        record.body = bytes.slice_ref(body);
        Ok((record, head.synced))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(kind: usize, group: u64, index: u64, body: &[u8]) -> Record {
        let body = Bytes::copy_from_slice(body);
        Record::new(Kind::ALL[kind], group.into(), index, body)
    }

    /// Later releases must be able to read these exact bytes.
    #[test]
    fn record_encoding_is_stable() {
        let mut bytes = Vec::new();
        record(1, 7, 300, b"ab").write(5, 72, 36, &mut bytes);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "3e7b9a366d48839e02000000240000000207000000000000002c010000000000006162"
        );
    }

    proptest! {
        #[test]
        fn record_decodes_only_at_its_own_offset(
            kind in 0..7_usize,
            group: u64,
            index: u64,
            body: Vec<u8>,
            salt: u32,
            offset: u32,
            other: u32,
        ) {
            let written = record(kind, group, index, &body);
            let mut bytes = Vec::new();
            written.write(salt, offset, offset / 2, &mut bytes);
            prop_assert_eq!(bytes.len(), written.size());
            bytes.push(1);
            let bytes = Bytes::from(bytes);
            let read = Record::read(&bytes, salt, offset);
            prop_assert_eq!(read, Ok((written, offset / 2)));
            if other != offset {
                prop_assert!(Record::read(&bytes, salt, other).is_err());
            }
        }

        #[test]
        fn a_changed_or_missing_byte_is_noticed(
            body: Vec<u8>,
            place: prop::sample::Index,
            change in 1..=255_u8,
        ) {
            let mut bytes = Vec::new();
            record(1, 7, 9, &body).write(3, 4, 2, &mut bytes);
            let place = place.index(bytes.len());
            let cut = Record::read(&Bytes::copy_from_slice(&bytes[..place]), 3, 4);
            prop_assert!(cut.is_err());
            bytes[place] ^= change;
            let damage = Record::read(&bytes.into(), 3, 4).unwrap_err();
            let group = (place >= HEAD_BYTES).then_some(7.into());
            prop_assert_eq!(damage, Damage { offset: 4, group });
        }

        #[test]
        fn arbitrary_bytes_are_rejected(bytes: Vec<u8>, salt: u32, offset: u32) {
            prop_assert!(Record::read(&bytes.into(), salt, offset).is_err());
        }
    }
}
