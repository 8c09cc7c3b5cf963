//! Metrics for certificate operations: the time left until expiry, and which CAs are still in use.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::link::node::LocalNode;

/// Updates the certificate gauges:
///
/// - `quicraft_certificate_seconds_left`, labelled by `peer` (`self` for this node).
/// - `quicraft_crl_seconds_left`, for the CRL that expires first. It is negative if the CRL is
///   overdue, and infinite if there is no CRL.
/// - `quicraft_links`, labelled by `issuer`. An old CA can be removed once it has no links.
///
/// `issuers` holds the issuers from the previous call, so that their gauges can be reset to 0.
pub(crate) fn publish(local: &Arc<LocalNode>, issuers: &mut BTreeMap<String, u32>) {
    let now = local.credentials.now().as_secs();
    let left = |ends: u64| ends.saturating_sub(now) as f64;
    let own = local.credentials.current();
    metrics::gauge!("quicraft_certificate_seconds_left", "peer" => "self")
        .set(left(own.not_after()));
    let list_ends = own.trust().crl_next_update();
    metrics::gauge!("quicraft_crl_seconds_left")
        .set(list_ends.map_or(f64::INFINITY, |ends| ends as f64 - now as f64));
    for links in issuers.values_mut() {
        *links = 0;
    }
    for peer in local.peers() {
        let Some(link) = peer.state.usable() else {
            continue;
        };
        let (label, certificate) = (peer.id().to_string(), &link.handshake.certificate);
        metrics::gauge!("quicraft_certificate_seconds_left", "peer" => label)
            .set(left(certificate.not_after()));
        let issuer = certificate.issuer().to_owned();
        *issuers.entry(issuer).or_default() += 1;
    }
    for (issuer, links) in &*issuers {
        metrics::gauge!("quicraft_links", "issuer" => issuer.clone()).set(f64::from(*links));
    }
    issuers.retain(|_, links| *links > 0);
}
