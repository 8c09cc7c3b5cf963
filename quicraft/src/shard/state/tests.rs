//! Tests of how a shard's state applies entries and survives snapshots.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::SystemTime;

use quicraft_manager::CommandId;
use serde::{Deserialize, Serialize};

use super::super::entry::{Fingerprint, Request, Stamp, Time, decode, encode_response};
use super::super::pace::Reading;
use super::super::payload::Payload;
use super::*;
use crate::micros::time_of;

/// A sum, to which each upgrade adds 100 for every release that it covers.
#[derive(Default, Serialize, Deserialize)]
struct Sum(u64);

impl crate::StateMachine for Sum {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn upgrade(&mut self, releases: RangeInclusive<u64>) {
        self.0 += 100 * releases.count() as u64;
    }
}

fn empty(release: u64) -> ShardState {
    empty_of::<Sum>(release)
}

fn empty_of<S: crate::StateMachine>(release: u64) -> ShardState {
    let settings = Settings {
        sessions: SessionLimits::default(),
        snapshot_after_bytes: 1,
        release,
        request_retention: Duration::ZERO,
        request_bytes_max: 0,
    };
    let (name, files) = ("sum/0".parse().unwrap(), Files::new(PathBuf::new()));
    let mut state = ShardState::new(name, Constructor::of::<S>(), files, settings);
    state.reset().unwrap();
    state
}

fn command(sequence: u64, oldest: u64, release: u64, value: &[u8]) -> Command {
    let id = CommandId {
        client: 7,
        opened: 0,
        sequence,
    };
    Command::new(Parts {
        origin: Origin {
            id,
            oldest,
            request: None,
        },
        release,
        format: Format::Basic,
        author: None,
        stamp: Stamp::default(),
        value,
    })
}

/// Applies a command that adds 10, and returns its response unless it was skipped.
fn add_in(state: &mut ShardState, release: u64, sequence: u64, oldest: u64) -> Option<u64> {
    let command = command(
        sequence,
        oldest,
        release,
        &encode_response(&10_u64).unwrap(),
    );
    match state.apply(1, command).unwrap() {
        Response::Value(bytes) => Some(decode(&bytes).unwrap()),
        _ => None,
    }
}

fn add(state: &mut ShardState, sequence: u64, oldest: u64) -> Option<u64> {
    add_in(state, 0, sequence, oldest)
}

fn snapshot(state: &ShardState) -> Vec<u8> {
    let mut snapshot = Vec::new();
    state.checkpoint().unwrap()(&mut snapshot).unwrap();
    snapshot
}

#[test]
fn repeated_command_is_applied_once_even_across_a_snapshot() {
    let mut before = empty(0);
    assert_eq!(add(&mut before, 1, 1), Some(10));
    assert_eq!(add(&mut before, 2, 1), Some(20));
    let mut after = empty(0);
    after.restore(&mut &snapshot(&before)[..]).unwrap();
    assert_eq!(add(&mut after, 1, 1), Some(10));
    assert_eq!(add(&mut after, 3, 3), Some(30));
    // The client has acknowledged this response, so the table has dropped it.
    assert_eq!(add(&mut after, 2, 1), None);
    assert_eq!(after.get::<Sum>().unwrap().0, 30);
}

#[test]
fn repeated_id_without_a_value_releases_the_earlier_responses() {
    let mut state = empty(0);
    assert_eq!(add(&mut state, 1, 1), Some(10));
    assert_eq!(add(&mut state, 2, 1), Some(20));
    state.apply(2, command(2, 2, 0, &[])).unwrap();
    assert_eq!(add(&mut state, 1, 1), None);
    assert_eq!(state.get::<Sum>().unwrap().0, 20);
}

#[test]
fn small_commands_count_with_the_cost_of_their_entries() {
    let mut state = empty(0);
    add(&mut state, 1, 1);
    assert!(*state.published().applied_bytes.borrow() > ENTRY_COST_BYTES);
}

#[test]
fn each_release_is_migrated_once_before_the_first_entry_that_names_it() {
    let mut before = empty(3);
    assert_eq!(add_in(&mut before, 2, 1, 1), Some(210));
    let mut after = empty(3);
    after.restore(&mut &snapshot(&before)[..]).unwrap();
    after.apply(2, Command::marker(2, Format::Basic)).unwrap();
    assert_eq!(add_in(&mut after, 1, 2, 1), Some(220));
    after.apply(3, Command::marker(3, Format::Basic)).unwrap();
    assert_eq!(after.get::<Sum>().unwrap().0, 320);
}

