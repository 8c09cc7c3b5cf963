//! Turns the changes to a shard's [`Tables`] into the bookmarks of a durable state, and back.
//!
//! A bookmark starts with its kind and a section that holds the position in the log. A complete
//! bookmark continues with the tables. Writing those for every batch would cost as much as all
//! retained responses, so a partial bookmark has only the header and the batch's [`Step`]s.

use std::{io, mem};

use quicraft_manager::CommandId;
use serde::{Deserialize, Serialize};

use super::entry::{Fingerprint, Origin, Request, Response};
use super::payload::Payload;
use super::tables::{Header, Tables, encode, read_section, write_section};
use crate::Bookmark;

const COMPLETE: u8 = 1;
const PARTIAL: u8 = 2;

/// The size up to which partial bookmarks may accumulate, however small the tables are.
const PARTIAL_BYTES_MIN: usize = 64 << 10;

/// The arguments of one call of [`Tables::respond`], and the response if the command was applied. A
/// step and its parts are tuples, so that no field names are stored.
type Step = (
    StoredPosition,
    StoredSession,
    Option<StoredRequest>,
    Option<Response>,
);

/// The log index and the [service time](Header::service_time).
type StoredPosition = (u64, u64);

/// The three fields of a [`CommandId`], and [`Origin::oldest`].
type StoredSession = (u128, u64, u64, u64);

/// The fields of a [`Request`]. The last one exists since format 4.
#[derive(Debug, Serialize, Deserialize)]
struct StoredRequest(
    u128,
    u64,
    u64,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<Fingerprint>,
);

#[derive(Debug, Default)]
pub(super) struct Journal {
    steps: Vec<Step>,
    /// The bytes of partial bookmarks that may still be written. While this is 0, the next bookmark
    /// is complete.
    allowance: usize,
}

impl Journal {
    /// Records a call of [`Tables::respond`], and the result of `apply` if that was called.
    pub(super) fn record(
        &mut self,
        origin: Origin,
        index: u64,
        time: u64,
        applied: Option<Response>,
    ) {
        if let Some(&(previous_position, ..)) = self.steps.last() {
            let (_index, previous_time) = previous_position;
            debug_assert!(
                previous_time <= time,
                "a replay refuses a time that goes back"
            );
        }

        let Origin { id, oldest, .. } = origin;
        let session = (id.client, id.opened, id.sequence, oldest);
        // Store a limit that always accepts or always refuses the request ID, so that a replay
        // repeats the decision, whichever limit originally led to it.
        let bytes_max = if applied.is_some() { u64::MAX } else { 0 };
        let request = origin.request.map(|request| {
            StoredRequest(request.key, request.seconds, bytes_max, request.fingerprint)
        });
        self.steps.push(((index, time), session, request, applied));
    }

    /// Returns the bookmark for everything that has been recorded since the previous one.
    pub(super) fn bookmark(&mut self, tables: &Tables, position: &[u8]) -> io::Result<Bookmark> {
        let steps = mem::take(&mut self.steps);
        let is_complete = self.allowance == 0;
        let kind = if is_complete { COMPLETE } else { PARTIAL };

        let mut bytes = vec![kind];
        write_section(encode(&Payload::concat(&[position]))?, &mut bytes)?;
        if is_complete {
            let write_tables = tables.checkpoint()?;
            write_tables(&mut bytes)?;
            self.allowance = bytes.len().max(PARTIAL_BYTES_MIN);
        } else {
            write_section(encode(&(tables.header, steps))?, &mut bytes)?;
            self.allowance = self.allowance.saturating_sub(bytes.len());
        }
        Ok(Bookmark {
            bytes,
            replaces_earlier: is_complete,
        })
    }
}

/// Returns the tables and the position that `bookmarks` end with, or `None` if there are none.
pub(super) fn replay(bookmarks: &[Vec<u8>]) -> io::Result<Option<(Tables, Vec<u8>)>> {
    let mut replayed: Option<(Tables, Vec<u8>)> = None;
    for bookmark in bookmarks {
        let (&kind, mut input) = bookmark.split_first().ok_or_else(invalid)?;
        let position: Payload = read_section(&mut input)?;
        let tables = match (kind, replayed) {
            (COMPLETE, _) => Tables::read(&mut input)?,
            (PARTIAL, Some((mut tables, _))) => {
                replay_partial(&mut tables, input)?;
                tables
            }
            _ => return Err(invalid()),
        };
        replayed = Some((tables, position.to_vec()));
    }
    Ok(replayed)
}

