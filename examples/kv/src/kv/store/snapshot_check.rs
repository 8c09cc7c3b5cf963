//! Detects damage to a snapshot file from the hash at its end.
//!
//! A snapshot is only a copy of the database, so a damaged one is rebuilt. Files are checked when
//! the store opens, and while they are sent. Checking a file whenever openraft asks for it would
//! block the state machine at every retry to an unreachable follower.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use blake3::OUT_LEN;

use super::limits::INSTALL_BYTES;

/// Records that a group's snapshot file is damaged. Clones share the same flag.
#[derive(Debug, Clone, Default)]
pub(crate) struct DamageFlag(Arc<AtomicBool>);

impl DamageFlag {
    fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether damage has been found, and clears the flag.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Verifies a snapshot file as its bytes are read, and sets a flag at the end if it is damaged.
#[derive(Debug)]
pub(crate) struct SnapshotCheck {
    hasher: blake3::Hasher,
    /// The number of bytes that have not been read yet.
    left: u64,
    /// The hash that is stored at the end of the file, or as much of it as has been read so far.
    stored: Vec<u8>,
    damage: DamageFlag,
}

impl SnapshotCheck {
    /// Starts to check a file of `length` bytes.
    pub(crate) fn new(length: u64, damage: DamageFlag) -> Self {
        // Flag an empty file as damaged now, because no read will call `update` for it.
        if length == 0 {
            damage.set();
        }
        Self {
            hasher: blake3::Hasher::new(),
            left: length,
            stored: Vec::new(),
            damage,
        }
    }

    /// Feeds the next bytes of the file into the check. Any bytes beyond the expected file length
    /// are ignored.
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        let left = usize::try_from(self.left).unwrap_or(usize::MAX);
        let bytes = &bytes[..bytes.len().min(left)];
        // The last `OUT_LEN` bytes of the file are the hash of all the others.
        let left_to_hash = left.saturating_sub(OUT_LEN);
        let (hashed, stored) = bytes.split_at(bytes.len().min(left_to_hash));
        self.hasher.update(hashed);
        self.stored.extend_from_slice(stored);
        self.left -= bytes.len() as u64;
        if self.left == 0 && self.hasher.finalize() != *self.stored {
            self.damage.set();
        }
    }
}

impl Write for SnapshotCheck {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a whole snapshot file, and returns whether it matches its hash.
pub(super) fn is_intact(file: &File) -> io::Result<bool> {
    let mut check = SnapshotCheck::new(file.metadata()?.len(), DamageFlag::default());
    io::copy(
        &mut BufReader::with_capacity(INSTALL_BYTES, file),
        &mut check,
    )?;
    Ok(!check.damage.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_flagged(bytes: &[u8], piece: usize) -> bool {
        let mut check = SnapshotCheck::new(bytes.len() as u64, DamageFlag::default());
        for piece in bytes.chunks(piece) {
            check.update(piece);
        }
        check.damage.take()
    }

    #[test]
    fn every_change_and_truncation_is_flagged_however_the_bytes_are_split() {
        let body = [7; 20];
        let whole = [body.as_slice(), blake3::hash(&body).as_bytes()].concat();
        for piece in 1..=whole.len() {
            assert!(!is_flagged(&whole, piece), "pieces of {piece}");
            for at in 0..whole.len() {
                let mut changed = whole.clone();
                changed[at] ^= 1;
                assert!(is_flagged(&changed, piece), "byte {at}");
                assert!(is_flagged(&whole[..at], piece), "{at} bytes");
            }
        }
    }
}
