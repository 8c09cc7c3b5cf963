//! A request that the node owns, from when it is queued until its caller has been sent the result.

use std::any::Any;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quicraft_transport::TransportConfig;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::{GroupClient, MemberError, Outcome, method};
use crate::RequestError;
use crate::requests::trace::{Stage, Trace};

/// A request for a group's leader.
pub(super) struct Question {
    pub(super) method: u16,
    pub(super) body: Body,
    /// Whether the request is safe to send twice.
    pub(super) repeatable: bool,
    pub(super) deadline: Instant,
    /// Returns whether a request with this encoded result counts in the metrics.
    pub(super) is_measured: fn(&[u8]) -> bool,
}

impl Question {
    /// Creates a request other than a proposal. It changes nothing or names a desired state, so
    /// sending it twice is harmless.
    pub(super) const fn encoded(
        method: u16,
        body: Bytes,
        deadline: Instant,
        is_measured: fn(&[u8]) -> bool,
    ) -> Self {
        Self {
            method,
            body: Body::Encoded(body),
            repeatable: true,
            deadline,
            is_measured,
        }
    }

    /// Returns whether the request may share a call with the `first` one of a batch. Reads then share
    /// one read point too, which is safe because all of them began before it was requested.
    pub(super) fn may_join(&self, first: &Self) -> bool {
        match (&self.body, &first.body) {
            (Body::Command(..), Body::Command(..)) => self.repeatable == first.repeatable,
            (Body::Encoded(own), Body::Encoded(other)) => {
                self.method == method::READ_POINT
                    && first.method == method::READ_POINT
                    && own == other
            }
            _ => false,
        }
    }
}

pub(super) enum Body {
    Encoded(Bytes),
    /// A command, and its encoded size in bytes.
    Command(Box<dyn Command>, usize),
}

/// A command of any type.
pub(super) trait Command: Any + Send + Sync {
    /// Encodes the command for the leader.
    fn encode(&self, config: &TransportConfig) -> Result<Bytes, MemberError>;

    /// Passes the commands of `requests` to the local Raft without encoding them. Returns `None`
    /// unless all of them have the same type as this command, and this command was proposed through
    /// a handle with a local Raft.
    fn propose_here(&self, requests: &[Pending]) -> Option<Replying>;

    /// Records that the leader has responded with the result of the command.
    fn record_applied(&self);
}

/// The outcome of each request of a batch, or an error that applies to all of them.
pub(crate) type Reply = Result<Vec<Outcome<Response>>, MemberError>;

pub(crate) type Replying = BoxFuture<'static, Reply>;

/// A future that returns the result of a parked proposal.
pub(super) type Proposing = BoxFuture<'static, Result<Response, MemberError>>;

/// Requests whose attempt has ended.
pub(super) type Ended = Vec<(Pending, Outcome<Response>)>;

/// The result of a request. The caller decodes it, because that may take long.
pub(crate) enum Response {
    Encoded(Bytes),
    /// The [result](super::Written) of a command that was proposed on this node.
    Written(Box<dyn Any + Send>),
}

/// A successful response, as the queue receives it.
pub(super) struct Responded {
    pub(super) node: u64,
    pub(super) response: Response,
    /// The time at which the response arrived.
    pub(super) at: Instant,
}

/// The result of a request, and how it was obtained.
pub(super) struct Served {
    pub(super) node: u64,
    pub(super) response: Response,
    /// Whether an earlier attempt may have taken effect.
    pub(super) was_repeated: bool,
}

/// A request that is queued or in flight.
pub(super) struct Pending {
    pub(super) client: GroupClient,
    pub(super) question: Question,
    pub(super) started: Instant,
    /// The position of the request in the order of its queue.
    pub(super) number: u64,
    /// The error of the latest attempt whose outcome is unknown.
    pub(super) lost: Option<Box<RequestError>>,
    pub(super) trace: Option<Trace>,
    /// Counts the request towards `RaftManagerConfig::requests_max`.
    pub(super) permit: OwnedSemaphorePermit,
    pub(super) caller: oneshot::Sender<Result<Served, RequestError>>,
}

impl Pending {
    /// Returns the bytes that the request takes up in a window, if it is a proposal.
    pub(super) fn bytes(&self) -> Option<usize> {
        match self.question.body {
            Body::Command(_, bytes) => Some(bytes.max(1)),
            Body::Encoded(_) => None,
        }
    }

    /// Returns whether the request is an application's read or query.
    pub(super) const fn is_read(&self) -> bool {
        matches!(self.question.method, method::READ_POINT | method::QUERY)
    }

