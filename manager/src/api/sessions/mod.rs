//! Exactly-once commands: a command that is proposed again is not applied again.
//!
//! The proposer numbers its commands ([`ClientSession`]), and the state machine keeps each client's
//! most recent responses ([`SessionTable`]).
//!
//! The state machine stores the table alongside its own data, in the same snapshot and, if it is
//! persistent, in the same disk transaction:
//!
//! ```
//! use quicraft_manager::{CommandId, SessionLimits, SessionTable, StaleCommand};
//! use serde::{Deserialize, Serialize};
//!
//! /// The command that the group replicates.
//! #[derive(Clone, Serialize, Deserialize)]
//! struct Deposit {
//!     id: CommandId,
//!     cents: u64,
//! }
//!
//! /// The state machine's data, all of which goes into a snapshot.
//! #[derive(Serialize, Deserialize)]
//! struct Account {
//!     balance: u64,
//!     sessions: SessionTable<u64>,
//! }
//!
//! impl Account {
//!     /// Applies one log entry. Every node calls this for each entry, in log order.
//!     fn apply(&mut self, log_index: u64, deposit: &Deposit) -> Result<u64, StaleCommand> {
//!         let balance = &mut self.balance;
//!         self.sessions.apply(deposit.id, log_index, || {
//!             *balance += deposit.cents;
//!             *balance
//!         })
//!     }
//! }
//!
//! let mut account = Account { balance: 0, sessions: SessionTable::new(SessionLimits::default()) };
//! let deposit = Deposit { id: CommandId { client: 7, opened: 0, sequence: 1 }, cents: 100 };
//! assert_eq!(account.apply(4, &deposit), Ok(100));
//! // The response was lost, so the deposit was proposed again.
//! assert_eq!(account.apply(9, &deposit), Ok(100));
//! assert_eq!(account.balance, 100);
//! ```

mod client;
mod responses;
mod table;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use client::{ClientSession, Reservation};
pub use table::{Delivery, SessionTable, StaleCommand};

/// Identifies one command of one client. It is sent as part of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(
    clippy::exhaustive_structs,
    reason = "applications may build IDs themselves, and a new field would change their logs"
)]
pub struct CommandId {
    /// The client's ID, which is chosen randomly and never reused.
    #[serde(with = "crate::data::wide_id")]
    pub client: u128,
    /// A log index that the group had applied before the client's first command. A [`SessionTable`]
    /// uses this index to distinguish a client that it has evicted from a new client.
    pub opened: u64,
    /// The command's sequence number, starting at 1. Each new command gets a new number.
    pub sequence: u64,
}

/// The size limits of a [`SessionTable`]. A table keeps at most `clients * window` responses.
///
/// The limits are part of the replicated state. They must be the same on every node, are included
/// in snapshots, and never change after the table is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SessionLimits {
    /// The number of clients to remember. At least 1, and 1,024 by default.
    ///
    /// When the table is full, it evicts the least recently used client, measured by log index. An
    /// evicted client gets [`StaleCommand`] and must open a new session.
    pub clients: u32,
    /// The number of responses to keep per client, which is also the number of commands that a
    /// client may have in flight. At least 1, and 64 by default.
    pub window: u32,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            clients: 1_024,
            window: 64,
        }
    }
}

impl SessionLimits {
    /// Creates limits for a table that remembers up to `clients` clients, and up to `window`
    /// responses for each client. A value of 0 is treated as 1.
    pub const fn new(clients: u32, window: u32) -> Self {
        Self {
            clients: at_least_one(clients),
            window: at_least_one(window),
        }
    }
}

const fn at_least_one(number: u32) -> u32 {
    if number == 0 { 1 } else { number }
}
