//! Randomized fault simulations, one per seed. Calls run throughout, and each pair of nodes must
//! end up with exactly one link.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quicraft_transport::Dial;
use tokio::runtime::{Builder, Handle};
use tokio::time::sleep_until;

use crate::*;

const NODES: u64 = 3;
const FAULTS: usize = 15;
/// The timeout of each call.
const CALL_LIMIT: Duration = Duration::from_secs(2);
/// Both ends of each pair must agree on a single link within this time after the last fault.
const SETTLED: Duration = Duration::from_secs(10);
/// How long to wait for tasks to end. quinn keeps a closed connection for three probe timeouts, and
/// measures a five-second pause as a five-second round trip.
const DRAINED: Duration = Duration::from_secs(60);
/// The number of seeds to run by default.
const DEFAULT_SEEDS: u64 = 12;

/// Runs the simulation for one seed. An error describes what went wrong.
async fn simulate(seed: u64, schedule: &Schedule) -> Result<(), String> {
    let conditions = Conditions {
        loss: 0.05,
        jitter: 10 * MS,
        reordering: 0.02,
        ..Conditions::delayed(10 * MS)
    };
    let spec = SimSpec::new(NODES, 0, Duration::ZERO)
        .on(conditions)
        .seeded(seed)
        .echoing();
    let mut spec = SimSpec {
        named: true,
        ..spec
    };
    // Without a grace period, both ends dial simultaneously whenever a link is lost.
    if seed.is_multiple_of(2) {
        spec.transport.dial_grace = Duration::ZERO;
    }
    spec.transport.migration = seed.is_multiple_of(3);
    // Without persisted epochs and keys, only a probe can tell a restart from a duplicate.
    spec.persisted = !seed.is_multiple_of(5);
    if seed.is_multiple_of(11) {
        // Links close between calls, so calls have to dial.
        spec.dial = Dial::ByNeed;
        spec.transport.idle_link_timeout = Some(40 * MS);
    }
    if seed.is_multiple_of(7) {
        // Firewalls let only the node with the larger ID connect.
        spec.guarded = vec![(2, 1), (3, 1), (3, 2)];
    }
    let mut cluster = SimCluster::start_unlinked(spec).await;
    let callers = Callers::start(&cluster, 100 * MS, CALL_LIMIT);
    let last = schedule.play(&mut cluster, &callers).await;
    sleep_until(last + SETTLED).await;
    let by_need = cluster.spec.dial == Dial::ByNeed;
    let mut settled = one_link_each(&cluster);
    let calls = callers.finish().await;
    if by_need {
        sleep(SETTLED).await;
        settled = no_link_left(&cluster);
    }
    let answered = calls.all().len() - calls.failed().len();
    if let Some(broken) = calls.broken(&cluster) {
        return Err(broken);
    }
    // A run in which almost every call failed would prove nothing.
    if answered * 4 < calls.all().len() {
        return Err(format!("{answered} of {} answered", calls.all().len()));
    }
    drop(cluster);
    nothing_runs().await?;
    settled
}

/// Checks that no link remains after the calls have stopped.
fn no_link_left(cluster: &SimCluster) -> Result<(), String> {
    for node in cluster.nodes() {
        for link in node.transport.status() {
            if (link.links, link.draining) != (0, 0) || link.links_max > 1 {
                return Err(format!("node {}: {link:#?}", node.id));
            }
        }
    }
    Ok(())
}

/// Checks that all tasks end after their nodes are dropped.
async fn nothing_runs() -> Result<(), String> {
    let alive = || Handle::current().metrics().num_alive_tasks();
    let ended = async {
        while alive() > 0 {
            sleep(MS).await;
        }
    };
    let ended = timeout(DRAINED, ended).await;
    ended.map_err(|_| format!("{} tasks outlive their nodes", alive()))
}

/// Checks that both ends of each pair agree on one link, never had two, and have no draining
/// connection.
fn one_link_each(cluster: &SimCluster) -> Result<(), String> {
    for (one, two) in [(1, 2), (1, 3), (2, 3)] {
        let (there, back) = (cluster.node(one).link(two), cluster.node(two).link(one));
        for (end, link) in [(one, &there), (two, &back)] {
            let counted = (link.links, link.links_max, link.draining);
            if link.state != LinkState::Up || link.link_id.is_none() || counted != (1, 1, 0) {
                return Err(format!("of {one} and {two}, node {end}: {link:#?}"));
            }
        }
        if there.link_id != back.link_id {
            return Err(format!("{one} and {two} differ: {there:#?} {back:#?}"));
        }
    }
    Ok(())
}

/// Runs one seed on its own paused runtime. An error includes the setting that reproduces it.
fn replay(seed: u64) -> Result<(), String> {
    // For every fourth seed, faults last about as long as a handshake, so that they interrupt
    // handshakes.
    let schedule = if seed.is_multiple_of(4) {
        Schedule::draw(seed, NODES, 3 * FAULTS, 20)
    } else {
        Schedule::draw(seed, NODES, FAULTS, 1)
    };
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .expect("a runtime");
    let run = || runtime.block_on(simulate(seed, &schedule));
    let outcome = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(text_of(&*panic)));
    outcome.map_err(|problem| format!("QUICRAFT_SEEDS={seed}\n{schedule:?}{problem}"))
}

fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref().map(|text: &&str| (*text).to_owned()));
    text.unwrap_or_else(|| "a panic".to_owned())
}

/// Returns the seeds to run. `QUICRAFT_SEEDS` selects one seed (`17`) or a range (`1-200`).
fn seeds() -> Vec<u64> {
    let Ok(text) = std::env::var("QUICRAFT_SEEDS") else {
        return (1..=DEFAULT_SEEDS).collect();
    };
    let number = |text: &str| text.parse::<u64>().expect("a seed");
    match text.split_once('-') {
        Some((first, last)) => (number(first)..=number(last)).collect(),
        None => vec![number(&text)],
    }
}

/// Each call gets exactly one response or fails by its deadline. Ten seconds after the last fault,
/// both ends of each pair agree on a single link.
/// Protocol rules A6, A7, A8, A11: under any faults.
#[test]
fn one_link_and_no_call_twice_whatever_happens() {
    let seeds = seeds();
    let failed: Vec<_> = seeds
        .iter()
        .filter_map(|seed| replay(*seed).err())
        .collect();
    let count = failed.len();
    assert!(
        failed.is_empty(),
        "{count} of {} seeds:\n{}",
        seeds.len(),
        failed.join("\n\n")
    );
}