#[test]
fn older_release_refuses_the_marker_and_the_snapshots_after_it() {
    let (mut old, mut new) = (empty(1), empty(2));
    assert!(!snapshot(&new).starts_with(&[0xff; 8]));
    old.restore(&mut &snapshot(&new)[..]).unwrap();
    new.apply(1, Command::marker(2, Format::Basic)).unwrap();
    let snapshot = snapshot(&new);
    let header = b"\xff\xff\xff\xff\xff\xff\xff\xff\x0a\0\0\0\0\0\0\0\x81\xa7release\x02";
    assert!(snapshot.starts_with(header));
    let applied = old.apply(1, Command::marker(2, Format::Basic)).map(drop);
    for result in [applied, old.restore(&mut &snapshot[..])] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("start it with release 2"), "{error}");
    }
}

/// Timers in microseconds, and the time and the seed with which each has fired.
#[derive(Default, Serialize, Deserialize)]
struct Alarms {
    pending: Vec<u64>,
    fired: Vec<(SystemTime, u64)>,
}

impl crate::StateMachine for Alarms {
    /// The timers to add, of which the last one fires first.
    type Command = Vec<u64>;
    type Response = ();

    fn apply(&mut self, timers: Vec<u64>) {
        self.pending.extend(timers);
    }

    fn next_timer(&self) -> Option<SystemTime> {
        self.pending.last().copied().map(time_of)
    }

    fn on_timer(&mut self, context: &Context) {
        self.pending.pop();
        self.fired.push((context.time(), context.seed()));
    }
}

fn with_alarms(timers: &Vec<u64>) -> ShardState {
    let mut state = empty_of::<Alarms>(0);
    let command = command(1, 1, 0, &encode_response(timers).unwrap());
    state.apply(1, command).unwrap();
    state
}

/// Applies a marker with the given stamp, and returns the times at which timers have fired so far.
fn tick(state: &mut ShardState, time: u64, cluster: u64) -> Vec<u64> {
    let (marker, ids_max) = (Command::marker(0, Format::Basic), None);
    let time = time.try_into().map_or(Time::None, Time::Plain);
    let stamp = Stamp {
        time,
        cluster,
        ids_max,
        is_serving: false,
    };
    let parts = marker.parts().unwrap();
    state
        .apply(2, Command::new(Parts { stamp, ..parts }))
        .unwrap();
    let fired = state.get::<Alarms>().unwrap().fired.iter();
    fired.map(|&(time, _)| micros_of(time)).collect()
}

#[test]
fn timer_fires_once_at_the_first_entry_that_has_reached_it() {
    let mut before = with_alarms(&vec![300, 200, 0]);
    assert_eq!(tick(&mut before, 0, 0), [0; 0], "the shard has no time yet");
    assert_eq!(tick(&mut before, 198, 0), [198]);
    let mut after = empty_of::<Alarms>(0);
    after.restore(&mut &snapshot(&before)[..]).unwrap();
    assert_eq!(*after.published.due.borrow(), Some(200));
    // A new leader's clock is behind, but the time does not go back.
    assert_eq!(tick(&mut after, 50, 0), [198, 200]);
    assert_eq!(tick(&mut after, 299, 0), [198, 200]);
    assert_eq!(tick(&mut after, 900, 0), [198, 200, 900]);
    assert_eq!(*after.published.due.borrow(), None);
}

#[test]
fn one_entry_fires_a_limited_number_of_timers_each_with_its_own_seed() {
    let mut state = with_alarms(&vec![5; TIMERS_PER_ENTRY + 1]);
    assert_eq!(tick(&mut state, 10, 0).len(), TIMERS_PER_ENTRY);
    assert_eq!(tick(&mut state, 10, 0).len(), TIMERS_PER_ENTRY + 1);
    let fired = state.get::<Alarms>().unwrap().fired.iter();
    let seeds: std::collections::BTreeSet<_> = fired.map(|&(_, seed)| seed).collect();
    assert_eq!(seeds.len(), TIMERS_PER_ENTRY + 1);
}

