//! The state machine's record of the commands that it has applied.
//!
//! A client that was evicted from the table is never mistaken for a new client. Each command ID
//! carries a log index from before the client's first command, and the table records the log index
//! up to which it has evicted clients.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::responses::Responses;
use super::{CommandId, SessionLimits};

/// The action that a state machine must take for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery<R> {
    /// Apply the command, because it has not been applied before.
    Fresh,
    /// Do not apply the command. It was applied before, with this response.
    Repeated(R),
    /// Do not apply the command. The command is so old that the table cannot tell whether it was
    /// applied before. See [`StaleCommand`].
    Stale,
}

/// The error for a command that is so old that the table cannot tell whether it was already
/// applied. The command is not applied now.
///
/// This happens if the command is too far behind the client's newest command, or if the client was
/// evicted from the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("command {} of client {:032x} is too old to tell whether it was run", id.sequence, id.client)]
#[non_exhaustive]
pub struct StaleCommand {
    /// The command's ID.
    pub id: CommandId,
}

/// A table of the latest responses to each recently active client. A state machine uses the table
/// to apply each command only once.
///
/// The table is part of the state machine. It must be stored in the same snapshots as the data that
/// the commands change. If the state machine is persistent, the table must also be written in the
/// same disk transaction as that data. Otherwise a command can be applied twice.
///
/// The table depends only on the log, so it is the same on every node. Its size is bounded by its
/// [`SessionLimits`], and serializing it captures its whole state.
///
/// An evicted client is never mistaken for a new client. Every command ID carries a log index from
/// before the client's first command ([`CommandId::opened`]), and the table records the log index
/// up to which it has evicted clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Stored<R>")]
pub struct SessionTable<R> {
    limits: SessionLimits,
    /// The log index at which the most recently evicted client was last used.
    forgotten: u64,
    clients: BTreeMap<u128, Client<R>>,
    /// Each client, with a log index that is at or before its last use. The indexes are updated
    /// only when a client has to be evicted, so that commands do not pay for keeping the order.
    #[serde(skip)]
    uses: BTreeSet<(u64, u128)>,
}

impl<R: PartialEq> PartialEq for SessionTable<R> {
    fn eq(&self, other: &Self) -> bool {
        self.limits == other.limits
            && self.forgotten == other.forgotten
            && self.clients == other.clients
    }
}

impl<R: Eq> Eq for SessionTable<R> {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Client<R> {
    last_use: u64,
    /// The end of the window of sequence numbers that are not stale.
    highest: u64,
    answers: Responses<R>,
}

impl<R> Client<R> {
    /// Moves the end of the window forward to `highest`, and drops the responses that leave it.
    fn advance(&mut self, highest: u64, limits: SessionLimits) {
        self.highest = self.highest.max(highest);
        let stale = self.highest.saturating_sub(u64::from(limits.window));
        self.answers.remove_up_to(stale);
    }
}

/// The serialized form of a table.
#[derive(Deserialize)]
struct Stored<R> {
    limits: SessionLimits,
    forgotten: u64,
    clients: BTreeMap<u128, Client<R>>,
}

impl<R> From<Stored<R>> for SessionTable<R> {
    fn from(stored: Stored<R>) -> Self {
        let uses = stored
            .clients
            .iter()
            .map(|(&id, client)| (client.last_use, id))
            .collect();
        Self {
            limits: stored.limits,
            forgotten: stored.forgotten,
            uses,
            clients: stored.clients,
        }
    }
}

impl<R> SessionTable<R> {
    /// Creates an empty table.
    pub const fn new(limits: SessionLimits) -> Self {
        Self {
            limits,
            forgotten: 0,
            clients: BTreeMap::new(),
            uses: BTreeSet::new(),
        }
    }

    /// Returns the table's limits.
    pub const fn limits(&self) -> SessionLimits {
        self.limits
    }

    /// Returns the number of clients in the table.
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Returns everything that decides whether a command is applied, for a comparison of replicas.
    /// The responses are left out, because equal responses may be represented in different ways.
    #[doc(hidden)]
    pub fn without_responses(&self) -> impl Serialize + use<R> {
        let mut clients = Vec::with_capacity(self.clients.len());
        for (&id, client) in &self.clients {
            let sequences: Vec<_> = client.answers.sequences().collect();
            clients.push((id, client.last_use, client.highest, sequences));
        }
        (self.limits, self.forgotten, clients)
    }

