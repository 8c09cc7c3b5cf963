//! Tests deduplication, stale commands, and that snapshots preserve the whole table.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quicraft_transport::internal::{Codec as _, RaftCodec};

use super::table::{Delivery, SessionTable, StaleCommand};
use super::{CommandId, SessionLimits};
use crate::requests::forward::Numbers;

const fn id(client: u128, opened: u64, sequence: u64) -> CommandId {
    CommandId {
        client,
        opened,
        sequence,
    }
}

fn table(clients: u32, window: u32) -> SessionTable<u64> {
    SessionTable::new(SessionLimits::new(clients, window))
}

/// Applies a command whose response is its log index.
fn apply(table: &mut SessionTable<u64>, id: CommandId, at: u64) -> Result<u64, StaleCommand> {
    table.apply(id, at, || at)
}

fn copy(table: &SessionTable<u64>) -> SessionTable<u64> {
    let mut bytes = bytes::BytesMut::new();
    RaftCodec::encode(table, &mut bytes).unwrap();
    RaftCodec::decode(&bytes).unwrap()
}

#[test]
fn defaults_match_the_documentation() {
    let limits = SessionLimits::default();
    assert_eq!((limits.clients, limits.window), (1_024, 64));
    assert_eq!(SessionLimits::new(0, 0), SessionLimits::new(1, 1));
}

#[test]
fn response_is_kept_within_the_window_and_stale_beyond_it() {
    let mut table = table(1, 3);
    for sequence in 1..=4 {
        assert_eq!(
            apply(&mut table, id(7, 0, sequence), 10 + sequence),
            Ok(10 + sequence)
        );
    }
    assert_eq!(apply(&mut table, id(7, 0, 2), 20), Ok(12));
    let error = apply(&mut table, id(7, 0, 1), 21).unwrap_err();
    assert_eq!(error.id.sequence, 1);
    assert!(error.to_string().contains("00000007 is too old"), "{error}");
}

#[test]
fn in_flight_commands_may_arrive_in_any_order() {
    let mut table = table(1, 3);
    for (at, sequence) in [(1, 3), (2, 1), (3, 2)] {
        assert_eq!(apply(&mut table, id(7, 0, sequence), at), Ok(at));
    }
    // A jump past the window also makes commands that never arrived stale.
    assert_eq!(apply(&mut table, id(7, 0, 9), 4), Ok(4));
    assert_eq!(table.judge(id(7, 0, 6), 5), Delivery::Stale);
    assert_eq!(table.judge(id(7, 0, 7), 5), Delivery::Fresh);
    assert_eq!(table.judge(id(7, 0, 0), 5), Delivery::Stale);
    assert_eq!(table.judge(id(8, 5, 0), 5), Delivery::Stale);
}

#[test]
fn least_recent_client_is_evicted_and_never_treated_as_new() {
    let mut table = table(2, 8);
    apply(&mut table, id(1, 0, 1), 10).unwrap();
    apply(&mut table, id(2, 0, 1), 11).unwrap();
    // A repeated command counts as a use by client 1.
    apply(&mut table, id(1, 0, 1), 12).unwrap();
    apply(&mut table, id(3, 9, 1), 13).unwrap();
    assert_eq!(table.clients(), 2);
    assert_eq!(apply(&mut table, id(1, 0, 1), 14), Ok(10));
    assert!(apply(&mut table, id(2, 0, 1), 15).is_err());
    assert!(apply(&mut table, id(2, 0, 2), 16).is_err());
    // Client 2 was last used at 11. A session opened earlier might be client 2, but one opened at
    // 11 or later cannot be.
    assert_eq!(table.judge(id(4, 10, 1), 17), Delivery::Stale);
    assert_eq!(table.judge(id(4, 11, 1), 17), Delivery::Fresh);
}

#[test]
fn numbers_are_allocated_only_within_the_window() {
    let numbers = Numbers::new(3);
    let oldest = numbers.take().unwrap();
    let second = numbers.take().unwrap();
    let third = numbers.take().unwrap();
    assert_eq!(third.sequence(), 3);
    assert!(numbers.take().is_none());
    // Finishing newer commands frees no room while the oldest is in flight.
    drop((second, third));
    assert!(numbers.take().is_none());
    drop(oldest);
    assert_eq!(numbers.take().map(|number| number.sequence()), Some(4));
}

/// One arrival of a command in the log, in a randomly generated workload.
///
/// In this workload, each client opens its session at the current log index and has a few commands
/// in flight. Any command may reach the log repeatedly and out of order.
#[derive(Clone, Debug)]
struct Happening {
    client: u128,
    sequence_back: u64,
    new: bool,
}

