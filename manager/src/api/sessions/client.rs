//! The client side of exactly-once commands. The client gives each command a sequence number, and
//! retries commands whose outcome is unknown.

use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine;
use openraft::{RaftTypeConfig, ReadPolicy};
use quicraft_transport::internal::chance;
use tokio::time::Instant;

use super::{CommandId, SessionLimits};
use crate::group::Group;
use crate::requests::forward::{Held, Number, Numbers};
use crate::{GroupName, Proposed, RemoteGroup, RequestError, RequestOptions};

type Proposing<'a, C> = BoxFuture<'a, Result<Proposed<C>, RequestError>>;

/// A local or remote group that accepts proposals.
trait Target<C: RaftTypeConfig>: Send + Sync {
    fn propose(&self, command: C::D, options: RequestOptions, held: Held) -> Proposing<'_, C>;
}

impl<C: RaftTypeConfig<D: Clone>, SM: RaftStateMachine<C>> Target<C> for Group<C, SM> {
    fn propose(&self, command: C::D, options: RequestOptions, held: Held) -> Proposing<'_, C> {
        self.propose_holding(command, options, held).boxed()
    }
}

impl<C: RaftTypeConfig<D: Clone>> Target<C> for RemoteGroup<C> {
    fn propose(&self, command: C::D, options: RequestOptions, held: Held) -> Proposing<'_, C> {
        self.propose_holding(command, options, held).boxed()
    }
}

/// A client of one group that ensures each command is applied only once, even if the command is
/// proposed several times.
///
/// The session numbers its commands and proposes them as [`RequestOptions::idempotent`], so a
/// command with an unknown outcome is retried until the deadline. The group's state machine must
/// contain a [`SessionTable`](super::SessionTable).
///
/// Share a session by reference to keep several commands in flight. The session ends with the
/// process, and commands in flight at that point are applied at most once.
pub struct ClientSession<C: RaftTypeConfig> {
    group: GroupName,
    client: u128,
    opened: u64,
    window: u32,
    numbers: Arc<Numbers>,
    target: Box<dyn Target<C>>,
}

impl<C: RaftTypeConfig> fmt::Debug for ClientSession<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSession")
            .field("group", &self.group)
            .field("client", &format_args!("{:032x}", self.client))
            .field("opened", &self.opened)
            .finish_non_exhaustive()
    }
}

