//! The responses that a shard remembers under the application's own request IDs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::entry::{Fingerprint, FirstUse, Request, Response};
use crate::micros::MICROS_PER_SECOND;

/// The bytes that an ID counts for, apart from its response. This is about its size in memory.
const ID_BYTES: u64 = 128;

/// The size of a table on one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    ids: u64,
    bytes: u64,
}

impl Usage {
    pub(super) const fn is_empty(self) -> bool {
        self.ids == 0
    }

    /// Converts the limit `bytes_max` to the number of IDs at which the table counts as full.
    ///
    /// The responses to the commands in flight are not known yet, so those commands are refused only if
    /// even empty responses would not fit. They can therefore make the table exceed its limit.
    pub(super) fn ids_in(self, bytes_max: u64) -> u64 {
        if let Some(free) = bytes_max.checked_sub(self.bytes) {
            return self.ids + free.div_ceil(ID_BYTES);
        }
        // A full table accepts IDs again once enough of them have expired.
        // This divides the limit by the average size of an ID, but multiplies first to stay exact.
        let product = u128::from(bytes_max) * u128::from(self.ids);
        let fitting = product.div_ceil(u128::from(self.bytes));
        u64::try_from(fitting).unwrap_or(u64::MAX)
    }
}

/// A table of responses that expire. Its IDs depend only on the log, so they are the same on every
/// node. The encoding of a response, and so the table's size, may differ between releases.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub(super) struct Requests {
    responses: BTreeMap<u128, Remembered>,
    /// The keys with the times at which they expire, in that order.
    #[serde(skip)]
    expiries: BTreeSet<(u64, u128)>,
    #[serde(skip)]
    bytes: u64,
}

/// The [service time](super::tables::Header::service_time) at which an ID expires, its response, and
/// since format 4 the fingerprint of its command. This is a tuple, so that no field names are stored.
#[derive(Debug, Serialize, Deserialize)]
struct Remembered(
    u64,
    Response,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<Fingerprint>,
);

impl Remembered {
    /// Returns the response to a later command with the same ID.
    fn response_to(&self, request: Request) -> Response {
        let Self(_expires, response, first) = self;
        match (*first, request.fingerprint) {
            (Some(fingerprint), Some(later)) if fingerprint.hash != later.hash => {
                let response = response.value().cloned();
                Response::Reused(Box::new(FirstUse {
                    fingerprint,
                    response,
                }))
            }
            _ => response.clone(),
        }
    }
}

/// The serialized form of a table.
#[derive(Deserialize)]
struct Stored {
    responses: BTreeMap<u128, Remembered>,
}

impl From<Stored> for Requests {
    fn from(Stored { responses }: Stored) -> Self {
        Self {
            expiries: responses
                .iter()
                .map(|(&key, &Remembered(expires, ..))| (expires, key))
                .collect(),
            bytes: responses
                .values()
                .map(|Remembered(_, response, _)| cost(response))
                .sum(),
            responses,
        }
    }
}

