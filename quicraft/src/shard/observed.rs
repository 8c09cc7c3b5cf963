//! Gives each request a `tracing` span, and logs the requests that are slow.

use std::pin::Pin;
use std::time::Duration;

use quicraft_identity::internal::LogLimit;
use quicraft_manager::GroupName;
use quicraft_manager::internal::trace::Trace;
use quicraft_transport::TransportHandle;
use tokio::time::Instant;
use tracing::field::Empty;
use tracing::{Instrument as _, Span};

use crate::{Error, ErrorKind};

/// A request that takes at least this long is logged.
const SLOW_REQUEST: Duration = Duration::from_secs(1);

/// The period in which a node logs up to ten slow requests.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The kind of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Propose,
    Read,
    Query,
}

impl Operation {
    const fn label(self) -> &'static str {
        match self {
            Self::Propose => "propose",
            Self::Read => "read",
            Self::Query => "query",
        }
    }

    fn span(self, shard: &GroupName) -> Span {
        // The name of a span must be a constant.
        macro_rules! span {
            ($name:literal) => {
                tracing::debug_span!(
                    target: "quicraft::request", $name,
                    %shard, leader = Empty, retries = Empty, outcome = Empty, stage = Empty
                )
            };
        }
        match self {
            Self::Propose => span!("propose"),
            Self::Read => span!("read"),
            Self::Query => span!("query"),
        }
    }
}

/// Limits the rate at which a node logs its slow requests.
#[derive(Debug)]
pub(super) struct SlowRequests {
    limit: LogLimit,
    created_at: Instant,
}

impl SlowRequests {
    pub(super) fn new() -> Self {
        Self {
            limit: LogLimit::default(),
            created_at: Instant::now(),
        }
    }

    /// Returns the number of lines that were suppressed before this one, or `None` to suppress it too.
    fn admit(&self, now: Instant) -> Option<u64> {
        let period = (now - self.created_at).as_secs() / LOG_PERIOD.as_secs();
        self.limit.admit(period)
    }
}

/// A request in progress. It is reported when this value is dropped, so that a request whose caller gives
/// up is reported too.
pub(super) struct Observed<'a> {
    operation: Operation,
    shard: &'a GroupName,
    transport: &'a TransportHandle,
    slow_requests: &'a SlowRequests,
    started: Instant,
    trace: Trace,
    span: Span,
    outcome: &'static str,
}

impl<'a> Observed<'a> {
    pub(super) fn new(
        operation: Operation,
        shard: &'a GroupName,
        transport: &'a TransportHandle,
        slow_requests: &'a SlowRequests,
    ) -> Self {
        let started = Instant::now();
        Self {
            operation,
            shard,
            transport,
            slow_requests,
            started,
            trace: Trace::new(started),
            span: operation.span(shard),
            outcome: "dropped",
        }
    }

    /// Runs `request` in the span. The request is borrowed, so that this future does not hold a second copy.
    pub(super) async fn run<T>(
        mut self,
        request: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        let result = self
            .trace
            .scope(request)
            .instrument(self.span.clone())
            .await;
        self.outcome = match &result {
            Ok(_) => "done",
            Err(error) => failure_label(error),
        };
        result
    }
}

impl Drop for Observed<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let took = now - self.started;
        let suppressed = if took >= SLOW_REQUEST {
            self.slow_requests.admit(now)
        } else {
            None
        };
        if suppressed.is_none() && self.span.is_disabled() {
            return;
        }

        let timeline = self.trace.timeline(now);
        let (stage, stage_took) = timeline.longest_stage(self.transport);
        self.span
            .record("leader", timeline.leader())
            .record("retries", timeline.retries())
            .record("outcome", self.outcome)
            .record("stage", stage.label());
        if let Some(suppressed) = suppressed {
            let _entered = self.span.enter();
            tracing::warn!(
                target: "quicraft::request",
                node = self.transport.node_id().get(),
                shard = %self.shard,
                operation = self.operation.label(),
                took_ms = took.as_millis(),
                stage = stage.label(),
                stage_ms = stage_took.as_millis(),
                leader = timeline.leader(),
                retries = timeline.retries(),
                outcome = self.outcome,
                suppressed,
                "a request was slow"
            );
        }
    }
}

const fn failure_label(error: &Error) -> &'static str {
    match error.kind() {
        ErrorKind::OutcomeUnknown => "outcome_unknown",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Rejected => "rejected",
        ErrorKind::RequestIdReused => "request_id_reused",
        ErrorKind::Config => "config",
        ErrorKind::Storage => "storage",
        ErrorKind::ShardFailed => "shard_failed",
        ErrorKind::Stopped => "stopped",
        ErrorKind::NoReplica => "no_replica",
        ErrorKind::ShardDeleted => "shard_deleted",
        ErrorKind::ShardExists => "shard_exists",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_slow_requests_are_logged_in_each_period_and_the_others_are_counted() {
        let slow_requests = SlowRequests::new();
        let start = slow_requests.created_at;
        let times = (0..25).map(|number| start + LOG_PERIOD / 25 * number);
        assert_eq!(times.filter_map(|now| slow_requests.admit(now)).count(), 10);
        assert_eq!(slow_requests.admit(start + LOG_PERIOD), Some(15));
    }
}
