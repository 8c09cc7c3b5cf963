//! The two traits through which an application defines its replicated state.

use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::SystemTime;

use quicraft_transport::Redacted;
use quicraft_transport::internal::LargeValue;
use quicraft_transport::internal::large_buffer::LargeBuffer;
use quicraft_transport::openraft_010::CodecError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Context, Digest};

const NO_APPLY: &str = "the state machine implements neither `apply` nor `apply_with_context`";

/// A replicated state that fits in memory. Every shard starts from the default value.
///
/// Snapshots are made with serde. The state must round-trip through serde_json, except that maps
/// may have keys of any type. In particular, it must not contain `Some(None)` or `Some(())`,
/// or be nested more than 136 levels deep. A snapshot that would not restore the serialized fields,
/// or would lose a field with `#[serde(skip_serializing)]`, is
/// [refused](crate::Node::snapshot_errors). serde hides a field with `#[serde(skip)]` completely. It
/// is reset whenever a snapshot is loaded, so `apply` must not depend on it.
///
/// Replicas are [compared](crate::Node::compare_replicas) through serde too. The order of a `Vec`
/// counts, so sort the entries of a `HashMap` if you serialize them as one.
///
/// A shard's commands wait while its state is serialized into memory, but not while the snapshot is
/// verified and written. If a shard holds more than about 50 MB, use more shards or implement
/// [`StreamingStateMachine`] instead.
pub trait StateMachine: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A change to the state. It is encoded with its field names, so a later release can add fields
    /// with `#[serde(default)]`.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command. Use a `Result` for commands that can be refused.
    type Response: Serialize + DeserializeOwned;

    /// Applies a command. Every node calls this with the same commands in the same order, and calls
    /// it again for recent commands after a restart.
    ///
    /// The method must be deterministic. Do not use clocks, random numbers, I/O or the iteration
    /// order of a `HashMap`. Put such values into the command, or implement
    /// [`apply_with_context`](Self::apply_with_context) instead. It should return quickly, because
    /// all commands and reads of the shard wait for it.
    ///
    /// A panic stops the shard, and is reported by [`Node::failed`](crate::Node::failed).
    ///
    /// # Panics
    ///
    /// The default implementation panics, so implement exactly one of the two methods.
    fn apply(&mut self, command: Self::Command) -> Self::Response {
        drop(command);
        panic!("{NO_APPLY}")
    }

    /// Applies a command like [`apply`](Self::apply), which it calls by default. `context` has the
    /// time, a random seed, a fencing token and the active release.
    ///
    /// ```
    /// use std::time::SystemTime;
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Log(Vec<(SystemTime, String)>);
    ///
    /// impl quicraft::StateMachine for Log {
    ///     type Command = String;
    ///     type Response = ();
    ///
    ///     fn apply_with_context(&mut self, line: String, context: &quicraft::Context) {
    ///         self.0.push((context.time(), line));
    ///     }
    /// }
    /// ```
    fn apply_with_context(&mut self, command: Self::Command, context: &Context) -> Self::Response {
        let _ = context;
        self.apply(command)
    }

    /// Returns whether `command` adds no data, because it deletes some or only renews a lease. Only such
    /// commands are accepted while a node is low on disk space. Defaults to `false`.
    ///
    /// This is called only on the node that proposes the command, so a new release may change it.
    fn frees_space(command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// Migrates the state when the shard switches to a new [release](crate::NodeBuilder::release).
    /// `releases` covers the numbers after the previous active release, up to the new one. A new
    /// shard starts at release 0.
    ///
    /// Every node calls this at the same log index, once all nodes run the new release. It must be
    /// deterministic, like [`apply`](Self::apply). Until then, `apply` must behave as it did
    /// before. Each node takes a snapshot soon afterwards.
    ///
    /// ```
    /// use std::ops::RangeInclusive;
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Account {
    ///     balance: u64,
    ///     /// Release 2 has added this field.
    ///     #[serde(default)]
    ///     limit: Option<u64>,
    /// }
    ///
    /// impl quicraft::StateMachine for Account {
    ///     type Command = u64;
    ///     type Response = bool;
    ///
    ///     fn upgrade(&mut self, releases: RangeInclusive<u64>) {
    ///         if releases.contains(&2) {
    ///             self.limit = Some(1_000);
    ///         }
    ///     }
    ///
    ///     fn apply(&mut self, amount: u64) -> bool {
    ///         let is_allowed = self.limit.is_none_or(|limit| amount <= limit);
    ///         if is_allowed {
    ///             self.balance += amount;
    ///         }
    ///         is_allowed
    ///     }
    /// }
    /// ```
    fn upgrade(&mut self, releases: RangeInclusive<u64>) {
        let _ = releases;
    }

    /// Migrates the state like [`upgrade`](Self::upgrade), which it calls by default. `context` has
    /// the time of the switch, and the new release.
    fn upgrade_with_context(&mut self, releases: RangeInclusive<u64>, context: &Context) {
        let _ = context;
        self.upgrade(releases);
    }

    /// Receives the context just before each command, each timer and each
    /// [upgrade](Self::upgrade). Use it for work that all three have in common. A field into which it
    /// copies the context may have `#[serde(skip)]`.
    fn observe(&mut self, context: &Context) {
        let _ = context;
    }

    /// Returns the time at which [`on_timer`](Self::on_timer) should next be called. Defaults to
    /// `None`. This is called after every change, so it should be fast. It must depend only on the
    /// serialized fields.
    ///
    /// A timer is part of the state, so it survives restarts and failovers. It fires at the same
    /// point in the log on every node, never before its [time](Context::time), and before any
    /// command with a later time. Linearizable reads wait for a timer that is more than about 10 ms
    /// overdue. At most a million timers fire per second, even while a disk is low on space.
    ///
    /// If you add timers to an existing application, set them only once the new release is
    /// [active](Self::upgrade).
    ///
    /// ```
    /// use std::collections::VecDeque;
    /// use std::time::{Duration, SystemTime};
    ///
    /// /// Messages that expire after a minute.
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Recent {
    ///     messages: VecDeque<(SystemTime, String)>,
    /// }
    ///
    /// impl quicraft::StateMachine for Recent {
    ///     type Command = String;
    ///     type Response = ();
    ///
    ///     fn apply_with_context(&mut self, message: String, context: &quicraft::Context) {
    ///         let expires = context.time() + Duration::from_secs(60);
    ///         self.messages.push_back((expires, message));
    ///     }
    ///
    ///     fn next_timer(&self) -> Option<SystemTime> {
    ///         self.messages.front().map(|(expires, _)| *expires)
    ///     }
    ///
    ///     fn on_timer(&mut self, _: &quicraft::Context) {
    ///         self.messages.pop_front();
    ///     }
    /// }
    /// ```
    fn next_timer(&self) -> Option<SystemTime> {
        None
    }

    /// Handles the timer that [`next_timer`](Self::next_timer) has returned. This must remove or
    /// postpone that timer, or else it fires again immediately and the shard serves no request. It
    /// must be deterministic, like [`apply`](Self::apply).
    fn on_timer(&mut self, context: &Context) {
        let _ = context;
    }

    /// Returns whether a snapshot, a request or a response may be used although this release ignores its data in a
    /// field with the name `field`. Defaults to `false`, so that such data stops the shard on this
    /// node. Return `true` for a field that you have removed on purpose, or that the type still reads
    /// but no longer writes.
    ///
    /// A field that is zero, `false`, `None` or empty has no data, and is always ignored. So is any
    /// field in a command of an earlier [release](crate::NodeBuilder::release) that reaches the shard
    /// after its switch to this one.
    fn may_ignore(field: &str) -> bool {
        let _ = field;
        false
    }
}

/// A replicated state that is too large for memory, and whose snapshots are streamed. Every
/// [`StateMachine`] implements this trait too.
///
/// The state lives in a directory of its own, but never has to sync its files. Whenever the shard
/// starts, the directory is emptied and the state is rebuilt from the latest snapshot and the log.
/// Implement [`DurableStateMachine`](crate::DurableStateMachine) as well to avoid that. All methods
/// run on threads that may block.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a state machine",
    note = "implement `quicraft::StateMachine` for `{Self}`"
)]
pub trait StreamingStateMachine: Sized + Send + Sync + 'static {
    /// See [`StateMachine::Command`].
    type Command: Serialize + DeserializeOwned;
    /// See [`StateMachine::Response`].
    type Response: Serialize + DeserializeOwned;
    /// A view of the state that later commands do not change, such as a database's read
    /// transaction.
    type Checkpoint: Send + 'static;

    /// Whether the state needs neither a directory nor a thread that may block.
    #[doc(hidden)]
    const IN_MEMORY: bool = false;

    /// Creates an empty state in the empty directory `directory`. Only a
    /// [durable](crate::DurableStateMachine) state does not have to implement this.
    ///
    /// # Errors
    ///
    /// An error stops the shard on this node.
    fn create(directory: &Path) -> io::Result<Self> {
        let _ = directory;
        Err(io::Error::other(
            "the state machine does not implement `create`; declare it with durable_shards()",
        ))
    }

    /// Applies a command, deterministically. See [`StateMachine::apply`].
    ///
    /// # Errors
    ///
    /// An error stops the shard on this node. To refuse a command, return a response that says so.
    /// The default implementation fails, so implement either this method or
    /// [`apply_with_context`](Self::apply_with_context).
    fn apply(&mut self, command: Self::Command) -> io::Result<Self::Response> {
        drop(command);
        Err(io::Error::other(NO_APPLY))
    }

    /// Applies a command with its context. See [`StateMachine::apply_with_context`].
    ///
    /// # Errors
    ///
    /// See [`StreamingStateMachine::apply`].
    fn apply_with_context(
        &mut self,
        command: Self::Command,
        context: &Context,
    ) -> io::Result<Self::Response> {
        let _ = context;
        self.apply(command)
    }

    /// Returns whether `command` is accepted on a low disk. See [`StateMachine::frees_space`].
    fn frees_space(command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// Returns whether a command may be applied although this release ignores its data in `field`. See
    /// [`StateMachine::may_ignore`].
    fn may_ignore(field: &str) -> bool {
        let _ = field;
        false
    }

    /// Migrates the state to a new release. See [`StateMachine::upgrade`].
    ///
    /// # Errors
    ///
    /// An error stops the shard on this node.
    fn upgrade(&mut self, releases: RangeInclusive<u64>) -> io::Result<()> {
        let _ = releases;
        Ok(())
    }

    /// Migrates the state with the context of the switch. See
    /// [`StateMachine::upgrade_with_context`].
    ///
    /// # Errors
    ///
    /// An error stops the shard on this node.
    fn upgrade_with_context(
        &mut self,
        releases: RangeInclusive<u64>,
        context: &Context,
    ) -> io::Result<()> {
        let _ = context;
        self.upgrade(releases)
    }

    /// Receives the context of the next command, timer or upgrade. See [`StateMachine::observe`].
    fn observe(&mut self, context: &Context) {
        let _ = context;
    }

    /// Returns the time of the next timer. See [`StateMachine::next_timer`].
    ///
    /// # Errors
    ///
    /// An error stops the shard on this node.
    fn next_timer(&self) -> io::Result<Option<SystemTime>> {
        Ok(None)
    }

    /// Handles a timer. See [`StateMachine::on_timer`].
    ///
    /// # Errors
    ///
    /// An error stops the shard on this node.
    fn on_timer(&mut self, context: &Context) -> io::Result<()> {
        let _ = context;
        Ok(())
    }

    /// Returns the digest with which [replicas are compared](crate::Node::compare_replicas).
    /// Defaults to `None`, so that they are not compared. Commands wait until this method returns.
    ///
    /// Equal databases may save different bytes, so Quicraft cannot derive a digest by itself. If
    /// equal states always save the same bytes, pass a [checkpoint](Self::checkpoint) and
    /// [`save`](Self::save) to [`Digest::of_stream`]. That may run while a snapshot is being saved.
    ///
    /// # Errors
    ///
    /// Return an error if the state is damaged. The digest is then computed once more. If that fails
    /// too, while it succeeds on a majority of the voters, this replica stops serving.
    fn digest(&self) -> io::Result<Option<Digest>> {
        Ok(None)
    }

    /// Captures the current state for a snapshot, or to measure the size that a snapshot would
    /// have. Commands wait until this method returns.
    ///
    /// # Errors
    ///
    /// After an error, the shard keeps running with its previous snapshot. See
    /// [`Node::snapshot_errors`](crate::Node::snapshot_errors).
    fn checkpoint(&self) -> io::Result<Self::Checkpoint>;

    /// Writes a checkpoint to `output`, which is buffered, while the shard applies further
    /// commands. If a write to `output` fails, the snapshot is discarded whatever this returns.
    ///
    /// # Errors
    ///
    /// See [`StreamingStateMachine::checkpoint`].
    fn save(checkpoint: Self::Checkpoint, output: &mut dyn Write) -> io::Result<()>;

    /// Fills a newly [created](Self::create) state from the bytes that [`save`](Self::save) wrote,
    /// possibly on another node. `input` is buffered and verifies checksums.
    ///
    /// # Errors
    ///
    /// An error stops the shard on this node.
    fn load(&mut self, input: &mut dyn Read) -> io::Result<()>;

    /// Writes the state as JSON, for the subcommand `print-backup`. A [`StateMachine`] does that with
    /// serde. No running node calls this method.
    ///
    /// # Errors
    ///
    /// An error ends the subcommand. The default implementation always fails.
    fn write_json(&self, output: &mut dyn Write) -> io::Result<()> {
        let _ = output;
        Err(io::Error::other(
            "the state machine does not implement `write_json`; implement it, or load the shard in \
             a program with `quicraft::Backup`",
        ))
    }
}

