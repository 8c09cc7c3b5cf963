//! Remembers which entries of a leader's log are known to round-trip through their encoding, so
//! that an entry is verified once and not for each follower.
//!
//! The entry at an index never changes in the log of one leader. The followers' streams move
//! through the log almost together, so only the latest run of consecutive entries is remembered. A
//! follower that is further behind has its entries verified again.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::digest::digest;
use super::encoding::Encoding;
use super::entry::EntryEncoding;
use super::{ValueEncoder, probe};
use crate::lock::lock;
use crate::raft_common::codec::CodecError;

/// The verified entries of one `Raft`.
#[derive(Debug, Default)]
pub(crate) struct Verified {
    run: Mutex<Option<Run>>,
    /// Held while a large entry is being encoded.
    encoding_lock: Mutex<()>,
}

/// Consecutive entries that one encoding is known to preserve.
#[derive(Debug)]
struct Run {
    /// The digest of the vote of the leader whose log has the entries.
    vote: u64,
    encoding: EntryEncoding,
    indexes: Range<u64>,
}

/// A handle to the verified entries of one leader, which is identified by its vote. The default
/// value remembers no entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderLog(Option<Leader>);

#[derive(Clone, Debug)]
struct Leader {
    verified: Arc<Verified>,
    /// The digest of the leader's vote.
    vote: u64,
}

impl LeaderLog {
    pub(crate) fn new(verified: &Arc<Verified>, vote: &impl Serialize) -> Self {
        let Ok(vote) = digest(vote, usize::MAX) else {
            return Self(None);
        };
        Self(Some(Leader {
            verified: Arc::clone(verified),
            vote,
        }))
    }

    /// Runs `encode` under a lock that all streams of the `Raft` share. Streams that start on a
    /// large entry at the same time would otherwise all verify it. This blocks, so it must not run
    /// on an async worker.
    pub(crate) fn exclusively<T>(&self, encode: impl FnOnce() -> T) -> T {
        let _guard = self
            .0
            .as_ref()
            .map(|leader| lock(&leader.verified.encoding_lock));
        encode()
    }

    /// Appends `value`, which is the entry at `index` or its command, and returns its size like
    /// [`ValueEncoder::encode`].
    pub(crate) fn write<T: Serialize + DeserializeOwned>(
        &self,
        index: u64,
        value: &T,
        bytes_max: usize,
        into: &mut BytesMut,
    ) -> Result<usize, CodecError> {
        let encoder = ValueEncoder::FOR_ENTRIES;
        let known = if probe::is_verbatim(value) {
            Some(EntryEncoding::General(Encoding::MessagePack))
        } else {
            self.encoding_of(index)
        };
        if let Some(encoding) = known {
            let written = encoder.write_entry_as(encoding, value, bytes_max, into);
            if let Some(size) = written {
                return Ok(size);
            }
        }

        let (size, encoding) = encoder.choose_for_entry(value, bytes_max, into)?;
        self.record(index, encoding);
        Ok(size)
    }

    fn encoding_of(&self, index: u64) -> Option<EntryEncoding> {
        let leader = self.0.as_ref()?;
        let latest = lock(&leader.verified.run);
        let run = latest.as_ref()?;
        if run.indexes.contains(&index) && run.vote == leader.vote {
            Some(run.encoding)
        } else {
            None
        }
    }

    fn record(&self, index: u64, encoding: EntryEncoding) {
        let Some(leader) = &self.0 else {
            return;
        };
        let end = index.saturating_add(1);

        let mut latest = lock(&leader.verified.run);
        if let Some(run) = latest.as_mut()
            && run.vote == leader.vote
        {
            // A follower that lags behind must not replace the run of the other followers.
            if index < run.indexes.end {
                return;
            }
            if index == run.indexes.end && run.encoding == encoding {
                run.indexes.end = end;
                return;
            }
        }
        *latest = Some(Run {
            vote: leader.vote,
            encoding,
            indexes: index..end,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use serde::{Deserialize, Deserializer};

    use super::*;
    use crate::raft_common::host_value::{ValueForm, decode_entry_value};

    thread_local! {
        static DECODED: Cell<u32> = const { Cell::new(0) };
    }

    #[derive(Serialize)]
    struct Counted(u8);

    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            DECODED.set(DECODED.get() + 1);
            #[derive(Deserialize)]
            struct Plain(u8);
            Plain::deserialize(from).map(|Plain(byte)| Self(byte))
        }
    }

    /// Sends the entries at `indexes` as the leader of `term`, and returns how many were verified.
    fn verifications(verified: &Arc<Verified>, term: u64, indexes: Range<u64>) -> u32 {
        let log = LeaderLog::new(verified, &term);
        for index in indexes {
            let written = log.write(index, &Counted(7), 100, &mut BytesMut::new());
            assert_eq!(written.unwrap(), 1);
        }
        DECODED.take()
    }

    #[test]
    fn entry_is_verified_once_for_all_followers_of_one_leader() {
        let verified = &Arc::default();
        assert_eq!(verifications(verified, 1, 10..20), 10);
        assert_eq!(verifications(verified, 1, 10..25), 5);
        assert_eq!(verifications(verified, 1, 5..25), 5);
        assert_eq!(verifications(verified, 1, 10..25), 0);
        assert_eq!(verifications(verified, 2, 20..25), 5);
    }

    #[test]
    fn second_follower_gets_the_encoding_that_preserved_the_entry() {
        let log = LeaderLog::new(&Arc::default(), &1);
        let values = [Some(Some(1)), Some(None), Some(None), None::<Option<u8>>];
        for index in [0_u8, 1, 2, 1, 2, 3, 0, 1] {
            let (value, mut bytes) = (values[usize::from(index)], BytesMut::new());
            log.write(index.into(), &value, 100, &mut bytes).unwrap();
            let decoded = decode_entry_value::<Option<Option<u8>>>(ValueForm::Named, &bytes);
            assert_eq!(decoded.unwrap(), value);
        }
    }
}