impl<C> ClientSession<C>
where
    C: RaftTypeConfig,
    C::D: Clone,
{
    /// Opens a session with a group that this node hosts. `limits` must match the limits of the
    /// [`SessionTable`](super::SessionTable) in the group's state machine.
    ///
    /// Opening a session asks the leader for the current log index. It writes nothing to the log, and
    /// does not wait for the local replica.
    ///
    /// # Errors
    ///
    /// Returns the same errors as a read. It is always safe to retry.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn open<SM: RaftStateMachine<C>>(
        group: &Group<C, SM>,
        limits: SessionLimits,
        deadline: Instant,
    ) -> Result<Self, RequestError> {
        let (_, point) = group.read_point(ReadPolicy::ReadIndex, deadline).await?;
        let name = group.name().clone();
        Ok(Self::new(name, point.index(), limits, group.clone()))
    }

    /// Opens a session with a group that this node does not host. In all other respects, this is
    /// the same as [`ClientSession::open`].
    ///
    /// # Errors
    ///
    /// See [`ClientSession::open`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn open_remote(
        group: &RemoteGroup<C>,
        limits: SessionLimits,
        deadline: Instant,
    ) -> Result<Self, RequestError> {
        let opened = group.read_point(deadline).await?.index();
        let name = group.far().name().clone();
        Ok(Self::new(name, opened, limits, group.clone()))
    }

    fn new(
        group: GroupName,
        opened: u64,
        limits: SessionLimits,
        target: impl Target<C> + 'static,
    ) -> Self {
        let window = limits.window.max(1);
        Self {
            group,
            client: chance::random(),
            opened,
            window,
            numbers: Numbers::new(window),
            target: Box::new(target),
        }
    }

    /// Returns the name of the session's group.
    pub const fn group(&self) -> &GroupName {
        &self.group
    }

    /// Returns whether the session has no command in flight.
    pub fn is_idle(&self) -> bool {
        self.numbers.is_idle()
    }

    /// Returns the sequence number of the oldest command in flight, if there is one.
    #[doc(hidden)]
    pub fn oldest_in_flight(&self) -> Option<u64> {
        self.numbers.oldest_in_flight()
    }

    /// Proposes a command and returns the result of applying it.
    ///
    /// The closure `command` receives a new [`CommandId`], and must return a command that includes
    /// that ID. If the proposal is retried, the result comes from whichever attempt was applied.
    ///
    /// # Errors
    ///
    /// Returns [`RequestError::Overloaded`] if the new command would be [`SessionLimits::window`]
    /// or more sequence numbers ahead of the oldest command in flight. Otherwise returns the errors
    /// of [`Group::propose`]. After [`RequestError::Unknown`], do not propose the same operation
    /// again: it would get a new ID and could be applied twice. To be able to retry, use
    /// [`ClientSession::reserve`] instead.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the command is applied at most once.
    pub async fn propose(
        &self,
        deadline: Instant,
        command: impl FnOnce(CommandId) -> C::D,
    ) -> Result<Proposed<C>, RequestError> {
        self.propose_acknowledging(deadline, |id, _| command(id))
            .await
    }

    /// Proposes a command like [`ClientSession::propose`], and also passes the sequence number of
    /// the session's oldest command in flight to the closure `command`.
    ///
    /// Include that number in the command, and have the state machine pass it to
    /// [`SessionTable::acknowledge`](super::SessionTable::acknowledge). The table then keeps only
    /// the responses that the session still needs, so a large window costs no memory.
    ///
    /// # Errors
    ///
    /// See [`ClientSession::propose`].
    ///
    /// # Cancel safety
    ///
    /// See [`ClientSession::propose`].
    pub async fn propose_acknowledging(
        &self,
        deadline: Instant,
        command: impl FnOnce(CommandId, u64) -> C::D,
    ) -> Result<Proposed<C>, RequestError> {
        let reservation = self.reserve()?;
        let command = command(reservation.id(), reservation.oldest());
        // Pass the sequence number to the proposal, which releases it when the group responds. A
        // caller that stops polling then cannot keep the session's window from advancing.
        let options = RequestOptions::until(deadline).idempotent();
        let held = Some(reservation.number);
        self.target.propose(command, options, held).await
    }

    /// Reserves the ID of a new command. For as long as the reservation exists, the command can be
    /// [sent](ClientSession::send) any number of times, and is applied only once.
    ///
    /// # Errors
    ///
    /// Returns [`RequestError::Overloaded`] if the ID would be [`SessionLimits::window`] or more
    /// sequence numbers ahead of the oldest reservation.
    pub fn reserve(&self) -> Result<Reservation, RequestError> {
        let Some(number) = self.numbers.take() else {
            return Err(RequestError::Overloaded {
                group: self.group.clone(),
                limit: self.window as usize,
            });
        };
        let id = CommandId {
            client: self.client,
            opened: self.opened,
            sequence: number.sequence(),
        };
        Ok(Reservation { id, number })
    }

    /// Proposes a command that includes the ID of a [`Reservation`], and retries it until the
    /// deadline. The reservation may come from any session with the same group.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Group::propose`]. They describe only this call, so an earlier call
    /// may still have applied the command.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the command may be applied. Send it again to get its result.
    pub fn send(
        &self,
        deadline: Instant,
        command: C::D,
    ) -> impl Future<Output = Result<Proposed<C>, RequestError>> + Send {
        let options = RequestOptions::until(deadline).idempotent();
        self.target.propose(command, options, None)
    }

    /// Works like [`ClientSession::send`], but ends the `reservation` as soon as the group has responded,
    /// even if the future is not polled. The command must not be sent again if the future is dropped.
    #[doc(hidden)]
    pub fn send_finally(
        &self,
        deadline: Instant,
        command: C::D,
        reservation: &Reservation,
    ) -> impl Future<Output = Result<Proposed<C>, RequestError>> + Send + use<'_, C> {
        let options = RequestOptions::until(deadline).idempotent();
        let held = Some(reservation.number.share());
        self.target.propose(command, options, held)
    }
}

/// The ID of one command, from [`ClientSession::reserve`]. The command counts as in flight, and the
/// group keeps its response, until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    id: CommandId,
    number: Number,
}

impl Reservation {
    /// Returns the ID to include in the command.
    pub const fn id(&self) -> CommandId {
        self.id
    }

    /// Returns the sequence number of the session's oldest command in flight at the time of the
    /// reservation. See [`ClientSession::propose_acknowledging`].
    pub const fn oldest(&self) -> u64 {
        self.number.oldest()
    }
}
