//! The drills of the `fire` job: faults of a process, of its disk and of the network.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::namespace::{Cables, Disk};
use super::proxy::{Impairment, Proxy};
use super::{Drill, Ground, VICTIM};
use crate::error::ClusterError;
use crate::limits::{CALM, FAILS};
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

pub(super) async fn on_processes(ground: &mut Ground<'_>) -> Result<Vec<Drill>, ClusterError> {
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
    drill.back(ground.bring_back().await?);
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
    drill.back(ground.heals().await?);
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
    drill.back(ground.heals().await?);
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
pub(super) fn disk_skipped(why: &str) -> Vec<Drill> {
    [FULL, READ_ONLY]
        .map(|(name, must)| Drill::new(name, must).skipped(why.to_owned()))
        .to_vec()
}

pub(super) async fn on_disk(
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
    drill.back(ground.bring_back().await?);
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
    drill.back(ground.bring_back().await?);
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

/// How long packet loss and delay last.
const BAD: Duration = Duration::from_secs(10);

/// How long a partition lasts. This exceeds the 4 s idle timeout of a link.
const CUT: Duration = Duration::from_secs(7);

const PULLED: (&str, &str) = (
    "cable pulled",
    "serve no stale data, and rejoin as a follower once reconnected",
);

/// Returns the cable drill, marked as skipped.
pub(super) fn cables_skipped(why: String) -> Vec<Drill> {
    vec![Drill::new(PULLED.0, PULLED.1).skipped(why)]
}

/// Runs the drills that impair packets in the proxy.
pub(super) async fn on_paths(
    ground: &mut Ground<'_>,
    proxy: &Proxy,
) -> Result<Vec<Drill>, ClusterError> {
    let own = ground.nodes.id(VICTIM);
    let others: Vec<u64> = (0..ground.nodes.len())
        .map(|place| ground.nodes.id(place))
        .filter(|&id| id != own)
        .collect();
    let to_it = others.iter().map(|&other| (other, own));
    let from_it = others.iter().map(|&other| (own, other));
    let lossy = Impairment {
        lost: 50,
        twice: 10,
        delay: (1, 30),
        ..Impairment::default()
    };
    let cut = |cut: BTreeSet<(u64, u64)>| Impairment {
        cut,
        ..Impairment::default()
    };
    let all = [
        (
            "5% loss, 1-30 ms delay, reordering, 1% duplicates",
            "keep serving",
            lossy,
            BAD,
        ),
        (
            "fully partitioned",
            "serve no stale data, and rejoin as a follower once the partition ends",
            cut(to_it.clone().chain(from_it.clone()).collect()),
            CUT,
        ),
        (
            "inbound packets blocked",
            "not disrupt the other nodes",
            cut(to_it.collect()),
            CUT,
        ),
        (
            "outbound packets blocked",
            "not disrupt the other nodes",
            cut(from_it.collect()),
            CUT,
        ),
    ];
    let mut drills = Vec::new();
    for (name, must, impairment, time) in all {
        ground.balance().await?;
        let mut drill = Drill::new(name, must);
        proxy.impair(impairment);
        ground.goes_on(time, &mut drill).await?;
        proxy.impair(Impairment::default());
        drill.back(ground.heals().await?);
        drills.push(drill);
        sleep(CALM).await;
    }
    Ok(drills)
}

/// Runs the drill that disconnects the victim's network namespace in the kernel.
pub(super) async fn on_cables(
    ground: &mut Ground<'_>,
    cables: &mut Cables,
) -> Result<Vec<Drill>, ClusterError> {
    let mut drill = Drill::new(PULLED.0, PULLED.1);
    ground.balance().await?;
    let own = ground.nodes.id(VICTIM);
    if let Err(why) = cables.pull(own).await {
        return Ok(vec![drill.skipped(why)]);
    }
    ground.goes_on(CUT, &mut drill).await?;
    drill.faults.extend(cables.plug(own).await.err());
    drill.back(ground.heals().await?);
    Ok(vec![drill])
}
