//! Process drills: a node is killed, paused, or runs out of file descriptors.

use std::time::Duration;

use tokio::time::sleep;

use super::ground::{Ground, VICTIM};
use super::report::Drill;
use crate::error::ClusterError;
use crate::limits::CALM;
use crate::seen::limit_descriptors;

/// How long a killed node stays down. This is longer than an election.
const DEAD: Duration = Duration::from_secs(4);

/// How long a node is paused. This exceeds the 4 s idle timeout of its links, so the node resumes
/// unaware that the cluster has moved on.
const STOPPED: Duration = Duration::from_secs(6);

/// How long a node has no free file descriptors. This exceeds the clients' 8 s timeout.
const USED_UP: Duration = Duration::from_secs(15);

/// A file descriptor limit that prevents opening new ones. Those already open keep working.
const NONE: u64 = 3;

pub(super) async fn drills(ground: &mut Ground<'_>) -> Result<Vec<Drill>, ClusterError> {
    let mut all = Vec::new();
    for drill in 0..3 {
        ground.balance().await?;
        all.push(match drill {
            0 => killed(ground).await?,
            1 => stopped(ground).await?,
            _ => without_descriptors(ground).await?,
        });
        sleep(CALM).await;
    }
    Ok(all)
}

async fn killed(ground: &mut Ground<'_>) -> Result<Drill, ClusterError> {
    let mut drill = Drill::new("kill -9", "recover with every acknowledged write");
    ground.nodes.kill(VICTIM).await?;
    ground.goes_on(DEAD, &mut drill).await?;
    let took = ground.bring_back().await?;
    drill.back(took);
    Ok(drill)
}

async fn stopped(ground: &mut Ground<'_>) -> Result<Drill, ClusterError> {
    let mut drill = Drill::new(
        "SIGSTOP for 6 s",
        "serve no stale data, and rejoin as a follower",
    );
    ground.nodes.pause(VICTIM).await?;
    ground.goes_on(STOPPED, &mut drill).await?;
    ground.nodes.go_on(VICTIM).await?;
    let took = ground.heals().await?;
    drill.back(took);
    Ok(drill)
}

/// Exhausts the victim's file descriptors. Its links and files are already open, so only new client
/// connections and snapshot files fail.
async fn without_descriptors(ground: &mut Ground<'_>) -> Result<Drill, ClusterError> {
    let mut drill = Drill::new(
        "out of file descriptors",
        "log the error, keep its links and groups, and serve clients again afterwards",
    );
    let Some(pid) = ground.nodes.pid(VICTIM) else {
        return Ok(drill.skipped("the node is not running".to_owned()));
    };
    let before = ground.links_of_victim().await;
    if let Err(why) = limit_descriptors(pid, Some(NONE)).await {
        return Ok(drill.skipped(why));
    }
    ground.goes_on(USED_UP, &mut drill).await?;
    if let Err(why) = limit_descriptors(pid, None).await {
        drill.faults.push(why);
    }
    let took = ground.heals().await?;
    drill.back(took);
    drill.must_say(&ground.nodes.log(VICTIM), &["Too many open files"]);
    let after = ground.links_of_victim().await;
    if after != before {
        drill.faults.push(format!(
            "the node re-established {} links",
            after.abs_diff(before)
        ));
    }
    Ok(drill)
}