#[test]
fn each_restore_is_recorded_at_its_first_entry() {
    let mut state = with_alarms(&Vec::new());
    for (time, cluster, restored_at) in [
        (1, 0, 0),
        (20, 7, 20),
        (30, 7, 20),
        (40, 0, 20),
        (50, 8, 50),
    ] {
        tick(&mut state, time, cluster);
        assert_eq!(state.context.restored_at, restored_at);
    }
}

/// Stamps `command` in format 3, as a leader does whose clock has never been corrected.
fn paced(command: &Command, time: u64, ids_max: Option<u64>) -> Command {
    let time = Time::Paced(Reading {
        time,
        uncertainty: 0,
        is_agreed: true,
        clock_id: 1,
        uptime: time,
    });
    let (cluster, parts) = (0, command.parts().unwrap());
    let stamp = Stamp {
        time,
        cluster,
        ids_max,
        is_serving: false,
    };
    let format = Format::Paced;
    Command::new(Parts {
        format,
        stamp,
        ..parts
    })
}

#[test]
fn stamp_in_format_2_is_ignored_after_an_entry_in_format_3() {
    // Command 2 of client 7, with the time 200.
    const HEADER_IN_FORMAT_2: &[u8] = &[3, 0, 0, 0, 0, 0, 0, 0, 7, 0, 2, 0, 4, 200];
    let value = encode_response(&()).unwrap();
    let old = || Command::Shard(Payload::concat(&[HEADER_IN_FORMAT_2, &value]));

    let mut state = empty_of::<Calls>(0);
    state.apply(1, old()).unwrap();
    assert_eq!(state.context.time, 200);

    let mut state = empty_of::<Calls>(0);
    state
        .apply(1, paced(&command(1, 1, 0, &value), 100, None))
        .unwrap();
    state.apply(2, old()).unwrap();
    assert_eq!(state.context.time, 101);
}

#[test]
fn backlog_of_timers_waits_for_the_clock_instead_of_moving_the_time() {
    let (mut state, marker) = (
        with_alarms(&vec![5; 30_000]),
        Command::marker(0, Format::Paced),
    );
    for _ in 0..30 {
        state.apply(2, paced(&marker, 10, None)).unwrap();
    }
    assert!(state.context.time < 10 + TIMER_LEAD_MAX + 30);
    for time in (1..=30).map(|step| step * TIMER_LEAD_MAX) {
        state.apply(3, paced(&marker, time, None)).unwrap();
    }
    assert_eq!(state.get::<Alarms>().unwrap().fired.len(), 30_000);
}

/// The release and the time of each call of `observe`, and of each upgrade.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Calls(Vec<(u64, u64)>, Vec<(u64, u64)>);

impl crate::StateMachine for Calls {
    type Command = ();
    type Response = ();

    fn observe(&mut self, context: &Context) {
        self.0.push((context.release, context.time));
    }

    fn upgrade_with_context(&mut self, _: RangeInclusive<u64>, context: &Context) {
        self.1.push((context.release, context.time));
    }

    fn apply_with_context(&mut self, (): (), _: &Context) {}
}

#[test]
fn upgrade_is_an_event_of_its_own_except_in_a_replay_of_format_2() {
    let (mut state, value) = (empty_of::<Calls>(2), encode_response(&()).unwrap());
    let old = command(1, 1, 1, &value);
    let mut old = old.parts().unwrap();
    old.stamp.time = Time::Plain(100.try_into().unwrap());
    state.apply(1, Command::new(old)).unwrap();
    let new = paced(&command(2, 2, 2, &value), 200, None);
    state.apply(2, new).unwrap();
    let (observed, upgraded) = (vec![(1, 100), (2, 200), (2, 201)], vec![(1, 100), (2, 200)]);
    assert_eq!(state.get(), Some(&Calls(observed, upgraded)));
    assert_eq!(*state.published.upgraded_at.borrow(), 2);
}

#[test]
fn state_machine_without_apply_names_what_is_missing() {
    #[derive(Default, Serialize, Deserialize)]
    struct Nothing;
    impl crate::StateMachine for Nothing {
        type Command = ();
        type Response = ();
    }
    let apply = || crate::StateMachine::apply_with_context(&mut Nothing, (), &Context::default());
    let panic = std::panic::catch_unwind(apply).unwrap_err();
    assert!(
        panic
            .downcast::<String>()
            .unwrap()
            .contains("neither `apply`")
    );
}

/// A counter whose response is padded to `N` bytes, as different releases may do.
#[derive(Default, Serialize, Deserialize)]
struct Padded<const N: usize>(u64);

