//! Scans the records of a segment, and distinguishes a torn write from corruption. A crash can tear
//! only the last write.
//!
//! The pages of a torn write may reach the disk in any order, so intact records after a broken
//! record do not prove that data was lost. Each record header stores the offset up to which the
//! file had been synced. Data was lost if a later header reports a synced offset beyond the start
//! of the broken record.

use bytes::Bytes;

use super::record::{Damage, HEAD_BYTES, Head, Record};
use super::{HEADER_BYTES, to_u32, to_usize};

/// The position at which a segment's records end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ended {
    /// The offset just after the last intact record.
    pub(crate) end: usize,
    /// The offset up to which the records are known to have been synced.
    pub(crate) synced: usize,
    /// The number of bytes after `end`, if a crash left a torn write there. The value is 0 if all
    /// bytes after `end` are zero.
    pub(crate) torn: usize,
}

/// Calls `visit` with each record of a segment and the record's offset, and returns where the
/// records end.
///
/// `synced` is the offset up to which the file is known to have been synced. A broken record before
/// that offset is an error.
pub(crate) fn scan(
    bytes: &Bytes,
    salt: u32,
    mut synced: usize,
    mut visit: impl FnMut(&Record, u32),
) -> Result<Ended, Damage> {
    let mut end = HEADER_BYTES;
    let damage = loop {
        let offset = to_u32(end);
        let unread = bytes.slice(end.min(bytes.len())..);
        match Record::read(&unread, salt, offset) {
            Ok((record, reported)) => {
                synced = synced.max(to_usize(reported));
                end += record.size();
                visit(&record, offset);
            }
            Err(damage) => break damage,
        }
    };

    let rest = bytes.get(end..).unwrap_or_default();
    if end < synced || was_synced_past(rest, salt, end) {
        return Err(damage);
    }
    let is_torn = rest.iter().any(|&byte| byte != 0);
    Ok(Ended {
        end,
        synced,
        torn: if is_torn { rest.len() } else { 0 },
    })
}

/// Returns whether a record header anywhere in `rest` reports that the file was synced beyond the
/// offset `end`. `rest` holds the bytes of the file from `end` onwards.
fn was_synced_past(rest: &[u8], salt: u32, end: usize) -> bool {
    for (offset, bytes) in (end..).zip(rest.windows(HEAD_BYTES)) {
        if let Some(head) = Head::read(bytes, salt, to_u32(offset))
            && to_usize(head.synced) > end
        {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::record::Kind;
    use super::*;

    const SALT: u32 = 77;

    /// Writes batches the way the journal does, syncing each before the next.
    fn batches(sizes: &[Vec<usize>]) -> (Vec<u8>, Vec<usize>) {
        let (mut bytes, mut ends) = (vec![9; 36], vec![36]);
        for batch in sizes {
            let synced = u32::try_from(bytes.len()).unwrap();
            for (index, &size) in (0..).zip(batch) {
                let record = Record::new(Kind::Entry, 5.into(), index, vec![1; size].into());
                let offset = u32::try_from(bytes.len()).unwrap();
                record.write(SALT, offset, synced, &mut bytes);
            }
            ends.push(bytes.len());
        }
        (bytes, ends)
    }

    fn scanned(bytes: &[u8]) -> Result<(Ended, usize), Damage> {
        let mut records = 0;
        let bytes = Bytes::copy_from_slice(bytes);
        let ended = scan(&bytes, SALT, 36, |_, _| records += 1)?;
        Ok((ended, records))
    }

    fn sizes() -> impl Strategy<Value = Vec<Vec<usize>>> {
        let batch = prop::collection::vec(0..90_usize, 1..5);
        prop::collection::vec(batch, 1..6)
    }

    proptest! {
        #[test]
        fn intact_segments_are_read_to_their_end(sizes in sizes(), zeros in 0..99_usize) {
            let (mut bytes, ends) = batches(&sizes);
            let end = bytes.len();
            bytes.resize(end + zeros, 0);
            let (ended, records) = scanned(&bytes).unwrap();
            let synced = ends[ends.len() - 2];
            prop_assert_eq!(ended, Ended { end, synced, torn: 0 });
            prop_assert_eq!(records, sizes.iter().map(Vec::len).sum::<usize>());
        }

        /// Damage in the last write is treated as a torn write and truncated. Damage in an earlier
        /// write is an error, provided that one record header of a later write is intact.
        #[test]
        fn damage_is_an_error_unless_it_is_in_the_last_write(
            sizes in sizes(),
            start: prop::sample::Index,
            changes: Vec<u8>,
        ) {
            let (whole, ends) = batches(&sizes);
            let last = ends[ends.len() - 2];
            let mut bytes = whole.clone();
            let start = 36 + start.index(whole.len() - 36);
            for (byte, change) in bytes[start..].iter_mut().zip(&changes) {
                *byte ^= change;
            }
            let changed = |(one, other)| one != other;
            let Some(first) = whole.iter().zip(&bytes).position(changed) else {
                prop_assert_eq!(scanned(&bytes).unwrap().0.end, whole.len());
                return Ok(());
            };
            let until = start + changes.len();
            match scanned(&bytes) {
                Ok((ended, _)) => {
                    prop_assert!(ended.end <= first && ended.torn > 0);
                    prop_assert!(first >= last || until > last, "{first} is before {last}");
                }
                Err(damage) => prop_assert!(first < last && to_usize(damage.offset) <= first),
            }
        }
    }

    #[test]
    fn segment_shorter_than_its_synced_offset_is_damaged() {
        let (bytes, ends) = batches(&[vec![3], vec![4]]);
        let bytes = Bytes::copy_from_slice(&bytes[..ends[1]]);
        let ended = scan(&bytes, SALT, ends[2], |_, _| ());
        let damage = Damage {
            offset: to_u32(ends[1]),
            group: None,
        };
        assert_eq!(ended, Err(damage));
    }
}
