//! The on-disk record of a node's latest restore or recovery.
//!
//! The record keeps a half-changed node from starting. It also makes a repeated operation use the
//! same cluster ID and the same files, because the node may already have discarded the end of its
//! own log in favour of a better log in one of those files.

use std::collections::BTreeSet;

use quicraft_transport::TransportHandle;
use quicraft_transport::internal::StoppedIncarnation;

use super::files::FileError;
use crate::ClusterError;

/// The record of a restore or recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Journal {
    /// The ID of the new cluster.
    pub(crate) uid: u128,
    /// The ID of the cluster that the data comes from.
    pub(crate) former: u128,
    /// The node's epoch when the operation finished, or `None` until then.
    pub(crate) finished: Option<u64>,
    /// A description of the operation and its files.
    pub(crate) operation: String,
    /// Whether most members of the new cluster have joined it since.
    pub(crate) has_members: bool,
}

/// The last line of a record that [has members](Journal::has_members). Version 0.1.6 ignores it.
const JOINED: &str = "joined";

impl Journal {
    /// The name of the file, which is in the incarnation's directory.
    pub(crate) const FILE: &str = "recovery";

    /// Describes an operation. `files` holds a description of each file.
    pub(crate) fn describe(is_restore: bool, files: &BTreeSet<String>) -> String {
        let list = files
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(" and ");
        if is_restore {
            format!("a restore of {list}")
        } else if files.is_empty() {
            "a recovery without files".to_owned()
        } else {
            format!("a recovery from {list}")
        }
    }

    /// Returns the record of an operation that is unfinished, or after which the node has not
    /// started. Both kinds can be repeated, because an operation looks unfinished to the operator
    /// if its process is killed just after finishing.
    pub(crate) fn repeatable(directory: &StoppedIncarnation) -> Result<Option<Self>, FileError> {
        let Some(text) = directory.kept(Self::FILE)? else {
            return Ok(None);
        };
        let journal = Self::parse(&text).ok_or(FileError::Damaged { file: Self::FILE })?;
        let has_started_since = journal
            .finished
            .is_some_and(|epoch| epoch != directory.epoch());
        if has_started_since {
            return Ok(None);
        }
        Ok(Some(journal))
    }

    pub(crate) fn write(&self, directory: &StoppedIncarnation) -> Result<(), FileError> {
        Ok(directory.keep(Self::FILE, &self.text())?)
    }

    pub(in crate::cluster) fn text(&self) -> String {
        let Self {
            uid,
            former,
            finished,
            operation,
            has_members,
        } = self;
        let finished = match finished {
            Some(epoch) => epoch.to_string(),
            None => "unfinished".to_owned(),
        };
        let text = format!("{uid:032x}\n{former:032x}\n{finished}\n{operation}\n");
        if *has_members {
            return format!("{text}{JOINED}\n");
        }
        text
    }

    /// Parses the record. Returns `None` if `text` is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        Some(Self {
            uid: u128::from_str_radix(lines.next()?, 16).ok()?,
            former: u128::from_str_radix(lines.next()?, 16).ok()?,
            finished: match lines.next()? {
                "unfinished" => None,
                epoch => Some(epoch.parse().ok()?),
            },
            operation: lines.next()?.to_owned(),
            has_members: lines.next() == Some(JOINED),
        })
    }
}

/// Returns the record of this node's latest restore or recovery, if there was one.
pub(in crate::cluster) fn last_recovery(
    handle: &TransportHandle,
) -> Result<Option<Journal>, ClusterError> {
    let text = handle
        .kept(Journal::FILE)
        .map_err(|error| ClusterError::Uid(error.to_string()))?;
    let Some(text) = text else {
        return Ok(None);
    };
    match Journal::parse(&text) {
        Some(journal) => Ok(Some(journal)),
        None => Err(ClusterError::Uid(format!(
            "the file {} is damaged",
            Journal::FILE
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_round_trips() {
        for (finished, has_members) in [(None, false), (Some(7), false), (Some(7), true)] {
            let journal = Journal {
                uid: u128::MAX,
                former: 1,
                finished,
                operation: Journal::describe(false, &BTreeSet::new()),
                has_members,
            };
            assert_eq!(Journal::parse(&journal.text()), Some(journal));
        }
        for damaged in ["", "1\n2\n", "1\n2\nx\na\n", "x\n2\n3\na\n"] {
            assert_eq!(Journal::parse(damaged), None, "{damaged:?}");
        }
    }
}
