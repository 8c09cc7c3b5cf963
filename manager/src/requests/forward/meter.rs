//! Counts and times the requests of one group. The metric handles for successful requests are
//! cached, so measuring such a request costs only two clock reads and two additions.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use metrics::{Counter, Histogram};
use quicraft_transport::internal::lock;

use super::method;
use crate::{GroupName, RequestError};

/// The value of the `operation` metric label for each RPC method.
const OPERATIONS: [(u16, &str); 7] = [
    (method::PROPOSE, "propose"),
    (method::READ_POINT, "read"),
    (method::CHANGE, "change"),
    (method::PROGRESS, "progress"),
    (method::TRANSFER, "transfer"),
    (method::COMPARE, "compare"),
    (method::QUERY, "query"),
];

/// Returns the position of `method` in [`OPERATIONS`], and its label.
fn operation(method: u16) -> (usize, &'static str) {
    let method = match method {
        method::SET_VOTERS | method::PREPARE => method::CHANGE,
        method::TRUST => method::COMPARE,
        other => other,
    };
    let position = OPERATIONS
        .iter()
        .position(|&(listed, _)| listed == method)
        .unwrap_or(0);
    let (_, label) = OPERATIONS[position];
    (position, label)
}

/// The value of the `outcome` metric label for a successful request.
const DONE: &str = "done";

/// Returns the value of the `outcome` metric label for a failed request.
const fn outcome(error: &RequestError) -> &'static str {
    match error {
        RequestError::NoLeader { .. } => "no_leader",
        RequestError::Overloaded { .. } => "overloaded",
        RequestError::TooLarge { .. } => "too_large",
        RequestError::Unsendable { .. } => "unsendable",
        RequestError::Stopped { .. }
        | RequestError::Outvoted { .. }
        | RequestError::OtherCluster { .. } => "stopped",
        RequestError::Unknown { .. } => "unknown",
        RequestError::Failed { .. } => "failed",
    }
}

/// The request metrics of one group.
#[derive(Debug)]
pub(crate) struct CommandMeter {
    group: String,
    /// The cached handles for successful requests, by operation.
    done: [OnceLock<(Histogram, Counter)>; OPERATIONS.len()],
    /// The handles for the failures that have happened. A recorder may drop a series without a handle.
    failures: Mutex<Vec<Failures>>,
}

#[derive(Debug)]
struct Failures {
    operation: &'static str,
    outcome: &'static str,
    counter: Counter,
}

impl CommandMeter {
    pub(crate) fn new(group: &GroupName) -> Self {
        Self {
            group: group.to_string(),
            done: [const { OnceLock::new() }; OPERATIONS.len()],
            failures: Mutex::default(),
        }
    }

    /// Records the duration of a successful request, or the error of a failed one. Only successes are
    /// timed, because immediate refusals would make the latency look too low.
    pub(super) fn record(&self, method: u16, result: Result<Duration, &RequestError>) {
        let (position, operation) = operation(method);
        let took = match result {
            Ok(took) => took,
            Err(error) => {
                self.count_failure(operation, outcome(error));
                return;
            }
        };

        let (seconds, counter) = self.done[position].get_or_init(|| {
            let seconds = metrics::histogram!(
                "quicraft_command_seconds", "group" => self.group.clone(), "operation" => operation
            );
            (seconds, self.counter(operation, DONE))
        });
        seconds.record(took);
        counter.increment(1);
    }

    /// Records a request whose caller has stopped waiting before it had a result.
    pub(super) fn record_dropped(&self, method: u16) {
        let (_, operation) = operation(method);
        self.count_failure(operation, "dropped");
    }

    fn count_failure(&self, operation: &'static str, outcome: &'static str) {
        let mut failures = lock(&self.failures);
        let known = failures
            .iter()
            .find(|known| known.operation == operation && known.outcome == outcome);
        if let Some(known) = known {
            known.counter.increment(1);
            return;
        }
        let counter = self.counter(operation, outcome);
        counter.increment(1);
        failures.push(Failures {
            operation,
            outcome,
            counter,
        });
    }

    fn counter(&self, operation: &'static str, outcome: &'static str) -> Counter {
        metrics::counter!(
            "quicraft_commands_total",
            "group" => self.group.clone(), "operation" => operation, "outcome" => outcome
        )
    }
}