impl<S: StateMachine> StreamingStateMachine for S {
    type Command = S::Command;
    type Response = S::Response;
    type Checkpoint = LargeValue<S>;

    const IN_MEMORY: bool = true;

    fn create(_directory: &Path) -> io::Result<Self> {
        Ok(S::default())
    }

    fn apply(&mut self, command: S::Command) -> io::Result<S::Response> {
        Ok(StateMachine::apply(self, command))
    }

    fn apply_with_context(
        &mut self,
        command: S::Command,
        context: &Context,
    ) -> io::Result<S::Response> {
        Ok(StateMachine::apply_with_context(self, command, context))
    }

    fn frees_space(command: &S::Command) -> bool {
        <S as StateMachine>::frees_space(command)
    }

    fn may_ignore(field: &str) -> bool {
        <S as StateMachine>::may_ignore(field)
    }

    fn upgrade(&mut self, releases: RangeInclusive<u64>) -> io::Result<()> {
        StateMachine::upgrade(self, releases);
        Ok(())
    }

    fn upgrade_with_context(
        &mut self,
        releases: RangeInclusive<u64>,
        context: &Context,
    ) -> io::Result<()> {
        StateMachine::upgrade_with_context(self, releases, context);
        Ok(())
    }

    fn observe(&mut self, context: &Context) {
        StateMachine::observe(self, context);
    }

