//! Fuzzes certificate parsing and verification with arbitrary bytes as the peer's chain.

use std::sync::LazyLock;
use std::time::Duration;

use quicraft_certs::internal::{CertificateFacts, MAX_PRESENTED, recheck};
use quicraft_certs::{
    CertificateDer, ClusterName, NodeIdentity, PeerCertificate, PeerRole, Trust, TrustLimits,
    UnixTime, check,
};

/// The CA of the corpus and its CRL. The CA's key was discarded.
const CA: &[u8] = include_bytes!("ca.crt");
const CRL: &[u8] = include_bytes!("crl.pem");

/// The time at which the corpus is validated, in seconds since the Unix epoch.
const NOW: u64 = 1_800_000_000;

static TRUST: LazyLock<Trust> = LazyLock::new(|| {
    let cluster = ClusterName::new("prod.example").unwrap_or_else(|error| panic!("{error}"));
    Trust::from_pem(cluster, CA, CRL, TrustLimits::default())
        .unwrap_or_else(|error| panic!("{error}"))
});

/// Returns the time at which the certificates in the corpus are validated.
pub fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(NOW))
}

/// Validates `data` as a chain of concatenated DER values, both as dialer and as acceptor.
///
/// # Panics
///
/// If an invariant is violated.
pub fn identity(data: &[u8]) -> bool {
    let chain: Vec<_> = values(data).into_iter().map(CertificateDer::from).collect();
    let Some((leaf, intermediates)) = chain.split_first() else {
        return false;
    };
    let read = PeerCertificate::from_chain(&chain);
    drop(CertificateFacts::read(leaf));
    if let Ok(read) = &read {
        assert_eq!(read.chain().len(), chain.len());
        canonical(read.identity());
    }

    let dialer = check(PeerRole::Dialer, leaf, intermediates, &TRUST, now());
    let acceptor = check(PeerRole::Acceptor, leaf, intermediates, &TRUST, now());
    for (role, verdict) in [(PeerRole::Dialer, &dialer), (PeerRole::Acceptor, &acceptor)] {
        let again = recheck(role, &chain, &TRUST, now());
        assert_eq!(
            again.is_ok(),
            verdict.is_ok(),
            "`recheck` must agree while no CRL is stale"
        );
        if let Err(refusal) = verdict {
            assert!(
                !refusal.to_string().chars().any(char::is_control),
                "a refusal must not contain control characters"
            );
        }
    }

    match (dialer, acceptor) {
        (Ok(dialer), Ok(acceptor)) => {
            assert_eq!(dialer, acceptor);
            assert_eq!(dialer.cluster(), TRUST.cluster());
            let read =
                read.unwrap_or_else(|error| panic!("verified but cannot be parsed: {error}"));
            assert_eq!(*read.identity(), dialer);
            assert!(read.not_before() <= NOW && NOW <= read.not_after());
            true
        }
        (Err(_), Err(_)) => false,
        (dialer, acceptor) => panic!("accepted in only one role: {dialer:?}, {acceptor:?}"),
    }
}

/// Parses `data` as an identity URI.
///
/// # Panics
///
/// If an invariant is violated.
pub fn identity_uri(data: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(data) else {
        return false;
    };
    drop(ClusterName::new(text));
    let Ok(identity) = NodeIdentity::parse_uri(text) else {
        return false;
    };
    assert_eq!(identity.uri(), text, "an identity must have only one URI");
    canonical(&identity);
    true
}

fn canonical(identity: &NodeIdentity) {
    assert_ne!(identity.node().get(), 0);
    let again = NodeIdentity::parse_uri(&identity.uri());
    assert_eq!(again.as_ref(), Ok(identity));
}

/// Splits `data` into consecutive DER values. A truncated or invalid value becomes the last
/// element.
fn values(data: &[u8]) -> Vec<&[u8]> {
    let mut values = Vec::new();
    let mut rest = data;
    while !rest.is_empty() && values.len() <= MAX_PRESENTED {
        let length = match rest {
            [_, 0x82, high, low, ..] => 4 + usize::from(u16::from_be_bytes([*high, *low])),
            [_, 0x81, length, ..] => 3 + usize::from(*length),
            _ => rest.len(),
        };
        let (value, after) = rest.split_at(length.min(rest.len()));
        values.push(value);
        rest = after;
    }
    values
}