    /// Applies a command at most once, and returns its response. For a new command, this calls the
    /// closure `run` and stores the result. For a repeated command, this returns the stored
    /// response.
    ///
    /// `log_index` is the index of the command's entry, and must never decrease between calls.
    ///
    /// # Errors
    ///
    /// Returns [`StaleCommand`] if the command is so old that the table cannot tell whether it was
    /// applied before. The command is not applied now, but may have been applied earlier.
    pub fn apply(
        &mut self,
        id: CommandId,
        log_index: u64,
        run: impl FnOnce() -> R,
    ) -> Result<R, StaleCommand>
    where
        R: Clone,
    {
        match self.judge(id, log_index) {
            Delivery::Fresh => {
                let response = run();
                self.record(id, log_index, response.clone());
                Ok(response)
            }
            Delivery::Repeated(response) => Ok(response.clone()),
            Delivery::Stale => Err(StaleCommand { id }),
        }
    }

    /// Returns whether the command with this ID is new, repeated or too old.
    ///
    /// If the result is [`Delivery::Fresh`], apply the command and pass its response to
    /// [`SessionTable::record`] before checking the next command. [`SessionTable::apply`] performs
    /// all of these steps.
    pub fn judge(&mut self, id: CommandId, log_index: u64) -> Delivery<&R> {
        let window = u64::from(self.limits.window);
        let Some(client) = self.clients.get_mut(&id.client) else {
            // An evicted client has `opened < forgotten`, because it last used the table after it
            // opened its session. Any other unknown client must be new.
            let never_seen = id.opened >= self.forgotten && id.sequence > 0;
            return if never_seen {
                Delivery::Fresh
            } else {
                Delivery::Stale
            };
        };
        let is_before_window = id.sequence.saturating_add(window) <= client.highest;
        if is_before_window || id.sequence == 0 {
            return Delivery::Stale;
        }
        let Some(response) = client.answers.get(id.sequence) else {
            return Delivery::Fresh;
        };
        client.last_use = log_index;
        Delivery::Repeated(response)
    }

    /// Stores the response to a command that was just applied.
    pub fn record(&mut self, id: CommandId, log_index: u64, response: R) {
        debug_assert_eq!(
            self.uses.len(),
            self.clients.len(),
            "each client must be listed once for eviction"
        );
        if !self.clients.contains_key(&id.client) {
            self.make_room();
            self.uses.insert((log_index, id.client));
        }
        let client = self.clients.entry(id.client).or_insert_with(|| Client {
            last_use: log_index,
            highest: 0,
            answers: Responses::default(),
        });
        client.last_use = log_index;
        client.answers.insert(id.sequence, response);
        client.advance(id.sequence, self.limits);
    }

    /// Discards the responses to a client's commands before the sequence number `oldest`, because
    /// the client no longer waits for them. Those commands count as stale from now on.
    ///
    /// Call this after applying the command that carried `oldest`. See
    /// [`ClientSession::propose_acknowledging`](super::ClientSession::propose_acknowledging).
    #[doc(hidden)]
    pub fn acknowledge(&mut self, client: u128, oldest: u64) {
        if let Some(client) = self.clients.get_mut(&client) {
            let window = u64::from(self.limits.window);
            // Move the window so that it starts at `oldest`.
            let highest = oldest.saturating_add(window).saturating_sub(1);
            client.advance(highest, self.limits);
        }
    }

    /// Evicts the least recently used clients until there is room for a new one.
    fn make_room(&mut self) {
        while self.clients.len() >= self.limits.clients as usize {
            let Some((listed, id)) = self.uses.pop_first() else {
                return;
            };
            match self.clients.get(&id) {
                Some(client) if client.last_use > listed => {
                    self.uses.insert((client.last_use, id));
                }
                _ => {
                    self.clients.remove(&id);
                    self.forgotten = self.forgotten.max(listed);
                }
            }
        }
    }
}