impl<const N: usize> crate::StateMachine for Padded<N> {
    type Command = ();
    type Response = String;

    fn apply(&mut self, (): ()) -> String {
        self.0 += 1;
        " ".repeat(N)
    }
}

/// Proposes ten request IDs, and returns how many are applied. Only the first entry is in format 3.
fn accepted_requests<const N: usize>(ids_max: Option<u64>) -> u64 {
    let (mut state, value) = (empty_of::<Padded<N>>(0), encode_response(&()).unwrap());
    state
        .apply(1, paced(&Command::marker(0, Format::Paced), 1, None))
        .unwrap();
    for number in 2..12_u64 {
        let plain = command(number, number, 0, &value);
        let mut parts = plain.parts().unwrap();
        parts.origin.request = Some(Request::new(&number.to_le_bytes(), Duration::MAX, 512));
        let command = match ids_max {
            Some(_) => paced(&Command::new(parts), number, ids_max),
            None => Command::new(parts),
        };
        state.apply(number, command).unwrap();
    }
    state.get::<Padded<N>>().unwrap().0
}

#[test]
fn size_of_a_response_does_not_decide_which_requests_are_refused() {
    for (ids_max, accepted) in [(Some(3), 3), (None, 4)] {
        assert_eq!(accepted_requests::<0>(ids_max), accepted);
        assert_eq!(accepted_requests::<300>(ids_max), accepted);
    }
}

/// An entry in format 4, from a leader that serves. Its ID is remembered for a second.
#[derive(Clone, Copy)]
struct Checked<'a> {
    time: u64,
    sequence: u64,
    value: &'a [u8],
    /// The fingerprint, if the command has a request ID. All such commands have the same ID.
    fingerprint: Option<u64>,
    author: u64,
    is_serving: bool,
    format: Format,
}

impl<'a> Checked<'a> {
    const fn new(time: u64, value: &'a [u8]) -> Self {
        Self {
            time,
            sequence: time,
            value,
            fingerprint: None,
            author: 0,
            is_serving: true,
            format: Format::Checked,
        }
    }

    const fn once(time: u64, value: &'a [u8], fingerprint: u64) -> Self {
        Self {
            fingerprint: Some(fingerprint),
            ..Self::new(time, value)
        }
    }

    fn apply_to(self, state: &mut ShardState) -> io::Result<Response> {
        let stamped = paced(&command(self.sequence, 1, 0, self.value), self.time, None);
        let mut parts = stamped.parts().unwrap();
        parts.format = self.format;
        parts.author = Some(self.author);
        parts.stamp.is_serving = self.is_serving;
        parts.stamp.ids_max = Some(u64::MAX);
        parts.origin.request = self.fingerprint.map(|hash| Request {
            fingerprint: Some(Fingerprint::from((hash, self.author))),
            ..Request::new(b"id", Duration::from_secs(1), u64::MAX)
        });
        state.apply(self.time, Command::new(parts))
    }
}

#[test]
fn seed_depends_on_the_leaders_secret_except_in_a_replay_of_format_3() {
    let seed = |format, clock_id| {
        let mut state = empty(0);
        let marker = paced(&Command::marker(0, format), 10, None);
        let mut parts = marker.parts().unwrap();
        parts.format = format;
        if let Time::Paced(reading) = &mut parts.stamp.time {
            reading.clock_id = clock_id;
        }
        state.apply(1, Command::new(parts)).unwrap();
        state.context.seed()
    };
    assert_eq!(seed(Format::Paced, 1), seed(Format::Paced, 2));
    assert_eq!(seed(Format::Checked, 1), seed(Format::Checked, 1));
    assert_ne!(seed(Format::Checked, 1), seed(Format::Checked, 2));
}

#[test]
fn marker_needs_a_snapshot_only_if_it_fires_a_timer() {
    let mut state = with_alarms(&vec![100]);
    assert!(state.has_changed_since(None));
    tick(&mut state, 50, 0);
    assert!(!state.has_changed_since(Some(1)));
    tick(&mut state, 100, 0);
    assert!(state.has_changed_since(Some(1)));
}

fn reloaded(state: &ShardState) -> ShardState {
    let mut copy = empty(0);
    copy.restore(&mut &snapshot(state)[..]).unwrap();
    copy
}

