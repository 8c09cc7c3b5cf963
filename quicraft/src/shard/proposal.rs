//! Proposes commands, either in one call or as a [`Proposal`] that can be sent again after a failure.

use std::fmt;
use std::time::Duration;

use quicraft_transport::internal::limits::WAIT_MAX;
use quicraft_transport::internal::{decode_written, fingerprint, had_fingerprint};
use quicraft_transport::openraft_010::CodecError;

use super::Shard;
use super::client::{Outgoing, Progress};
use super::entry::{self, Fingerprint, Request};
use super::limits::HEADERS_BYTES_MAX;
use super::payload::Payload;
use crate::error::Problem;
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
    /// Replicates a command, applies it, and returns the state machine's response.
    ///
    /// If the leader fails, the command is sent to the next leader until the timeout expires. It is
    /// applied only once, however often it is sent.
    ///
    /// Concurrent proposals may be applied in any order, even those of one task. If the order matters,
    /// wait for each response before you propose the next command, or put them into one command.
    ///
    /// A command may be nested 136 levels deep. With its field names and up to 240 bytes of
    /// headers, it must fit in a [log entry](quicraft_transport::TransportConfig::entry_bytes_max)
    /// of 4 MiB. A response must fit in a
    /// [frame](quicraft_transport::TransportConfig::frame_bytes_max) of 8 MiB. A node may have
    /// [4,096 requests](quicraft_manager::RaftManagerConfig::requests_max) in flight per shard.
    ///
    /// # Errors
    ///
    /// The command may have been applied only if [`Error::is_outcome_unknown`] returns `true`. To
    /// be able to resolve such an outcome, use [`Shard::prepare`] instead.
    ///
    /// During an upgrade, a command is [rejected](crate::ErrorKind::Rejected) if it uses a variant or
    /// a field that a replica with an older [release](crate::NodeBuilder::release) lacks.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the command is applied at most once, and not at all if it was still
    /// queued on this node. A future that is merely not polled delays no other request.
    pub async fn propose(&self, command: S::Command) -> Result<S::Response, Error> {
        let outgoing = self.encode(&command)?;
        drop(command);

        let mut progress = Progress::NotApplied;
        let response = self.client.propose(&outgoing, &mut progress).await?;
        self.decode(&response)
    }

    /// Proposes a command like [`Shard::propose`], unless the shard has already applied it with
    /// the same `request_id`. In that case, returns the earlier response.
    ///
    /// Use this when your own clients retry. The retry may arrive on any node, and after any
    /// restart. An ID may have any length, and must be unique among all clients of the shard. By
    /// default, it is [remembered](crate::NodeBuilder::remember_requests) for five minutes from the
    /// first time it was applied, not counting outages of the shard.
    ///
    /// A retry must have an equal command, so take times and random numbers from the
    /// [context](crate::Context). The order of a map or a `HashSet` does not count, and neither does
    /// a field that a release has added while it has its default.
    ///
    /// ```
    /// use quicraft::{Error, Shard, StateMachine};
    ///
    /// async fn handle<S: StateMachine>(
    ///     shard: &Shard<S>,
    ///     (user, idempotency_key): (u64, &str),
    ///     command: S::Command,
    /// ) -> Result<S::Response, Error> {
    ///     shard.propose_once(format!("{user}/{idempotency_key}"), command).await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`RequestIdReused`](crate::ErrorKind::RequestIdReused) if the ID belongs to a
    /// different command. [`Error::first_response`] then returns the response to that command.
    ///
    /// An error describes only this call, so an earlier one may have applied the command. It is
    /// always safe to call again while the ID is remembered. A shard whose table of IDs is full
    /// refuses new ones until others have expired. A cluster that has no
    /// [time](crate::Context::time) yet refuses all of them.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the command may be applied. Call this method again to get its
    /// response.
    pub async fn propose_once(
        &self,
        request_id: impl AsRef<[u8]>,
        command: S::Command,
    ) -> Result<S::Response, Error> {
        let settings = &self.client.scope.node.host().settings;
        let mut request = Request::new(
            request_id.as_ref(),
            settings.request_retention,
            settings.request_bytes_max,
        );
        let mut outgoing = self.encode(&command)?;
        request.fingerprint = Some(Fingerprint {
            hash: fingerprint(&command).map_err(|error| self.unencodable(error))?,
            author: outgoing.author,
        });
        outgoing.request = Some(request);
        drop(command);

        let mut progress = Progress::NotApplied;
        match self.client.propose(&outgoing, &mut progress).await {
            Ok(response) => self.decode(&response),
            // The shard has compared only the fingerprints, which differ if a release since the
            // first call has added a field whose default is not empty.
            Err(error) => match error.first_use() {
                Some((Some(first), Some(response)))
                    if had_fingerprint::<S::Command>(&outgoing.value, first) =>
                {
                    self.decode(response)
                }
                _ => Err(error),
            },
        }
    }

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
                ..self.encode(&command)?
            },
            progress: Progress::NotApplied,
            result: None,
        })
    }

    fn decode(&self, response: &[u8]) -> Result<S::Response, Error> {
        decode_written(response, usize::MAX, S::may_ignore).map_err(|error| {
            Error::from(Problem::NoResponse {
                shard: self.name().clone(),
                reason: error.in_full(),
            })
        })
    }

    fn encode(&self, command: &S::Command) -> Result<Outgoing, Error> {
        // Leave room for the headers here, because the leader adds its stamp only after the manager
        // has checked the size.
        let limit = self.client.entry_bytes_max();
        let room = limit.saturating_sub(HEADERS_BYTES_MAX);
        let too_large = |size: usize| {
            Error::from(Problem::TooLarge {
                shard: self.name().clone(),
                size: size.saturating_add(HEADERS_BYTES_MAX),
                limit,
            })
        };

        match entry::encode_request(command, room, S::may_ignore) {
            Ok(value) if value.len() <= room => Ok(Outgoing {
                value,
                author: self.client.scope.node.host().settings.release,
                frees_space: S::frees_space(command),
                request: None,
                may_be_sent_again: false,
            }),
            Ok(value) => Err(too_large(value.len())),
            Err(CodecError::TooLong { size, .. }) => Err(too_large(size)),
            Err(source) => Err(self.unencodable(source)),
        }
    }

    fn unencodable(&self, source: CodecError) -> Error {
        Error::from(Problem::Unencodable {
            shard: self.name().clone(),
            source,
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
