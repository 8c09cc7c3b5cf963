//! The on-disk record of a restore after which this node has not caught up in all its groups.
//!
//! The transport forgets a restore once it has been declared finished. This record keeps the
//! remaining groups restricted after a restart. It has a heading, followed by the ID of each group
//! that has caught up, one per line. An empty file means that no restore is unfinished.

use std::collections::BTreeSet;

use quicraft_transport::TransportHandle;
use quicraft_transport::internal::StoppedIncarnation;

use super::files::{FileError, RESTORE, keep};

const HEADING: &str = "caught up in:";

fn parse(text: Option<String>) -> Option<BTreeSet<u64>> {
    let text = text.filter(|text| !text.is_empty())?;
    Some(text.lines().filter_map(|line| line.parse().ok()).collect())
}

/// Returns the groups that have caught up, or `None` if no restore is unfinished.
pub(in crate::cluster) fn load(transport: &TransportHandle) -> Option<BTreeSet<u64>> {
    match transport.kept(RESTORE) {
        Ok(text) => parse(text),
        Err(error) => {
            tracing::warn!(
                target: "quicraft::cluster", %error, "cannot read the record of a restore"
            );
            None
        }
    }
}

/// Works like [`load`] for a stopped node.
pub(crate) fn unfinished_restore(
    directory: &StoppedIncarnation,
) -> Result<Option<BTreeSet<u64>>, FileError> {
    Ok(parse(directory.kept(RESTORE)?))
}

/// Stores the groups that have `caught_up`. `None` records that no restore is unfinished. Returns
/// `false` if the file could not be written.
pub(in crate::cluster) async fn store(
    transport: &TransportHandle,
    caught_up: Option<&BTreeSet<u64>>,
) -> bool {
    let mut lines = Vec::new();
    if let Some(ids) = caught_up {
        lines.push(HEADING.to_owned());
        lines.extend(ids.iter().map(u64::to_string));
    }
    let result = keep(transport, RESTORE, lines.join("\n")).await;
    if let Err(error) = &result {
        tracing::warn!(
            target: "quicraft::cluster",
            error = error.to_string(), "cannot store the record of a restore"
        );
    }
    result.is_ok()
}
