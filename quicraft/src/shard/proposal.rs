//! A command that the application can send again after a failure.

use std::fmt;
use std::time::Duration;

use quicraft_transport::limits::WAIT_MAX;

use super::Shard;
use super::client::{Outgoing, Progress};
use super::payload::Payload;
use crate::{Error, StreamingStateMachine};

/// A command that is applied at most once, however often it is sent. Created by [`Shard::prepare`].
///
/// Use a proposal to resolve an [unknown outcome](crate::ErrorKind::OutcomeUnknown):
///
/// ```
/// use quicraft::{Error, Shard, StateMachine};
///
/// async fn persist<S: StateMachine>(
///     shard: &Shard<S>,
///     command: S::Command,
/// ) -> Result<S::Response, Error> {
///     let mut proposal = shard.prepare(command)?;
///     for _ in 0..5 {
///         match proposal.send().await {
///             Err(error) if error.is_outcome_unknown() => {}
///             result => return result,
///         }
///     }
///     proposal.send().await
/// }
/// ```
///
/// While the outcome is unknown, the shard keeps its responses to later commands from this node: up to
/// 65,536 of them, or 16 MiB once a second has passed. Resolve or drop the proposal promptly.
#[must_use = "a proposal does nothing until it is sent"]
pub struct Proposal<S> {
    shard: Shard<S>,
    command: Outgoing,
    progress: Progress,
    /// The shard's response, once `progress` is finished.
    result: Option<Result<Payload, Error>>,
}

impl<S: StreamingStateMachine> Shard<S> {
    /// Encodes a command, and returns a [`Proposal`] that can be sent repeatedly without applying
    /// the command twice.
    ///
    /// # Errors
    ///
    /// Returns an error if the command cannot be encoded, or exceeds the
    /// [limits](Shard::propose).
    #[expect(clippy::needless_pass_by_value, reason = "this matches `propose`")]
    pub fn prepare(&self, command: S::Command) -> Result<Proposal<S>, Error> {
        Ok(Proposal {
            shard: self.clone(),
            command: Outgoing {
                may_be_sent_again: true,
                ..self.encode(&command, None)?
            },
            progress: Progress::NotApplied,
            result: None,
        })
    }
}

impl<S: StreamingStateMachine> Proposal<S> {
    /// Sets the timeout of each later call of [`Proposal::send`]. Defaults to the
    /// [shard's timeout](Shard::with_timeout), and is capped at one day.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.shard.client.timeout = timeout.min(WAIT_MAX);
    }

    /// Applies the command unless an earlier call has applied it, and returns the state machine's
    /// response in either case. In all other respects, this is the same as [`Shard::propose`].
    ///
    /// # Errors
    ///
    /// An error describes all calls so far. Unless [`Error::is_outcome_unknown`] returns `true`,
    /// none of them has applied the command.
    ///
    /// The outcome stays unknown if this node stops or its replica fails, if the response
    /// cannot be encoded or is too large, or if the shard has forgotten this node's session. A
    /// shard remembers the 256 most recently used sessions, and each process normally has one.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the command may be applied. Call this method again to get its
    /// response.
    pub async fn send(&mut self) -> Result<S::Response, Error> {
        let result = match &self.result {
            Some(result) => result.clone(),
            None => {
                self.shard
                    .client
                    .propose(&self.command, &mut self.progress)
                    .await
            }
        };
        if matches!(self.progress, Progress::Finished) {
            self.result = Some(result.clone());
        }
        self.shard.decode(&result?)
    }
}

impl<S> fmt::Debug for Proposal<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposal")
            .field("shard", self.shard.name())
            .field("command", &self.command.value)
            .finish_non_exhaustive()
    }
}
