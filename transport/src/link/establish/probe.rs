//! Applies admission rules 4 to 7 to a new connection. If another process with the same node ID is
//! already connected, rule 7 may require a liveness probe of that process.
//!
//! A cancelled probe is treated as if the process had responded. A new connection that closes early
//! therefore cannot displace the connected process.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::admission::{AdmissionRefusal, Candidate, ConnectionId, ProbeOutcome, Verdict};
use crate::chance::random;
use crate::close::CloseCode;
use crate::limits::{PROBE_LIMIT_MAX, PROBE_LIMIT_MIN};
use crate::link::connection::Connection;
use crate::link::lanes::control;
use crate::link::peer_state::Peer;
use crate::lock::lock;

/// Returns the probe timeout: eight round trips, clamped to `PROBE_LIMIT_MIN..=PROBE_LIMIT_MAX`.
pub(crate) fn probe_limit(rtt: Duration) -> Duration {
    (rtt * 8).clamp(PROBE_LIMIT_MIN, PROBE_LIMIT_MAX)
}

/// Decides whether to admit a new connection. If the rules require it, this first probes the
/// process that is already connected with the same node ID.
///
/// This function is cancel safe. A cancelled probe is treated as if the process had responded, so
/// that process stays connected.
pub(crate) async fn check_admission(
    peer: &Peer,
    candidate: &Candidate,
) -> Result<(), AdmissionRefusal> {
    loop {
        let verdict = lock(&peer.state.machine).judge(candidate, Instant::now());
        let incumbents = match verdict {
            Verdict::Admit => return Ok(()),
            Verdict::Refuse(refusal) => return Err(refusal),
            Verdict::Probe { incumbents } => incumbents,
        };

        let mut running = RunningProbe {
            peer,
            outcome: ProbeOutcome::Answered,
        };
        running.outcome = probe(peer, &incumbents).await;
        if running.outcome == ProbeOutcome::Answered {
            let detail = "another process with this node ID is still responding";
            return Err(AdmissionRefusal::new(CloseCode::DuplicateNode, detail));
        }
        // The incumbent is gone. Check again, because another connection may have arrived
        // meanwhile.
    }
}

/// A guard that reports a probe's outcome to the peer's state machine, even if the probe is
/// cancelled.
struct RunningProbe<'a> {
    peer: &'a Peer,
    outcome: ProbeOutcome,
}

impl Drop for RunningProbe<'_> {
    fn drop(&mut self) {
        self.peer
            .step(|machine, now| machine.probe_ended(self.outcome, now, random()));
    }
}

/// Pings a peer process on each of the given connections. The probe succeeds if any ping gets a
/// response.
async fn probe(peer: &Peer, incumbents: &[ConnectionId]) -> ProbeOutcome {
    let mut pings: FuturesUnordered<_> = incumbents
        .iter()
        .filter_map(|id| peer.state.connection(*id))
        .map(ping)
        .collect();
    while let Some(responded) = pings.next().await {
        if responded {
            return ProbeOutcome::Answered;
        }
    }
    ProbeOutcome::Silent
}

async fn ping(link: Arc<Connection>) -> bool {
    let deadline = Instant::now() + probe_limit(link.quic.rtt());
    control::ping(&link, deadline).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_timeout_is_eight_round_trips_within_bounds() {
        let ms = Duration::from_millis;
        assert_eq!(probe_limit(ms(1)), PROBE_LIMIT_MIN);
        assert_eq!(probe_limit(ms(125)), PROBE_LIMIT_MIN);
        assert_eq!(probe_limit(ms(126)), ms(1_008));
        assert_eq!(probe_limit(ms(375)), PROBE_LIMIT_MAX);
        assert_eq!(probe_limit(ms(376)), PROBE_LIMIT_MAX);
    }
}
