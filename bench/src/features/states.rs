//! Saving and loading a large state in memory.

use std::time::Duration;

use quicraft::{Shard, StreamingStateMachine as _};

use super::accounts::{Accounts, Command, Size};
use super::{Cluster, Run, time};
use crate::Failure;
use crate::report::number;

/// The size of the commands that make the log grow until a snapshot is due.
const NOTE_BYTES: usize = 4_096;

/// Measures the slowest write of a lone client, while every replica takes a snapshot.
pub(super) async fn snapshots(run: &mut Run) -> Result<(), Failure> {
    for rows in run.sizes(&[50_000, 1_000_000]) {
        let size = Size::of_rows(rows);
        let cluster = Cluster::start(1).await?;
        let leader = cluster.leader()?;
        leader.propose(Command::Fill(size)).await?;
        // The previous snapshot was tiny, so the first large one is due almost immediately.
        write_until_saved(&cluster, &leader).await?;

        let state = Accounts::filled(size);
        let case = format!(
            "Slowest write during snapshots, {} rows",
            number(rows as f64, 0)
        );
        for _ in run.rounds() {
            let slowest = write_until_saved(&cluster, &leader).await?;
            let floor = time(async { rmp_serde::to_vec_named(&state) }).await?;
            run.record(&case, slowest, "Encoding", floor)?;
        }
        cluster.stop().await?;
    }
    Ok(())
}

/// Writes until every replica has a snapshot of a new entry. Returns the time of the slowest write.
async fn write_until_saved(
    cluster: &Cluster,
    leader: &Shard<Accounts>,
) -> Result<Duration, Failure> {
    let first = Some(leader.acknowledged_index());
    let mut slowest = Duration::ZERO;
    for node in &cluster.nodes {
        let replica = node.manager().operations(leader.name())?;
        while replica.status().snapshot_index < first {
            let command = Command::Deposit {
                account: 0,
                note: "x".repeat(NOTE_BYTES),
            };
            slowest = slowest.max(time(leader.propose(command)).await?);
        }
    }
    Ok(slowest)
}

/// Measures how long a state takes to load from the bytes of its snapshot.
pub(super) async fn loading(run: &mut Run) -> Result<(), Failure> {
    let strings = |rows| Size {
        rows,
        text_bytes: 65_536,
    };
    for (name, size) in run.sizes(&[
        ("10,000 rows", Size::of_rows(10_000)),
        ("1,000,000 rows", Size::of_rows(1_000_000)),
        ("16 strings of 64 KiB", strings(16)),
        ("1,000 strings of 64 KiB", strings(1_000)),
    ]) {
        let bytes = rmp_serde::to_vec_named(&Accounts::filled(size))?;
        for _ in run.rounds() {
            let mut state = Accounts::default();
            let took = time(async { state.load(&mut bytes.as_slice()) }).await?;
            drop(state);
            let floor = time(async { rmp_serde::from_slice::<Accounts>(&bytes) }).await?;
            run.record(&format!("Loading {name}"), took, "Decoding", floor)?;
        }
    }
    Ok(())
}
