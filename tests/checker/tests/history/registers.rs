//! Tests long histories of a correct register, and of registers that misbehave once.

use proptest::prelude::*;
use quicraft_checker::history::{Action, Limits, Operation, Verdict};

use crate::workload::{Bug, Workload, is_plainly_wrong, saw};

fn workload() -> impl Strategy<Value = Workload> {
    (any::<u64>(), 1..400_usize, 1..16_usize, 1..5_u64, 0..30_u64).prop_map(
        |(seed, operations, clients, keys, unknown)| Workload {
            seed,
            operations,
            clients,
            keys,
            unknown,
            ..Workload::default()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn correct_register_is_accepted(workload in workload()) {
        let report = workload.run().check(&Limits::default());
        prop_assert_eq!(report.verdict(), Verdict::Linearizable, "{:?}", report);
    }

    #[test]
    fn correct_register_with_repeated_values_is_accepted(workload in workload(), values in 2..20_u64) {
        let workload = Workload {
            operations: workload.operations / 4,
            clients: workload.clients.min(5),
            unknown: workload.unknown / 10,
            values: Some(values),
            ..workload
        };
        let report = workload.run().check(&Limits::default());
        prop_assert_eq!(report.verdict(), Verdict::Linearizable, "{:?}", report);
    }
}

/// Returns how many of 60 histories of a buggy register are rejected. Asserts that all obviously
/// wrong ones are rejected, and that the reported windows are short.
fn rejected(bug: Bug) -> usize {
    let mut rejected = 0;
    for seed in 0..60 {
        let workload = Workload {
            seed,
            operations: 300,
            clients: 4,
            unknown: seed % 10,
            bug: Some(bug),
            ..Workload::default()
        };
        let history = workload.run();
        let report = history.check(&Limits::default());
        if is_plainly_wrong(history.operations()) {
            assert_eq!(
                report.verdict(),
                Verdict::NotLinearizable,
                "{bug:?}, seed {seed}"
            );
        }
        if report.verdict() == Verdict::NotLinearizable {
            rejected += 1;
            let anomaly = &report.anomalies[0];
            // The window must include the writer of each observed value, unless the write started
            // earlier.
            let first = anomaly.window[0].begun;
            for value in anomaly.window.iter().filter_map(saw) {
                let writes = |operation: &&Operation| match operation.action {
                    Action::Write(new) | Action::Swap { new, .. } => new == value,
                    Action::Read => false,
                };
                let writer = history.operations().iter().find(writes);
                let is_shown = writer
                    .is_some_and(|writer| writer.begun < first || anomaly.window.contains(writer));
                assert!(is_shown, "{bug:?}, seed {seed}:\n{anomaly}");
            }
            let window = report.anomalies[0].window.len();
            assert!(
                window <= 6,
                "{bug:?}, seed {seed}:\n{}",
                report.anomalies[0]
            );
        }
    }
    rejected
}

#[test]
fn a_stale_read_is_rejected() {
    assert!(rejected(Bug::StaleRead) >= 50);
}

#[test]
fn a_lost_write_is_rejected() {
    // The lost value is often overwritten before anything reads it.
    assert!(rejected(Bug::LostWrite) >= 10);
}

#[test]
fn a_repeated_swap_is_rejected() {
    assert!(rejected(Bug::TwiceSwap) >= 15);
}

#[test]
fn a_late_write_is_rejected() {
    assert!(rejected(Bug::LateWrite) >= 10);
}
