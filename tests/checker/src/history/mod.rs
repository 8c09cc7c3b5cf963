//! Records client operations and checks that they are linearizable.
//!
//! A [`History`] records [`Operation`]s, which are reads, writes and compare-and-swaps of [`Key`]s.
//! Each has a logical start time, an end time and an [`Outcome`]. [`History::check`] decides for
//! each key whether the history is linearizable. That is the case if each operation can be assigned
//! an instant between its start and its end, such that a register that executes the operations in
//! that order gives the recorded responses.
//!
//! # Example
//!
//! ```
//! use quicraft_checker::history::{Action, History, Key, Limits, Outcome, Verdict};
//!
//! let mut history = History::new();
//! let key = Key { group: 7, number: 1 };
//! let write = history.begin(1, 3, key, Action::Write(10)); // client 1 calls node 3
//! let read = history.begin(2, 1, key, Action::Read); // client 2 calls node 1
//! history.end(read, Outcome::Read(Some(10)));
//! history.end(write, Outcome::Unknown); // timed out, but may still take effect
//! let report = history.check(&Limits::default());
//! assert!(matches!(report.verdict(), Verdict::Linearizable));
//! ```
//!
//! **Write each value only once per key**, for example by using a counter. A response then
//! identifies the write that it observed, and operations with an unknown outcome add no cost.
//! Repeated values are allowed, but are slower to check.
//!
//! # Unknown outcomes
//!
//! [`Outcome::Unknown`] means that the operation may take effect at any time after it started, even
//! after the client gave up, or never. An operation that was never ended counts as unknown.
//!
//! [`Outcome::NotDone`] is for operations that definitely had no effect and never will, such as
//! those refused before they were sent. If such a claim is wrong, it shows up as a read of a value
//! that was never written.
//!
//! # Algorithm and cost
//!
//! A history is linearizable if each key's history is (locality, Herlihy and Wing 1990), so keys
//! are checked separately. First, the observed values are used to drop unknown operations or give
//! them an end time (`settle`). Then the history is split wherever no operation is in flight
//! (`decide`), and each piece is passed to a library (`search`).
//!
//! The problem is NP-complete, so [`Limits`] bounds the steps per key and the bytes per piece. A
//! key that exceeds them is [`Undecided`] and never passes. With unique values, a check takes a few
//! steps per operation regardless of how many outcomes are unknown: 10,000 operations on 16 keys
//! take less than a second.
//!
//! A piece of `n` operations needs at least `2 n²` bytes. For a single key that is never idle (16
//! clients without a pause), the defaults decide 4,000 operations in a few seconds, but cannot
//! decide 10,000. Spread the load over several keys, or let clients pause occasionally.
//!
//! Repeated values need a real search. The library is tested with 102 etcd histories, which have 5
//! values, 80 operations, 10 to 20 unknown outcomes, and swaps that do not report the value that
//! they saw. This checker decides 101 of them correctly, most within milliseconds, and leaves one
//! undecided.
//!
//! # Choice of library
//!
//! `todc-utils` 0.1.1 implements Wing and Gong's algorithm with Lowe's memoization. It is tested
//! with the same histories as other checkers, uses no dependencies, threads or clock, and is small
//! enough to review. It is no longer actively developed (last release 2023, last repository change
//! 2024). It has no search bound and requires complete histories, so this module handles both.
//!
//! Two maintained alternatives were rejected. `stateright` has no memoization, copies the whole
//! history at each step and recurses once per operation, so it only suits the short histories of a
//! model checker. `porcupine-rs` is bounded by wall-clock time, which would make a seed's verdict
//! depend on the machine, and it depends on a benchmark harness.

mod decide;
mod effect;
mod operation;
mod recorder;
mod search;
mod settle;
mod shrink;
mod timeline;
mod verdict;

pub use operation::{Action, Key, Operation, Outcome, Value};
pub use recorder::{History, Ticket};
pub use verdict::{Anomaly, Limits, Report, Undecided, Verdict};
