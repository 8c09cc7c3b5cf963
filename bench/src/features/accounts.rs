//! The state machine on which the features are measured.

use std::collections::BTreeMap;

use quicraft::{NodeBuilder, Queryable, StateMachine};
use serde::{Deserialize, Serialize};

/// The names of the set of numbered shards, and of the set of named shards.
pub(super) const SET: &str = "accounts";
pub(super) const NAMED_SET: &str = "banks";

pub(super) fn declare(node: NodeBuilder, shards: u32) -> NodeBuilder {
    node.shards::<Accounts>(SET, shards)
        .named_shards::<Accounts>(NAMED_SET)
        .queries::<Accounts>()
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Accounts(BTreeMap<u64, Account>);

#[derive(Default, Serialize, Deserialize)]
struct Account {
    owner: String,
    balance: u64,
}

/// The size of a state.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Size {
    pub(super) rows: u64,
    /// The length of the string in each row.
    pub(super) text_bytes: usize,
}

impl Size {
    /// Returns the size of `rows` ordinary rows, each of which encodes to about 57 bytes.
    pub(super) const fn of_rows(rows: u64) -> Self {
        Self {
            rows,
            text_bytes: 34,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    /// Replaces the state.
    Fill(Size),
    /// Adds one to a balance. The note only makes the log grow.
    Deposit { account: u64, note: String },
}

impl Command {
    pub(super) const fn deposit(account: u64) -> Self {
        Self::Deposit {
            account,
            note: String::new(),
        }
    }
}

impl Accounts {
    pub(super) fn filled(size: Size) -> Self {
        let accounts = (0..size.rows).map(|number| {
            let account = Account {
                owner: "x".repeat(size.text_bytes),
                balance: number,
            };
            (number, account)
        });
        Self(accounts.collect())
    }

    pub(super) fn balance(&self, account: u64) -> u64 {
        self.0.get(&account).map_or(0, |account| account.balance)
    }
}

impl StateMachine for Accounts {
    type Command = Command;
    type Response = ();

    fn apply(&mut self, command: Command) {
        match command {
            Command::Fill(size) => *self = Self::filled(size),
            Command::Deposit { account, .. } => self.0.entry(account).or_default().balance += 1,
        }
    }
}

impl Queryable for Accounts {
    type Query = u64;
    type Output = u64;

    fn query(&self, account: &u64) -> u64 {
        self.balance(*account)
    }
}
