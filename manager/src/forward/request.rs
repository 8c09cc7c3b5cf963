//! Proposals and read points, as questions to whoever leads: what a client does that knows the types of a group.

use bytes::Bytes;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::type_config::alias::LogIdOf;
use openraft::{RaftTypeConfig, ReadPolicy};
use tokio::time::Instant;

use super::ask::{AskHere, Question};
use super::command::{command_body, encode_command};
use super::{GroupClient, MemberError, method};
use crate::RequestError;
use crate::group::policy_byte;

/// How a proposal is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct RequestOptions {
    /// When the caller stops waiting.
    pub deadline: Instant,
    /// The command may be run twice without harm, because the state machine notices the second one:
    /// then a proposal of unknown fate is made again, and reported as unknown only if no attempt
    /// before the deadline is answered, or the answer is too large to be sent. Default `false`.
    pub idempotent: bool,
}

impl RequestOptions {
    /// A proposal that is made once, until `deadline`.
    pub const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            idempotent: false,
        }
    }

    /// The same for a command that may be run twice without harm.
    pub const fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }
}

/// A command that was applied.
#[derive(Debug)]
#[non_exhaustive]
pub struct Proposed<C: RaftTypeConfig> {
    /// Its place in the log.
    pub log_id: LogIdOf<C>,
    /// What applying it gave.
    pub response: C::R,
    /// The leader that applied it.
    pub leader: u64,
}

/// The place of a command in the log, and what applying it gave.
pub(crate) type Written<C> = (LogIdOf<C>, <C as RaftTypeConfig>::R);

/// The Raft of this node, as a proposal meets it.
pub(crate) struct ProposeHere<F> {
    /// Whether it is asked before anybody looks for the leader.
    pub(crate) seems_to_lead: bool,
    /// Proposes a command of so many bytes, and ends by the deadline.
    pub(crate) propose: F,
}

impl GroupClient {
    /// Proposes a command at whoever leads.
    pub(crate) async fn propose<C: RaftTypeConfig, A>(
        &self,
        command: C::D,
        options: RequestOptions,
        here: Option<ProposeHere<impl Fn(&C::D, usize) -> A + Sync>>,
    ) -> Result<Proposed<C>, RequestError>
    where
        A: Future<Output = Result<Written<C>, MemberError>> + Send,
    {
        let measure = self.origin.meter.begin(method::PROPOSE);
        let written = self.written::<C, A>(&command, options, here.as_ref()).await;
        measure.end(written.as_ref().err());
        let (leader, (log_id, response)) = written?;
        Ok(Proposed {
            log_id,
            response,
            leader,
        })
    }

    /// The leader that has applied a command, and what it says.
    async fn written<C: RaftTypeConfig, A>(
        &self,
        command: &C::D,
        options: RequestOptions,
        here: Option<&ProposeHere<impl Fn(&C::D, usize) -> A + Sync>>,
    ) -> Result<(u64, Written<C>), RequestError>
    where
        A: Future<Output = Result<Written<C>, MemberError>> + Send,
    {
        let (origin, me) = (&*self.origin, self.origin.me());
        let encoded = encode_command(&origin.handle, command);
        let encoded = encoded.map_err(|error| origin.error(me, error))?;
        let size = encoded.len();
        let leader = here.filter(|here| here.seems_to_lead);
        // The Raft of this node does not need them, and has many proposals to keep.
        let encoded = leader.is_none().then(|| encoded.freeze());
        let _place = origin.admit()?;
        // One that may be run twice does not stay with a leader that is replaced, so it needs a route from the start.
        if let Some(leader) = leader.filter(|_| !options.idempotent) {
            match (leader.propose)(command, size).await {
                Ok(written) => return Ok((me, written)),
                Err(MemberError::NotLeader(_) | MemberError::NotNow(_)) => {}
                Err(error) => return Err(origin.error(me, error)),
            }
        }
        let question = Question {
            method: method::PROPOSE,
            repeatable: options.idempotent,
            deadline: options.deadline,
            here: here.map(|here| || (here.propose)(command, size)),
            body: &|form| command_body(&origin.handle, command, encoded.as_ref(), form),
        };
        // Boxed, because every proposal on a leader would have its size.
        Box::pin(self.answered(&question)).await
    }

    /// The node that answered, and an entry that it has, which a majority confirms, and all that is committed before.
    pub(crate) async fn read_point<C: RaftTypeConfig>(
        &self,
        policy: ReadPolicy,
        deadline: Instant,
        here: Option<impl AskHere<ReadLogId<C>>>,
    ) -> Result<(u64, ReadLogId<C>), RequestError> {
        let byte = policy_byte(&policy);
        let question = Question {
            method: method::READ_POINT,
            repeatable: true,
            deadline,
            here,
            body: &|_| Ok(Bytes::copy_from_slice(&[byte])),
        };
        self.ask(&question).await
    }
}
