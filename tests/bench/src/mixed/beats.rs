//! Sends heartbeats and votes at a fixed rate, without waiting for earlier responses.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::pair::Failure;
use crate::peers::{CALL_LIMIT, Caller, PeerFailure, REPLY};
use crate::report::Latencies;

/// The payload of a heartbeat for one idle group.
const HEARTBEAT: Bytes = Bytes::from_static(&[3; 64]);

/// The payload of a vote request, which carries a candidate and its last log ID.
const VOTE: Bytes = Bytes::from_static(&[4; 96]);

/// Simulates fifty groups with a 100 ms heartbeat interval.
const INTERVAL: Duration = Duration::from_millis(2);

/// One in this many calls is a vote.
const VOTES_EVERY: u32 = 10;

/// Makes calls for `warm_up + measured`, and returns the latencies of those started after the
/// warm-up. A slow call does not delay later ones. Any failed call fails the measurement.
pub(crate) async fn beat<C: Caller>(
    caller: &C,
    warm_up: Duration,
    measured: Duration,
) -> Result<Latencies, Failure> {
    let mut latencies = Latencies::new()?;
    let mut calls = JoinSet::new();
    let mut ticks = interval(INTERVAL);
    // A catch-up burst after a pause would inflate the latencies.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (started, mut number) = (Instant::now(), 0_u32);
    while started.elapsed() < warm_up + measured {
        ticks.tick().await;
        number = number.wrapping_add(1);
        let body = if number.is_multiple_of(VOTES_EVERY) {
            VOTE
        } else {
            HEARTBEAT
        };
        let counts = started.elapsed() >= warm_up;
        calls.spawn(call(caller.clone(), body, counts));
        while let Some(ended) = calls.try_join_next() {
            add(&mut latencies, ended?)?;
        }
    }
    while let Some(ended) = timeout(CALL_LIMIT, calls.join_next()).await? {
        add(&mut latencies, ended?)?;
    }
    if latencies.count() == 0 {
        return Err("no call started during the measurement".into());
    }
    Ok(latencies)
}

/// Makes one call, and returns its latency if `counts` is true.
async fn call<C: Caller>(
    mut caller: C,
    body: Bytes,
    counts: bool,
) -> Result<Option<Duration>, PeerFailure> {
    let called = Instant::now();
    let reply = caller.call(body).await?;
    let latency = called.elapsed();
    if reply != REPLY {
        return Err("the reply has unexpected contents".into());
    }
    Ok(counts.then_some(latency))
}

fn add(
    latencies: &mut Latencies,
    ended: Result<Option<Duration>, PeerFailure>,
) -> Result<(), Failure> {
    if let Some(latency) = ended.map_err(|error| -> Failure { error })? {
        latencies.add(latency);
    }
    Ok(())
}
