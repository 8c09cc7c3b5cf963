//! The on-disk record of what this node has seen under earlier releases of the application.
//!
//! The record only excuses replicas and nodes that would otherwise block an irreversible step. A
//! missing or damaged file therefore reads as an empty record.

use std::collections::BTreeMap;

use quicraft_transport::TransportHandle;

use super::files::RELEASE_HISTORY;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct ReleaseHistory {
    /// The highest release that has declared each family on this node, by the family's name.
    pub(in crate::cluster) declared: BTreeMap<String, u64>,
    /// The active release under which each replica failed, by group ID.
    pub(in crate::cluster) failed: BTreeMap<u64, u64>,
}

impl ReleaseHistory {
    /// Loads the record from disk.
    pub(in crate::cluster) fn load(transport: &TransportHandle) -> Self {
        let text = transport.kept(RELEASE_HISTORY).ok().flatten();
        text.and_then(|text| Self::parse(&text)).unwrap_or_default()
    }

    /// Serializes the record, with one line for each family and each replica.
    pub(in crate::cluster) fn text(&self) -> String {
        let mut lines = Vec::new();
        for (family, release) in &self.declared {
            lines.push(format!("declared {family} {release}"));
        }
        for (group, release) in &self.failed {
            lines.push(format!("failed {group} {release}"));
        }
        lines.join("\n")
    }

    /// Parses the record, returning `None` if `text` is malformed.
    fn parse(text: &str) -> Option<Self> {
        let mut history = Self::default();
        for line in text.lines() {
            let (kind, rest) = line.split_once(' ')?;
            let (subject, release) = rest.split_once(' ')?;
            let release = release.parse().ok()?;
            match kind {
                "declared" => history.declared.insert(subject.to_owned(), release),
                "failed" => history.failed.insert(subject.parse().ok()?, release),
                _ => return None,
            };
        }
        Some(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_round_trips() {
        let history = ReleaseHistory {
            declared: [("orders".to_owned(), 2)].into(),
            failed: [(7, 1)].into(),
        };
        assert_eq!(history.text(), "declared orders 2\nfailed 7 1");
        assert_eq!(ReleaseHistory::parse(&history.text()), Some(history));
        for damaged in ["failed 7", "failed x 1", "declared orders x", "gone 7 1"] {
            assert_eq!(ReleaseHistory::parse(damaged), None, "{damaged:?}");
        }
    }
}