#[test]
fn reused_id_is_refused_with_the_first_response_unless_that_is_from_format_3() {
    let value = encode_response(&10_u64).unwrap();
    for format in [Format::Paced, Format::Checked] {
        let mut state = empty(0);
        let mut first = Checked::once(1, &value, 7);
        first.format = format;
        first.apply_to(&mut state).unwrap();

        let mut state = reloaded(&state);
        let same = Checked::once(2, &value, 7).apply_to(&mut state).unwrap();
        let other = Checked::once(3, &value, 8).apply_to(&mut state).unwrap();
        assert!(matches!(same, Response::Value(_)));
        assert_eq!(
            matches!(other, Response::Reused(_)),
            format == Format::Checked
        );
        assert_eq!(other.value().map(|bytes| &bytes[..]), Some(&value[..]));
        assert_eq!(state.get::<Sum>().unwrap().0, 10);
    }
}

#[test]
fn retention_counts_only_the_time_in_which_the_shard_serves() {
    const HOUR: u64 = 3_600_000_000;
    let value = encode_response(&10_u64).unwrap();
    let mut state = empty(0);
    let mut sum_after = |time, is_serving| {
        let mut entry = Checked::once(time, &value, 7);
        entry.is_serving = is_serving;
        entry.apply_to(&mut state).unwrap();
        state = reloaded(&state);
        state.get::<Sum>().unwrap().0
    };
    assert_eq!(sum_after(1, true), 10);
    assert_eq!(sum_after(400_001, true), 10);
    assert_eq!(sum_after(HOUR, false), 10);
    assert_eq!(sum_after(HOUR + 599_999, true), 10);
    assert_eq!(sum_after(HOUR + 600_000, true), 20);
}

#[test]
fn command_overtakes_a_backlog_of_timers_only_in_a_replay_of_format_3() {
    let value = encode_response(&Vec::<u64>::new()).unwrap();
    for format in [Format::Paced, Format::Checked] {
        let mut state = with_alarms(&vec![5; 3 * TIMERS_PER_ENTRY]);
        let mut is_refused = |time, sequence| {
            let mut entry = Checked::once(time, &value, 7);
            entry.format = format;
            entry.sequence = sequence;
            matches!(entry.apply_to(&mut state).unwrap(), Response::Overdue)
        };
        let is_checked = format == Format::Checked;
        assert_eq!(is_refused(10, 2), is_checked);
        assert_eq!(is_refused(20, 3), is_checked);
        assert!(!is_refused(30, 4), "this entry fires the last timer");
        assert_eq!(is_refused(40, 2), is_checked, "this is a late copy");
    }
}

#[test]
fn ignored_data_stops_a_shard_unless_its_field_was_removed_on_purpose() {
    #[derive(Serialize, Deserialize)]
    struct Note {
        owner: Option<u64>,
    }

    #[derive(Serialize, Deserialize)]
    struct Anonymous {}

    #[derive(Default, Serialize, Deserialize)]
    struct Notes<const MAY_IGNORE: bool>;

    impl<const MAY_IGNORE: bool> crate::StateMachine for Notes<MAY_IGNORE> {
        type Command = Anonymous;
        type Response = ();

        fn apply(&mut self, _: Anonymous) {}

        fn may_ignore(field: &str) -> bool {
            MAY_IGNORE && field == "owner"
        }
    }

    let apply = |mut state: ShardState, owner, author, format| {
        let value = encode_response(&Note { owner }).unwrap();
        let mut entry = Checked::new(1, &value);
        entry.author = author;
        entry.format = format;
        entry.apply_to(&mut state)
    };
    let strict = || empty_of::<Notes<false>>(2);
    for author in [1, 2, 3] {
        let error = apply(strict(), Some(7), author, Format::Checked).unwrap_err();
        assert!(error.to_string().contains("may_ignore"), "{error}");
        apply(strict(), None, author, Format::Checked).unwrap();
        apply(strict(), Some(7), author, Format::Paced).unwrap();
    }
    for (marker, author, is_ignored) in [(1, 0, false), (2, 1, true), (2, 2, false)] {
        let mut state = strict();
        let marker = Command::marker(marker, Format::Checked);
        state.apply(1, marker).unwrap();
        let applied = apply(state, Some(7), author, Format::Checked);
        assert_eq!(applied.is_ok(), is_ignored);
    }
    apply(empty_of::<Notes<true>>(2), Some(7), 2, Format::Checked).unwrap();
}
