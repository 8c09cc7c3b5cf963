//! The responses to applied commands.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::{Deserialize, Serialize};

use super::command::{Full, KvCommand};

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvResponse {
    /// The response to a command that any codec can encode, or to one of openraft's own entries.
    Plain(Applied),
    /// The response to most other commands.
    Noted(NotedResponse),
    /// The session table cannot tell whether the command was applied before.
    Stale,
    /// A response that cannot be encoded.
    #[serde(skip)]
    Unencodable(Applied),
}

/// A response that can only be decoded with field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedResponse {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(flatten)]
    applied: Applied,
}

/// The applied operation and its result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Applied {
    /// The operation number, or 0 for openraft's own entries.
    pub operation: u64,
    /// A hash of the command as the applying node decoded it.
    pub meaning: u64,
    /// Whether the register was set to the new value.
    pub took: bool,
}

impl KvResponse {
    /// Creates the response to `command`.
    pub fn to<O: Full>(command: &KvCommand<O>, took: bool) -> Self {
        let applied = Applied {
            operation: command.request().operation,
            meaning: hashed(&command.meaning()),
            took,
        };
        match command {
            KvCommand::Plain(_) => Self::Plain(applied),
            KvCommand::Unanswerable(_) => Self::Unencodable(applied),
            _ => Self::Noted(NotedResponse {
                note: (!took).then(|| "kept".to_owned()),
                applied,
            }),
        }
    }

    /// Returns the applied operation and its result, unless the command was stale.
    pub const fn applied(&self) -> Option<Applied> {
        match self {
            Self::Plain(applied)
            | Self::Noted(NotedResponse { applied, .. })
            | Self::Unencodable(applied) => Some(*applied),
            Self::Stale => None,
        }
    }
}

/// Hashes the meaning of a command.
pub fn hashed(meaning: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    meaning.hash(&mut hasher);
    hasher.finish()
}