    pub(super) fn timeout(&self) -> Duration {
        self.question.deadline - self.started
    }

    /// Records in the request's trace that it is being sent to `node`.
    pub(super) fn trace_sent(&self, node: u64, now: Instant) {
        let Some(trace) = &self.trace else {
            return;
        };
        let stage = match self.question.method {
            method::QUERY => Stage::Query,
            _ => Stage::Commit,
        };
        trace.record_sent(node, self.bytes().unwrap_or(0), stage, now);
    }

    /// Records in the request's trace that it has reached `stage`.
    pub(super) fn trace_stage(&self, stage: Stage, now: Instant) {
        if let Some(trace) = &self.trace {
            trace.enter(stage, now);
        }
    }

    /// Sends the caller a response or an error.
    pub(super) fn finish(self, result: Result<Responded, RequestError>) {
        let method = self.question.method;
        let was_repeated = self.lost.is_some();
        if let Ok(responded) = &result {
            // After a read point, the caller waits for its local replica to apply that entry.
            let stage = match method {
                method::READ_POINT => Stage::Apply,
                _ => Stage::Queue,
            };
            self.trace_stage(stage, responded.at);
        }

        let result = result.map_err(|error| reported(method, error, self.lost.map(|lost| *lost)));
        let is_measured = match &result {
            Ok(Responded {
                response: Response::Encoded(bytes),
                ..
            }) => (self.question.is_measured)(bytes),
            _ => true,
        };
        if is_measured && !self.caller.is_closed() {
            let outcome = result.as_ref().map(|responded| responded.at - self.started);
            self.client.origin.meter.record(method, outcome);
        }
        if result.is_ok()
            && let Body::Command(command, _) = &self.question.body
        {
            command.record_applied();
        }

        // Release these before responding, because the caller may make its next request
        // immediately.
        drop(self.permit);
        drop(self.question);
        let served = result.map(|responded| Served {
            node: responded.node,
            response: responded.response,
            was_repeated,
        });
        drop(self.caller.send(served));
    }
}

/// Returns the error to report for a request whose last attempt failed with `error`.
///
/// `lost` is the error of an earlier attempt whose outcome is unknown, if there was one. That
/// attempt may have taken effect even though later attempts failed, so the reported error must not
/// claim otherwise.
fn reported(method: u16, mut error: RequestError, lost: Option<RequestError>) -> RequestError {
    let Some(lost) = lost else {
        return error;
    };
    if method == method::PROPOSE && !error.is_unknown() {
        return lost;
    }

    if (method::is_change(method) || method == method::TRANSFER)
        && let RequestError::NoLeader { last, .. } = &mut error
        && let RequestError::Unknown { asked, .. } = lost
    {
        *last = format!("the attempt on {asked} may have taken effect; {last}");
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GroupName, NodeAt};

    fn group() -> GroupName {
        GroupName::parse("orders/0").unwrap()
    }

    fn lost() -> Option<RequestError> {
        Some(RequestError::Unknown {
            group: group(),
            asked: NodeAt {
                node: 2,
                address: None,
            },
            reason: "the link was lost".to_owned(),
        })
    }

    fn no_leader() -> RequestError {
        RequestError::NoLeader {
            group: group(),
            leader: None,
            waited: Duration::ZERO,
            last: "node 3: it does not lead".to_owned(),
        }
    }

    #[test]
    fn proposal_stays_unknown_whatever_a_later_attempt_reports() {
        let (size, limit, reason) = (2, 1, "node 3 is too old".to_owned());
        for error in [
            no_leader(),
            RequestError::Stopped { group: group() },
            RequestError::TooLarge {
                group: group(),
                size,
                limit,
            },
            RequestError::Unsendable {
                group: group(),
                reason,
            },
        ] {
            assert!(!reported(method::PROPOSE, error.clone(), None).is_unknown());
            assert!(reported(method::PROPOSE, error, lost()).is_unknown());
        }
    }

    #[test]
    fn interrupted_attempt_is_mentioned_only_if_it_can_have_an_effect() {
        for (method, has_effect) in [
            (method::CHANGE, true),
            (method::TRANSFER, true),
            (method::READ_POINT, false),
            (method::PROGRESS, false),
        ] {
            let error = reported(method, no_leader(), lost());
            assert!(error.is_retryable(), "{error}");
            let is_mentioned = error.to_string().contains("node 2 may have taken effect");
            assert_eq!(is_mentioned, has_effect, "{error}");
        }
    }
}