fn cost(response: &Response) -> u64 {
    let bytes = match response {
        Response::Value(value) => value.len(),
        // Do not count the text of an error. It may differ between releases, and must not make
        // replicas differ.
        _ => 0,
    };
    ID_BYTES + bytes as u64
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.responses.is_empty()
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            ids: self.responses.len() as u64,
            bytes: self.bytes,
        }
    }

    /// Returns the IDs and the times at which they expire.
    pub(super) fn without_responses(&self) -> impl Serialize {
        &self.expiries
    }

    /// Forgets the responses that have expired at `time`.
    pub(super) fn expire(&mut self, time: u64) {
        while let Some(&(expires, key)) = self.expiries.first()
            && expires <= time
        {
            self.expiries.pop_first();
            if let Some(Remembered(_, response, _)) = self.responses.remove(&key) {
                self.bytes -= cost(&response);
            }
        }

        debug_assert_eq!(
            self.expiries.len(),
            self.responses.len(),
            "each response has one expiry"
        );
        debug_assert_eq!(
            self.bytes == 0,
            self.is_empty(),
            "only the responses are counted"
        );
    }

    /// Returns the earlier response to `request`, or else calls `apply` and remembers its response.
    /// A full table refuses new IDs, because forgetting one early could apply a command twice.
    ///
    /// The table is full once it has `ids_max` IDs. Entries in format 2 have no such limit, and must
    /// still be refused by the table's size, as the nodes that first applied them did.
    pub(super) fn respond<E>(
        &mut self,
        request: Request,
        ids_max: Option<u64>,
        time: u64,
        apply: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Response, E> {
        if let Some(remembered) = self.responses.get(&request.key) {
            return Ok(remembered.response_to(request));
        }

        let usage = self.usage();
        let is_full = match ids_max {
            Some(ids_max) => usage.ids >= ids_max,
            None => usage.bytes >= request.bytes_max,
        };
        if is_full {
            return Ok(Response::TooManyIds);
        }

        let response = apply()?;
        // The command was not applied, so its ID stays free for the next attempt.
        if matches!(response, Response::Overdue) {
            return Ok(response);
        }

        let retention = request.seconds.saturating_mul(MICROS_PER_SECOND);
        let expires = time.saturating_add(retention);
        self.bytes += cost(&response);
        self.expiries.insert((expires, request.key));
        let remembered = Remembered(expires, response.clone(), request.fingerprint);
        self.responses.insert(request.key, remembered);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::super::payload::Payload;
    use super::*;

    /// Sends the ID `key` at `time`, and returns the time at which it was applied.
    fn send(table: &mut Requests, key: u128, time: u64) -> Option<u64> {
        let request = Request {
            key,
            seconds: 1,
            bytes_max: 2 * (ID_BYTES + 8),
            fingerprint: None,
        };
        let apply = || Ok::<_, ()>(Response::Value(Payload::concat(&[&time.to_le_bytes()])));
        // The leader has not applied the entry yet, so it still counts the IDs that expire there.
        let ids_max = table.usage().ids_in(request.bytes_max);
        table.expire(time);
        match table.respond(request, Some(ids_max), time, apply).unwrap() {
            Response::Value(bytes) => Some(u64::from_le_bytes(bytes[..].try_into().unwrap())),
            _ => None,
        }
    }

    #[test]
    fn id_is_remembered_until_exactly_its_retention_has_passed() {
        let table = &mut Requests::default();
        assert_eq!(send(table, 1, 5), Some(5));
        assert_eq!(send(table, 1, 1_000_004), Some(5));
        assert_eq!(send(table, 1, 1_000_005), Some(1_000_005));
    }

    #[test]
    fn limit_on_ids_is_reached_exactly_when_the_leaders_table_is_full() {
        let usage = Usage {
            ids: 3,
            bytes: 1_000,
        };
        assert_eq!(
            [0, 1_000, 1_001].map(|bytes_max| usage.ids_in(bytes_max)),
            [0, 3, 4]
        );
        assert_eq!(Usage::default().ids_in(2 * ID_BYTES), 2);
    }

    #[test]
    fn id_without_room_is_refused_whatever_the_table_and_its_leader_hold() {
        let request = Request::ALWAYS_REFUSED;
        let mut table = Requests::default();
        for key in 1..=2 {
            let leaders = [Usage::default(), table.usage()];
            let limits = leaders.map(|usage| Some(usage.ids_in(request.bytes_max)));
            for ids_max in limits.into_iter().chain([None]) {
                let response = table.respond(request, ids_max, 0, || Err("it was applied"));
                assert!(matches!(response, Ok(Response::TooManyIds)));
            }
            send(&mut table, key, 1);
        }
    }

    #[test]
    fn large_response_does_not_count_against_the_ids_in_flight() {
        let (ids, bytes) = (1, 1 << 20);
        assert_eq!(Usage { ids, bytes }.ids_in(bytes + 500 * ID_BYTES), 501);
    }

    #[test]
    fn full_table_refuses_new_ids_but_still_responds_to_old_ones() {
        let table = &mut Requests::default();
        assert_eq!(send(table, 1, 1), Some(1));
        assert_eq!(send(table, 2, 2), Some(2));
        let responses = std::mem::take(&mut table.responses);
        *table = Stored { responses }.into();
        assert_eq!(send(table, 3, 3), None);
        assert_eq!(send(table, 1, 4), Some(1));
        assert_eq!(send(table, 3, 1_000_001), Some(1_000_001));
        assert_eq!(send(table, 4, 1_000_001), None);
    }
}
