//! The result of a simulation run: request outcomes, events and violations.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_checker::history::Outcome;
use serde::{Deserialize, Serialize};

/// The result of a simulation run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// The number of client requests.
    pub requests: usize,
    /// The number of requests that got a response.
    pub answered: usize,
    /// The number of requests that definitely had no effect.
    pub refused: usize,
    /// The number of requests whose outcome is unknown.
    pub unknown: usize,
    /// The number of elections observed.
    pub elections: usize,
    /// How long the healthy majority took to serve during the outage, if that was checked.
    pub served_after: Option<Duration>,
    /// How often each kind of damage and repair occurred.
    pub repairs: BTreeMap<String, usize>,
    /// A hash of all events and datagrams, in order.
    pub hash: u64,
    /// The events and datagrams, if the run was traced.
    pub events: Vec<String>,
    /// The invariant violations that were found.
    pub violations: Vec<String>,
}

impl Report {
    /// Counts the outcome of one request.
    pub(super) fn count(&mut self, outcome: Outcome) {
        self.requests += 1;
        match outcome {
            Outcome::Read(_)
            | Outcome::Written
            | Outcome::Swapped
            | Outcome::Kept(_)
            | Outcome::KeptUnseen => self.answered += 1,
            Outcome::NotDone => self.refused += 1,
            Outcome::Unknown => self.unknown += 1,
        }
    }
}