/// Applies the header and the steps of a partial bookmark to `tables`.
fn replay_partial(tables: &mut Tables, mut input: &[u8]) -> io::Result<()> {
    let (header, steps): (Header, Vec<Step>) = read_section(&mut input)?;
    for ((index, time), session, request, applied) in steps {
        if time < tables.header.service_time() {
            return Err(invalid());
        }
        tables.header.set_service_time(time);
        let origin = origin(session, request);
        // No `ids_max` is needed, because the stored `bytes_max` already makes the replay accept or
        // refuse a request ID as before.
        let ids_max = None;
        tables.respond(origin, ids_max, index, || applied.ok_or_else(invalid))?;
    }
    tables.header = header;
    Ok(())
}

fn invalid() -> io::Error {
    io::Error::other("the bookmarks are incomplete or out of order")
}

fn origin(session: StoredSession, request: Option<StoredRequest>) -> Origin {
    let (client, opened, sequence, oldest) = session;
    let request = request.map(
        |StoredRequest(key, seconds, bytes_max, fingerprint)| Request {
            key,
            seconds,
            bytes_max,
            fingerprint,
        },
    );
    Origin {
        id: CommandId {
            client,
            opened,
            sequence,
        },
        oldest,
        request,
    }
}

#[cfg(test)]
mod tests {
    use quicraft_manager::SessionLimits;

    use super::super::entry::{Format, Stamp, Time};
    use super::*;

    fn stored(tables: &Tables) -> Vec<u8> {
        let mut bytes = Vec::new();
        tables.checkpoint().unwrap()(&mut bytes).unwrap();
        bytes
    }

    /// The commands repeat, sessions are evicted, and request IDs expire and fill their table. In
    /// format 4, IDs are also reused, and there are outages and overdue timers.
    #[test]
    fn bookmarks_restore_the_tables_and_stay_bounded() {
        let (mut tables, mut journal) = (Tables::new(SessionLimits::new(3, 8)), Journal::default());
        let (mut bookmarks, mut complete) = (Vec::new(), 0);
        for index in 1..=3_000_u64 {
            let random = index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            let (client, sequence) = (index / 50 + random % 2, index / 2 + 1);
            let is_checked = index > 2_000;
            let fingerprint = is_checked.then_some(Fingerprint::from((random % 7, random % 2)));
            let request = StoredRequest((random % 40).into(), 1, 1_500, fingerprint);
            let request = (random % 3 == 0).then_some(request);
            let origin = origin((client.into(), index - 1, sequence, sequence - 1), request);
            let (time, cluster) = (index * 20_000, index / 1_000);
            let stamp = Stamp {
                time: Time::Plain(time.try_into().unwrap()),
                cluster,
                ids_max: None,
                is_serving: random % 5 != 0,
            };
            let format = if is_checked {
                Format::Checked
            } else {
                Format::Basic
            };
            tables.header.advance(format, stamp);
            let ids_max = (index > 1_500).then_some(5);
            let response = if is_checked && random % 11 == 0 {
                Response::Overdue
            } else {
                Response::Value(Payload::concat(&[&index.to_le_bytes()]))
            };
            let mut applied = None;
            let apply = || Ok(applied.insert(response).clone());
            tables.respond(origin, ids_max, index, apply).unwrap();
            journal.record(origin, index, tables.header.service_time(), applied);
            if random % 4 != 0 {
                continue;
            }
            let bookmark = journal.bookmark(&tables, &index.to_le_bytes()).unwrap();
            if bookmark.replaces_earlier {
                bookmarks.clear();
                complete += 1;
            }
            bookmarks.push(bookmark.bytes);
            assert!(bookmarks.concat().len() < PARTIAL_BYTES_MIN + 5_000);
            if random % 64 == 0 {
                let (replayed, position) = replay(&bookmarks).unwrap().unwrap();
                assert_eq!(position, index.to_le_bytes());
                assert_eq!(stored(&replayed), stored(&tables), "at {index}");
            }
        }
        assert!((2..10).contains(&complete), "{complete} complete bookmarks");
        assert!(replay(&bookmarks[1..]).is_err());
        bookmarks.swap(1, 2);
        assert!(replay(&bookmarks).is_err());
    }
}
