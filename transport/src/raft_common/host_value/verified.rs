//! Remembers which entries of a leader's log have passed the check of their encoding, so that an entry
//! is verified once and not for each follower.
//!
//! One leader never changes the entry at an index. The followers' streams move through the log almost
//! together, so only the latest run of consecutive entries is remembered. A follower that is further
//! behind has its entries verified again.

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
    turn: Mutex<()>,
}

/// Consecutive entries that one encoding is known to preserve.
#[derive(Debug)]
struct Run {
    leader: u64,
    encoder: ValueEncoder,
    encoding: EntryEncoding,
    indexes: Range<u64>,
}

/// The verified entries of the leader with one vote. The default remembers nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderLog(Option<(Arc<Verified>, u64)>);

impl LeaderLog {
    pub(crate) fn new(verified: &Arc<Verified>, vote: &impl Serialize) -> Self {
        let leader = digest(vote, usize::MAX).ok();
        Self(leader.map(|leader| (Arc::clone(verified), leader)))
    }

    /// Runs `encode` while no other call of this method does. Streams that start on a large entry at the
    /// same time would otherwise all verify it. This blocks, so it must not run on an async worker.
    pub(crate) fn in_turn<T>(&self, encode: impl FnOnce() -> T) -> T {
        let _turn = self.0.as_ref().map(|(verified, _)| lock(&verified.turn));
        encode()
    }

    /// Appends `value`, which is the entry at `index` or its command, and returns its size like
    /// [`ValueEncoder::encode`].
    pub(crate) fn write<T: Serialize + DeserializeOwned>(
        &self,
        encoder: ValueEncoder,
        (index, value): (u64, &T),
        bytes_max: usize,
        into: &mut BytesMut,
    ) -> Result<usize, CodecError> {
        let known = if probe::is_verbatim(value) {
            Some(EntryEncoding::General(Encoding::MessagePack))
        } else {
            self.encoding_of(encoder, index)
        };
        if let Some(encoding) = known
            && let Some(size) = encoder.write_entry_as(encoding, value, bytes_max, into)
        {
            return Ok(size);
        }
        let (size, encoding) = encoder.choose_for_entry(value, bytes_max, into)?;
        self.record(encoder, index, encoding);
        Ok(size)
    }

    fn encoding_of(&self, encoder: ValueEncoder, index: u64) -> Option<EntryEncoding> {
        let (verified, leader) = self.0.as_ref()?;
        let run = lock(&verified.run);
        let run = run.as_ref().filter(|it| it.indexes.contains(&index))?;
        ((run.leader, run.encoder) == (*leader, encoder)).then_some(run.encoding)
    }

    fn record(&self, encoder: ValueEncoder, index: u64, encoding: EntryEncoding) {
        let Some(&(ref verified, leader)) = self.0.as_ref() else {
            return;
        };
        let (mut latest, end) = (lock(&verified.run), index.saturating_add(1));
        match latest.as_mut().filter(|it| it.leader == leader) {
            Some(run) if index < run.indexes.end => {}
            Some(run)
                if (run.indexes.end, run.encoder, run.encoding) == (index, encoder, encoding) =>
            {
                run.indexes.end = end;
            }
            _ => {
                *latest = Some(Run {
                    leader,
                    encoder,
                    encoding,
                    indexes: index..end,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use serde::{Deserialize, Deserializer};

    use super::*;
    use crate::frame::PROTOCOL_VERSION;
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
            Plain::deserialize(from).map(|it| Self(it.0))
        }
    }

    const ENCODER: ValueEncoder = ValueForm::Named.encoder().for_entries(PROTOCOL_VERSION);

    /// Sends the entries at `indexes` as the leader of `term`, and returns how many were verified.
    fn verifications(verified: &Arc<Verified>, term: u64, indexes: Range<u64>) -> u32 {
        let log = LeaderLog::new(verified, &term);
        for index in indexes {
            let written = log.write(ENCODER, (index, &Counted(7)), 100, &mut BytesMut::new());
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
            log.write(ENCODER, (index.into(), &value), 100, &mut bytes)
                .unwrap();
            let decoded = decode_entry_value::<Option<Option<u8>>>(ValueForm::Named, &bytes);
            assert_eq!(decoded.unwrap(), value);
        }
    }
}
