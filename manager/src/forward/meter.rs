//! Counts and times the requests of one group. The metric handles for successful requests are
//! cached, so measuring such a request costs only two clock reads and two additions.

use std::sync::OnceLock;

use metrics::{Counter, Histogram};
use tokio::time::Instant;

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

/// The value of the `outcome` metric label for a successful request.
const DONE: &str = "done";

/// Returns the value of the `outcome` metric label for a failed request.
const fn outcome(error: &RequestError) -> &'static str {
    match error {
        RequestError::NoLeader { .. } => "no_leader",
        RequestError::Overloaded { .. } => "overloaded",
        RequestError::TooLarge { .. } => "too_large",
        RequestError::Unsendable { .. } => "unsendable",
        RequestError::Stopped { .. } | RequestError::Outvoted { .. } => "stopped",
        RequestError::Unknown { .. } => "unknown",
        RequestError::Failed { .. } => "failed",
    }
}

/// The request metrics of one group.
#[derive(Debug)]
pub(crate) struct CommandMeter {
    group: String,
    /// The cached handles for successful requests, by operation. Failures are counted without a
    /// cached handle.
    done: [OnceLock<(Histogram, Counter)>; OPERATIONS.len()],
}

impl CommandMeter {
    pub(crate) fn new(group: &GroupName) -> Self {
        Self {
            group: group.to_string(),
            done: [const { OnceLock::new() }; OPERATIONS.len()],
        }
    }

    /// Starts measuring a request. If the returned value is dropped before its `end` method is
    /// called, the request is counted with the outcome `dropped`.
    pub(crate) fn begin(&self, method: u16) -> Measure<'_> {
        let method = match method {
            method::SET_VOTERS => method::CHANGE,
            method::TRUST => method::COMPARE,
            other => other,
        };
        let known = OPERATIONS.iter().position(|&(known, _)| known == method);
        Measure {
            meter: self,
            operation: known.unwrap_or_default(),
            start: Instant::now(),
            outcome: Some("dropped"),
        }
    }

    fn counter(&self, operation: &'static str, outcome: &'static str) -> Counter {
        metrics::counter!(
            "quicraft_commands_total",
            "group" => self.group.clone(), "operation" => operation, "outcome" => outcome
        )
    }
}

/// The measurement of an in-flight request.
#[derive(Debug)]
pub(crate) struct Measure<'a> {
    meter: &'a CommandMeter,
    operation: usize,
    start: Instant,
    /// `None` if the request is not recorded.
    outcome: Option<&'static str>,
}

impl Measure<'_> {
    /// Ends the measurement with the request's outcome.
    pub(crate) fn end(mut self, error: Option<&RequestError>) {
        self.outcome = Some(error.map_or(DONE, outcome));
    }

    /// Ends the measurement without recording it.
    pub(crate) fn discard(mut self) {
        self.outcome = None;
    }
}

impl Drop for Measure<'_> {
    fn drop(&mut self) {
        let (meter, (_, operation)) = (self.meter, OPERATIONS[self.operation]);
        let Some(outcome) = self.outcome else { return };
        if outcome != DONE {
            meter.counter(operation, outcome).increment(1);
            return;
        }
        let (seconds, counter) = meter.done[self.operation].get_or_init(|| {
            let group = meter.group.clone();
            let seconds = metrics::histogram!(
                "quicraft_command_seconds", "group" => group, "operation" => operation
            );
            (seconds, meter.counter(operation, DONE))
        });
        // Only successes are timed, because immediate refusals would make the latency look too low.
        seconds.record(self.start.elapsed());
        counter.increment(1);
    }
}
