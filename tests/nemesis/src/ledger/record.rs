//! The data of a tenant, which can be found in any file that has it.

use serde::{Deserialize, Serialize};

/// The text that precedes the number of a record.
const PREFIX: &str = "tenant-secret-";
/// The number of digits in a record.
const DIGITS: usize = 8;

/// An item that a client appends to a named shard. It is text, so every encoding has the same bytes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record(String);

impl Record {
    pub(crate) fn new(number: u64) -> Self {
        Self(format!("{PREFIX}{number:0DIGITS$}"))
    }

    pub(crate) fn number(&self) -> u64 {
        let number = Self::find_all(&self.0).next();
        number.unwrap_or_else(|| panic!("{self:?} is damaged"))
    }

    /// Returns the numbers of the records in `text`.
    pub(crate) fn find_all(text: &str) -> impl Iterator<Item = u64> {
        let rests = text.split(PREFIX).skip(1);
        rests.filter_map(|rest| rest.get(..DIGITS)?.parse().ok())
    }
}
