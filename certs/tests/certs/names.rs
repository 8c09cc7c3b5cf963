//! Tests how a certificate's names determine its identity.
//!
//! `tests/tests/sim/wrong/certificates.rs` covers missing, repeated and malformed URIs.

use quicraft_certs::{CertificateRefusal as Refusal, PeerCertificate, PeerRole};

use crate::judge::{ROLES, accepted, judge, refused_if};
use crate::odd::*;

#[test]
fn certificate_without_a_dns_name_is_accepted() {
    let ca = Ca::root(ca_params("ca"));
    let chain = [ca.issue(&spoiled(|params| params.subject_alt_names = vec![uri(URI)]))];
    accepted(&chain, &ca.trust());
}

/// webpki's list of URIs omits those that are not UTF-8 and stops at a malformed name. Neither
/// behavior may hide a second identity.
#[test]
fn malformed_names_cannot_hide_a_second_identity() {
    refused_if(
        |params| {
            params.subject_alt_names.clear();
            params.custom_extensions = vec![raw_names(&[(6, URI.as_bytes()), (6, b"\xff\xfe")])];
        },
        &Refusal::ManyUris { found: 2 },
    );
    refused_if(
        |params| {
            params.subject_alt_names.clear();
            params.custom_extensions = vec![raw_names(&[(6, b"\xff\xfe")])];
        },
        &Refusal::BadEncoding {
            detail: "the URI name is not text".to_owned(),
        },
    );
    let ca = Ca::root(ca_params("ca"));
    let hidden = ca.issue(&spoiled(|params| {
        params.subject_alt_names.clear();
        // Tag 31 is not a valid name type, and the two parsers stop at it in different ways.
        params.custom_extensions = vec![raw_names(&[(6, URI.as_bytes()), (31, b"x"), (6, b"y")])];
    }));
    for role in ROLES {
        let verdict = judge(role, std::slice::from_ref(&hidden), &ca.trust(), NOW);
        assert!(
            matches!(
                verdict,
                Err(Refusal::BadEncoding { .. } | Refusal::ManyUris { .. })
            ),
            "{verdict:?}"
        );
    }
}

/// DNS names are not used for authentication, so a wildcard may accompany the URI but cannot
/// replace it.
#[test]
fn wildcard_name_is_accepted_only_with_a_uri() {
    let ca = Ca::root(ca_params("ca"));
    for name in ["*.prod.example", "*", "node-*.prod.example"] {
        let beside = spoiled(|params| params.subject_alt_names = vec![uri(URI), dns(name)]);
        accepted(&[ca.issue(&beside)], &ca.trust());
        refused_if(
            |params| params.subject_alt_names = vec![dns(name)],
            &Refusal::NoUri,
        );
    }
}

#[test]
fn peer_certificate_reports_the_issued_fields() {
    let ca = Ca::root(ca_params("ca"));
    let leaf = ca.issue(&node_params());
    let read = PeerCertificate::from_chain(&[leaf.clone(), ca.der()]).unwrap();
    assert_eq!(read.identity().uri(), URI);
    assert_eq!(read.serial().to_string(), "41".repeat(16));
    assert_eq!(read.issuer(), r#""CN=ca""#);
    assert_eq!(read.not_before(), NOW - DAY);
    assert_eq!(read.not_after(), NOW + 90 * DAY);
    assert_eq!(read.chain(), [leaf, ca.der()]);
    assert_eq!(
        read.recheck(PeerRole::Dialer, &ca.trust(), at(NOW))
            .unwrap()
            .uri(),
        URI
    );
}
