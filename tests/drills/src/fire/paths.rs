//! Network drills: packet loss and delay, and one-way and two-way partitions.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::cables::Cables;
use super::ground::{Ground, VICTIM};
use super::proxy::{Impairment, Proxy};
use super::report::Drill;
use crate::error::ClusterError;
use crate::limits::CALM;

/// How long packet loss and delay last.
const BAD: Duration = Duration::from_secs(10);

/// How long a partition lasts. This exceeds the 4 s idle timeout of a link.
const CUT: Duration = Duration::from_secs(7);

const PULLED: (&str, &str) = (
    "cable pulled",
    "serve no stale data, and rejoin as a follower once reconnected",
);

/// Returns the cable drill, marked as skipped.
pub(super) fn skipped(why: String) -> Vec<Drill> {
    vec![Drill::new(PULLED.0, PULLED.1).skipped(why)]
}

/// Runs the drills that impair packets in the proxy.
pub(super) async fn impairments(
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
        let took = ground.heals().await?;
        drill.back(took);
        drills.push(drill);
        sleep(CALM).await;
    }
    Ok(drills)
}

/// Runs the drill that disconnects the victim's network namespace in the kernel.
pub(super) async fn pulled(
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
    let took = ground.heals().await?;
    drill.back(took);
    Ok(vec![drill])
}
