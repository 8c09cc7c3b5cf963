//! Reacts to credential changes and to certificate expiry.
//!
//! A link is closed when the peer's certificate is no longer valid. When this node's certificate is
//! replaced, each link that still uses the old certificate is renewed before the peer has to close
//! it. Renewals are spread over five seconds, because all nodes of a cluster tend to rotate their
//! certificates at about the same time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quicraft_identity::{CertificateRefusal, CredentialPart, CrlDue, CrlStage, PeerRole};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::admission::AdmissionRefusal;
use crate::chance::random;
use crate::close::CloseCode;
use crate::connection_state::ConnectionEvent;
use crate::event::Event;
use crate::limits::{CERTIFICATE_METRICS_INTERVAL, CERTIFICATE_SWEEP, RENEWAL_SPREAD};
use crate::link::connection::Connection;
use crate::link::node::LocalNode;
use crate::link::peer_state::Peer;
use crate::lock::lock;

const SECONDS_PER_HOUR: u64 = 3_600;

/// A version stamp for this node's trust roots and CRLs. While the stamp is unchanged, a
/// certificate that was trusted stays trusted until the certificate itself expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrustMark {
    /// Changes whenever the credentials are replaced.
    generation: u64,
    /// The number of trusted CAs that have expired. A certificate can outlive its CA.
    expired_authorities: usize,
}

pub(crate) fn trust_mark(local: &LocalNode) -> TrustMark {
    let store = &local.credentials;
    let expired_authorities = store.current().trust().authorities_ended(store.now());
    TrustMark {
        generation: store.generation(),
        expired_authorities,
    }
}

/// A warning that a part of the credentials is about to expire.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ExpiryWarning {
    part: CredentialPart,
    /// Increases each time that the number of hours left has halved.
    urgency: u32,
}

/// Closes links whose peer certificate is no longer valid, and renews links that use an outdated
/// local certificate. The checks run periodically and whenever the credentials change, until this
/// node stops.
pub(crate) async fn certificate_loop(local: Arc<LocalNode>) {
    let replaced = Arc::new(Notify::new());
    let notified = Arc::downgrade(&replaced);
    local.credentials.on_replace(move || {
        let Some(replaced) = notified.upgrade() else {
            // The loop has ended, so unsubscribe.
            return false;
        };
        replaced.notify_one();
        true
    });

    let mut issuers = BTreeMap::new();
    let mut reported_crl = None;
    let mut gauges_set_at: Option<Instant> = None;
    let mut last_mark = None;
    let mut warned = Vec::new();
    loop {
        let replaced_now = tokio::select! {
            () = replaced.notified() => true,
            () = sleep(CERTIFICATE_SWEEP) => false,
        };

        report_crl(&local, &mut reported_crl);

        // If the trust state changed, recheck every link. Otherwise recheck only expired
        // certificates.
        let mark = trust_mark(&local);
        let trust_changed = last_mark != Some(mark);
        last_mark = Some(mark);
        let own_certificate = local.own_certificate();
        for peer in local.peers() {
            if replaced_now {
                // A peer that refused the old certificate may accept the new one.
                peer.feed(ConnectionEvent::Changed);
            }
            end_invalid(&peer, trust_changed);
            renew_outdated(&peer, own_certificate);
        }

        if replaced_now
            || gauges_set_at.is_none_or(|at| at.elapsed() >= CERTIFICATE_METRICS_INTERVAL)
        {
            gauges_set_at = Some(Instant::now());
            set_gauges(&local, &mut issuers);
            warn_of_expiry(&local, &mut warned);
        }
    }
}

/// Reports each stage of the earliest-expiring CRL once: nearly due, overdue, and past its grace
/// period. `reported` holds the stage at the previous call.
fn report_crl(local: &LocalNode, reported: &mut Option<CrlDue>) {
    let current = local.credentials.current();
    let due = current
        .trust()
        .crl_due(local.credentials.now())
        .filter(|due| due.stage > CrlStage::Fresh);
    if *reported == due {
        return;
    }

    reported.clone_from(&due);
    if let Some(due) = due {
        local.events.raise(Event::CrlDue {
            issuer: due.issuer,
            next_update: due.next_update,
            stage: due.stage,
        });
    }
}

/// Logs a warning if this node's certificate or CA is about to expire, and again each time that the
/// time left has halved. `warned` holds the warnings that were due at the previous call.
fn warn_of_expiry(local: &LocalNode, warned: &mut Vec<ExpiryWarning>) {
    let node = local.node.get();
    let now = local.credentials.now().as_secs();
    let earlier = std::mem::take(warned);

    for expiry in local.credentials.current().expiries() {
        // Skip CRLs, because `report_crl` raises an event for them.
        if expiry.part == CredentialPart::Crl || now < expiry.warns_from {
            continue;
        }

        let hours = expiry.at.saturating_sub(now).div_ceil(SECONDS_PER_HOUR);
        let warning = ExpiryWarning {
            part: expiry.part,
            // Halving a number adds one leading zero to its binary form.
            urgency: hours.leading_zeros(),
        };
        warned.push(warning);
        if earlier.contains(&warning) {
            continue;
        }

        let part = expiry.part.label();
        let when = match hours {
            0 => "has expired".to_owned(),
            _ => format!("expires within {hours} h"),
        };
        tracing::warn!(
            target: "quicraft::link", node, part,
            "this node's {part} {when}; see docs/runbook/renew.md"
        );
    }
}

