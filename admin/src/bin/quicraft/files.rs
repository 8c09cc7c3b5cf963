//! The commands that take and verify backups.

use std::path::Path;

use quicraft_admin::backup::{self, contents, describe, print_written};
use quicraft_admin::internal::is_standard_stream;
use quicraft_manager::backup::{BackupProgress, BackupSummary};
use serde_json::{Value, json};

use crate::session::{Failure, Session, list};

pub(crate) async fn backup(
    session: &Session,
    path: &Path,
    is_partial: bool,
) -> Result<(), Failure> {
    let client = session.client()?;
    let download =
        async { backup::download(&client, path, is_partial, &mut accept_any_snapshot()).await };
    // Dropping the download removes its temporary file.
    let summary = tokio::select! {
        biased;
        Ok(()) = signalled() => {
            return Err(Failure::Problem("the backup was ended by a signal".to_owned()));
        }
        summary = download => summary?,
    };
    if is_partial {
        for group in summary
            .groups
            .iter()
            .filter(|group| group.last_index.is_none())
        {
            let name = &group.name;
            eprintln!(
                "{name} is left out, for a reason in the node's log; restore with --discard {name}"
            );
        }
    }
    let deleted = summary.header.groups.saturating_sub(summary.groups.len());
    if deleted > 0 {
        eprintln!("Groups that were deleted during the backup, and are not in it: {deleted}");
    }
    if session.options.json && !is_standard_stream(path) {
        return session.print(&to_json(&summary), "");
    }
    print_written(path, &summary);
    Ok(())
}

/// Waits for a signal that asks the process to end.
async fn signalled() -> std::io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            interrupted = tokio::signal::ctrl_c() => interrupted,
            _ = terminated.recv() => Ok(()),
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}

/// Accepts any snapshot, because only the application knows the format of its snapshots.
fn accept_any_snapshot() -> impl FnMut(BackupProgress<'_>, &[u8]) -> std::io::Result<()> {
    |_, _| Ok(())
}

pub(crate) async fn verify(session: &Session, path: &Path) -> Result<(), Failure> {
    let summary = backup::verify(path, &mut accept_any_snapshot()).await?;
    let verdict = match summary.missing().next() {
        None => "The backup is intact".to_owned(),
        Some(_) => format!(
            "There is no data for {}.\nThe backup is undamaged, but incomplete",
            list(summary.missing())
        ),
    };
    let text = format!("{}{verdict}: {}", contents(&summary), describe(&summary));
    session.print(&to_json(&summary), &text)
}

fn to_json(summary: &BackupSummary) -> Value {
    let groups: Vec<_> = summary
        .groups
        .iter()
        .map(|group| {
            json!({
                "name": group.name,
                "last_index": group.last_index,
                "snapshot_bytes": group.snapshot_bytes,
            })
        })
        .collect();
    json!({
        "id": format!("{:016x}", summary.header.id),
        "cluster": summary.header.cluster,
        "uid": format!("{:032x}", summary.header.uid),
        "began": summary.header.began,
        "bytes": summary.bytes,
        "missing": summary.missing().collect::<Vec<_>>(),
        "groups": groups,
    })
}
