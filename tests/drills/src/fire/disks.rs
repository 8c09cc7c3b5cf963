//! Disk drills: a node's disk fills up, or fails and becomes read-only.

use std::time::Duration;

use super::disk::Disk;
use super::ground::{Ground, VICTIM};
use super::report::Drill;
use crate::error::ClusterError;
use crate::limits::FAILS;

/// How long the other nodes run without the victim.
const WITHOUT: Duration = Duration::from_secs(4);

const FULL: (&str, &str) = (
    "full disk",
    "exit with the cause, and recover once there is free space",
);

const READ_ONLY: (&str, &str) = (
    "read-only disk",
    "exit with the cause, refuse to start until the disk is repaired, then recover",
);

/// Returns the disk drills, marked as skipped.
pub(super) fn skipped(why: &str) -> Vec<Drill> {
    [FULL, READ_ONLY]
        .map(|(name, must)| Drill::new(name, must).skipped(why.to_owned()))
        .to_vec()
}

pub(super) async fn drills(
    ground: &mut Ground<'_>,
    disk: &mut Disk,
) -> Result<Vec<Drill>, ClusterError> {
    ground.balance().await?;
    let full = full(ground, disk).await?;
    ground.balance().await?;
    let read_only = read_only(ground, disk).await?;
    Ok(vec![full, read_only])
}

async fn full(ground: &mut Ground<'_>, disk: &mut Disk) -> Result<Drill, ClusterError> {
    let mut drill = Drill::new(FULL.0, FULL.1);
    let logged = ground.nodes.log(VICTIM).len();
    if let Err(why) = disk.fill().await {
        return Ok(drill.skipped(why));
    }
    ends(ground, &mut drill, logged, &["No space left"]).await?;
    ground.goes_on(WITHOUT, &mut drill).await?;
    drill.faults.extend(disk.empty().await.err());
    let took = ground.bring_back().await?;
    drill.back(took);
    Ok(drill)
}

async fn read_only(ground: &mut Ground<'_>, disk: &mut Disk) -> Result<Drill, ClusterError> {
    let mut drill = Drill::new(READ_ONLY.0, READ_ONLY.1);
    let logged = ground.nodes.log(VICTIM).len();
    if let Err(why) = disk.fail().await {
        return Ok(drill.skipped(why));
    }
    // A sync in flight when the disk fails gets the first error. Every later call gets the second.
    let reasons = ["Input/output error", "Read-only file system"];
    ends(ground, &mut drill, logged, &reasons).await?;
    ground.goes_on(WITHOUT, &mut drill).await?;
    // Restart the node without repairing the disk first.
    let logged = ground.nodes.log(VICTIM).len();
    ground.nodes.start(VICTIM)?;
    ends(ground, &mut drill, logged, &["Read-only file system"]).await?;
    drill.faults.extend(disk.repair().await.err());
    let took = ground.bring_back().await?;
    drill.back(took);
    Ok(drill)
}

/// Waits for the victim to exit with an error, and checks that its log contains one of `reasons`
/// after byte offset `before`.
async fn ends(
    ground: &mut Ground<'_>,
    drill: &mut Drill,
    before: usize,
    reasons: &[&str],
) -> Result<(), ClusterError> {
    match ground.nodes.ends_by_itself(VICTIM, FAILS).await? {
        Some(status) if status.code() == Some(1) => {}
        Some(status) => drill.faults.push(format!(
            "the node ended with {status}, expected exit code 1"
        )),
        None => {
            let limit = FAILS.as_secs();
            drill
                .faults
                .push(format!("the node was still running after {limit} s"));
            ground.nodes.kill(VICTIM).await.map(drop)?;
        }
    }
    let log = ground.nodes.log(VICTIM);
    drill.must_say(log.get(before..).unwrap_or(&log), reasons);
    Ok(())
}