/// Closes the peer's connections whose certificates are no longer valid.
fn end_invalid(peer: &Peer, trust_changed: bool) {
    for link in peer.state.adopted() {
        let now = peer.local.credentials.now().as_secs();
        let is_expired = now > link.handshake.certificate.valid_until();
        if (trust_changed || is_expired)
            && let Err(refusal) = recheck(&link)
        {
            link.report_eviction(refusal.code, refusal.detail);
            link.close(refusal.code);
        }
    }
}

/// Schedules a renewal of the link if the link was established with an older certificate of this
/// node. `own_certificate` is the hash of this node's current certificate.
fn renew_outdated(peer: &Peer, own_certificate: [u8; 32]) {
    let link = peer.state.usable();
    let outdated = link.is_some_and(|link| link.handshake.own_certificate != own_certificate);
    let now = Instant::now();
    let mut history = lock(&peer.state.history);
    if !outdated {
        history.renewal_at = None;
        return;
    }

    // Pick a random time, so that a rotation does not renew every link at the same moment.
    let renewal_at = *history
        .renewal_at
        .get_or_insert_with(|| now + RENEWAL_SPREAD.mul_f64(random()));
    if renewal_at <= now {
        // Schedule another attempt in case this dial fails.
        history.renewal_at = Some(now + RENEWAL_SPREAD);
        drop(history);
        peer.feed(ConnectionEvent::Renew);
    }
}

/// Validates the peer's certificate against the current trust roots, CRLs and time.
pub(crate) fn recheck(link: &Connection) -> Result<(), AdmissionRefusal> {
    let role = if link.handshake.dialled {
        PeerRole::Acceptor
    } else {
        PeerRole::Dialer
    };
    let credentials = &link.peer.local.credentials;
    let current = credentials.current();
    let now = credentials.now();
    let Err(refusal) = link
        .handshake
        .certificate
        .recheck(role, current.trust(), now)
    else {
        return Ok(());
    };

    let code = match refusal {
        CertificateRefusal::Revoked => CloseCode::Revoked,
        CertificateRefusal::Expired { .. } => CloseCode::CertificateExpired,
        _ => CloseCode::Untrusted,
    };
    Err(AdmissionRefusal::new(code, refusal.to_string()))
}

const _: () = assert!(
    CERTIFICATE_SWEEP.as_millis() < Duration::from_secs(1).as_millis(),
    "a link must be closed within a second of its certificate expiring"
);

/// Updates the gauges of the credentials. The time left is infinite for a CRL that does not exist, and
/// negative for one that is overdue. An old CA can be removed once `quicraft_links` shows no links for it.
///
/// `issuers` holds the issuers from the previous call, so that their gauges can be reset to 0.
fn set_gauges(local: &Arc<LocalNode>, issuers: &mut BTreeMap<String, u32>) {
    let now = local.credentials.now().as_secs();
    let seconds_left = |ends: u64| ends.saturating_sub(now) as f64;
    let own = local.credentials.current();
    metrics::gauge!("quicraft_certificate_seconds_left", "peer" => "self")
        .set(seconds_left(own.not_after()));

    let crl_ends = own.trust().crl_next_update();
    metrics::gauge!("quicraft_crl_seconds_left")
        .set(crl_ends.map_or(f64::INFINITY, |ends| ends as f64 - now as f64));
    let revocations: usize = own.trust().crl_summaries().map(|crl| crl.revoked).sum();
    metrics::gauge!("quicraft_crl_revocations").set(revocations as f64);

    let authority = own
        .expiries()
        .into_iter()
        .find(|expiry| expiry.part == CredentialPart::Authority);
    metrics::gauge!("quicraft_ca_seconds_left")
        .set(authority.map_or(f64::INFINITY, |expiry| seconds_left(expiry.at)));

    let is_unreadable = local.credentials.reload_error().is_some();
    metrics::gauge!("quicraft_credentials_unreadable").set(u8::from(is_unreadable));

    for links in issuers.values_mut() {
        *links = 0;
    }
    for peer in local.peers() {
        let Some(link) = peer.state.usable() else {
            continue;
        };
        let certificate = &link.handshake.certificate;
        metrics::gauge!("quicraft_certificate_seconds_left", "peer" => peer.id().to_string())
            .set(seconds_left(link.handshake.certificate_ends));
        let issuer = certificate.issuer().to_owned();
        *issuers.entry(issuer).or_default() += 1;
    }

    for (issuer, links) in &*issuers {
        metrics::gauge!("quicraft_links", "issuer" => issuer.clone()).set(f64::from(*links));
    }
    issuers.retain(|_, links| *links > 0);
}