fn happenings() -> impl Strategy<Value = Vec<Happening>> {
    let one = (0..6_u128, 0..8_u64, any::<bool>());
    let one = one.prop_map(|(client, sequence_back, new)| Happening {
        client,
        sequence_back,
        new,
    });
    proptest::collection::vec(one, 0..200)
}

fn ids(happenings: &[Happening]) -> Vec<CommandId> {
    let mut open: BTreeMap<u128, (u64, u64)> = BTreeMap::new();
    let mut ids = Vec::new();
    for (at, happening) in happenings.iter().enumerate() {
        let entry = open.entry(happening.client).or_insert((at as u64, 1));
        if happening.new {
            entry.1 += 1;
        }
        let sequence = entry.1.saturating_sub(happening.sequence_back).max(1);
        ids.push(id(happening.client, entry.0, sequence));
    }
    ids
}

proptest! {
    /// Despite duplicates, reordering and eviction, no command is applied twice, and a duplicate
    /// gets the original response.
    #[test]
    fn nothing_is_run_twice(happenings in happenings(), clients in 1..5_u32, window in 1..5_u32) {
        let mut table = table(clients, window);
        let mut ran = BTreeMap::new();
        for (at, id) in (1..).zip(ids(&happenings)) {
            let mut fresh = false;
            let answer = table.apply(id, at, || { fresh = true; at });
            if fresh {
                prop_assert_eq!(ran.insert((id.client, id.sequence), at), None, "{:?}", id);
            }
            if let Ok(answer) = answer {
                prop_assert_eq!(ran.get(&(id.client, id.sequence)), Some(&answer));
            }
            prop_assert!(table.clients() <= clients as usize);
        }
    }

    /// A client never gets a `StaleCommand` error if it respects the limit on in-flight commands
    /// and is not evicted from the table.
    #[test]
    fn command_within_the_window_is_never_stale(happenings in happenings(), window in 1..9_u32) {
        let mut table = table(6, window);
        for (at, id) in (1..).zip(ids(&happenings)) {
            let newest = ids(&happenings[..usize::try_from(at).unwrap()]);
            let newest = newest.iter().filter(|other| other.client == id.client);
            let newest = newest.map(|other| other.sequence).max().unwrap_or_default();
            let judged = apply(&mut table, id, at);
            prop_assert_eq!(judged.is_ok(), id.sequence + u64::from(window) > newest);
        }
    }

    /// A table that is restored from a snapshot at any point behaves like the original table from
    /// then on.
    #[test]
    fn snapshot_preserves_the_whole_table(
        happenings in happenings(), clients in 1..5_u32, window in 1..5_u32, cut in 0..200_usize,
    ) {
        let mut table = table(clients, window);
        let mut restored = None;
        for (number, id) in ids(&happenings).into_iter().enumerate() {
            let at = number as u64 + 1;
            if number == cut {
                restored = Some(copy(&table));
            }
            let answer = apply(&mut table, id, at);
            if let Some(restored) = &mut restored {
                prop_assert_eq!(apply(restored, id, at), answer);
            }
        }
        if let Some(restored) = restored {
            prop_assert_eq!(restored, table);
        }
    }

    /// The allocator never returns the same sequence number twice. The difference between a new
    /// number and the oldest number in flight is always less than `window`.
    #[test]
    fn numbers_stay_within_the_window(ends in proptest::collection::vec(any::<u8>(), 0..100), window in 1..9_u32) {
        let numbers = Numbers::new(window);
        let mut in_flight = Vec::new();
        let mut seen = BTreeSet::new();
        for end in ends {
            if let Some(number) = numbers.take() {
                prop_assert!(seen.insert(number.sequence()));
                in_flight.push(number);
            } else {
                in_flight.remove(usize::from(end) % in_flight.len());
            }
            let sequences = in_flight.iter().map(|number| number.sequence());
            if let (Some(oldest), Some(newest)) = (sequences.clone().min(), sequences.max()) {
                prop_assert!(newest - oldest < u64::from(window));
            }
        }
    }
}

#[test]
fn acknowledged_commands_become_stale_and_later_ones_are_still_deduplicated() {
    let mut table = SessionTable::new(SessionLimits::new(1, 8));
    let id = |sequence| CommandId {
        client: 7,
        opened: 0,
        sequence,
    };
    for sequence in [1, 3] {
        table.record(id(sequence), sequence, sequence);
    }
    table.acknowledge(7, 3);
    // An acknowledgement that arrives late must not move the window back.
    table.acknowledge(7, 1);
    assert_eq!(table.judge(id(1), 4), Delivery::Stale);
    assert_eq!(table.judge(id(2), 5), Delivery::Stale);
    assert_eq!(table.judge(id(3), 6), Delivery::Repeated(&3));
    assert_eq!(table.judge(id(4), 7), Delivery::Fresh);
}
