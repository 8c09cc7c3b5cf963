//! Tests that long histories are decided within a bounded number of steps.

use std::time::Instant;

use quicraft_checker::history::{Limits, Verdict};

use crate::workload::Workload;

/// The cost is linear for 10,000 operations by 16 clients on 16 keys, with up to a fifth unknown.
#[test]
fn ten_thousand_operations_are_decided() {
    for unknown in [0, 5, 20] {
        let workload = Workload {
            operations: 10_000,
            clients: 16,
            keys: 16,
            unknown,
            ..Workload::default()
        };
        let report = workload.run().check(&Limits::default());
        assert_eq!(report.verdict(), Verdict::Linearizable);
        assert!(
            report.steps < 30 * 10_000,
            "{} steps with {unknown} % unknown",
            report.steps
        );
    }
}

/// With one key and clients that never pause, the history cannot be split, but the search still
/// backtracks little.
#[test]
fn key_that_is_never_idle_is_decided() {
    for unknown in [0, 20] {
        let workload = Workload {
            operations: 1_000,
            clients: 16,
            unknown,
            ..Workload::default()
        };
        let report = workload.run().check(&Limits::default());
        assert_eq!(report.verdict(), Verdict::Linearizable);
        assert!(
            report.steps < 20 * 1_000,
            "{} steps with {unknown} % unknown",
            report.steps
        );
    }
}

/// A benchmark, run with `cargo test -p quicraft-checker --test history measure -- --ignored
/// --nocapture`.
#[test]
#[ignore = "prints how long checks take"]
fn measure() {
    for (clients, keys) in [(5, 1), (16, 1), (16, 16)] {
        for operations in [1_000, 4_000, 10_000] {
            for unknown in [0, 5, 20] {
                let workload = Workload {
                    operations,
                    clients,
                    keys,
                    unknown,
                    ..Workload::default()
                };
                let history = workload.run();
                let began = Instant::now();
                let report = history.check(&Limits::default());
                println!(
                    "{clients:2} clients, {keys:2} keys, {operations:5} operations, \
                     {:4} unknown: {:?}, {:8.1} ms, {} steps",
                    report.unknown,
                    report.verdict(),
                    began.elapsed().as_secs_f64() * 1e3,
                    report.steps,
                );
            }
        }
    }
}