    fn next_timer(&self) -> io::Result<Option<SystemTime>> {
        Ok(StateMachine::next_timer(self))
    }

    fn on_timer(&mut self, context: &Context) -> io::Result<()> {
        StateMachine::on_timer(self, context);
        Ok(())
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        Digest::of(self).map(Some)
    }

    fn checkpoint(&self) -> io::Result<LargeValue<S>> {
        LargeValue::encode(self).map_err(io::Error::other)
    }

    fn save(checkpoint: LargeValue<S>, output: &mut dyn Write) -> io::Result<()> {
        // Write before verifying, because verifying needs a second copy of the state. When the size
        // is only being measured, the write usually fails at the size limit first.
        output.write_all(checkpoint.unverified())?;
        checkpoint
            .verify_all(<S as StateMachine>::may_ignore)
            .map_err(io::Error::other)?;
        Ok(())
    }

    fn write_json(&self, output: &mut dyn Write) -> io::Result<()> {
        crate::json::write(self, output)
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = LargeBuffer::default();
        io::copy(input, &mut bytes)?;
        *self = LargeValue::decode_all(&bytes, <S as StateMachine>::may_ignore).map_err(|error| match error {
            CodecError::IgnoredField { .. } => io::Error::other(Redacted::new(
                "loading would lose a field; run a release that has the field, or allow the loss \
                 with StateMachine::may_ignore",
                error,
            )),
            error => io::Error::other(error),
        })?;
        Ok(())
    }
}
