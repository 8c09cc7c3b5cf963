//! Tests that a certificate must contain exactly one identity, in its canonical spelling.

use quicraft_certs::{
    CertificateRefusal as Refusal, ClusterName, InvalidClusterName, InvalidNodeId, InvalidUri,
    PeerCertificate, PeerRole,
};
use rcgen::CertificateParams;

use crate::judge::{ROLES, accepted, judge, refused_if};
use crate::odd::*;

fn malformed(text: &str, reason: InvalidUri) -> Refusal {
    Refusal::MalformedUri {
        found: format!("{text:?}"),
        reason,
    }
}

#[test]
fn certificate_of_another_cluster_is_refused() {
    refused_if(
        |params| params.subject_alt_names = vec![uri("spiffe://other.example/node/7"), dns(DNS)],
        &Refusal::WrongCluster {
            found: ClusterName::new("other.example").unwrap(),
        },
    );
    // A subdomain is a different cluster, even though our name constraint permits it.
    refused_if(
        |params| params.subject_alt_names = vec![uri("spiffe://a.prod.example/node/7")],
        &Refusal::WrongCluster {
            found: ClusterName::new("a.prod.example").unwrap(),
        },
    );
}

#[test]
fn certificate_without_a_uri_is_refused() {
    refused_if(
        |params| params.subject_alt_names = vec![dns(DNS)],
        &Refusal::NoUri,
    );
    refused_if(|params| params.subject_alt_names.clear(), &Refusal::NoUri);
}

#[test]
fn certificate_without_a_dns_name_is_accepted() {
    let ca = Ca::root(ca_params("ca"));
    let chain = [ca.issue(&spoiled(|params| params.subject_alt_names = vec![uri(URI)]))];
    accepted(&chain, &ca.trust());
}

#[test]
fn certificate_with_two_uris_is_refused() {
    let two = |second| {
        move |params: &mut CertificateParams| {
            params.subject_alt_names = vec![uri(URI), uri(second)];
        }
    };
    let reason = Refusal::ManyUris { found: 2 };
    refused_if(two("spiffe://prod.example/node/8"), &reason);
    refused_if(two(URI), &reason);
    refused_if(two("https://prod.example/"), &reason);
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

#[test]
fn malformed_uris_are_refused() {
    use InvalidUri as Bad;
    for (text, reason) in [
        (
            "spiffe://prod.example/node/0",
            Bad::Node(InvalidNodeId::Zero),
        ),
        (
            "spiffe://prod.example/node/07",
            Bad::Node(InvalidNodeId::LeadingZero),
        ),
        (
            "spiffe://prod.example/node/+7",
            Bad::Node(InvalidNodeId::NotDecimal),
        ),
        (
            "spiffe://prod.example/node/%37",
            Bad::Node(InvalidNodeId::NotDecimal),
        ),
        (
            "spiffe://prod.example/node/7/",
            Bad::Node(InvalidNodeId::NotDecimal),
        ),
        (
            "spiffe://prod.example/node/7?a",
            Bad::Node(InvalidNodeId::NotDecimal),
        ),
        (
            "spiffe://prod.example/node/7\0",
            Bad::Node(InvalidNodeId::NotDecimal),
        ),
        (
            "spiffe://prod.example/node/",
            Bad::Node(InvalidNodeId::Empty),
        ),
        (
            "spiffe://prod.example/node/18446744073709551616",
            Bad::Node(InvalidNodeId::TooLarge),
        ),
        (
            "spiffe://Prod.example/node/7",
            Bad::Cluster(InvalidClusterName::UpperCase),
        ),
        ("spiffe://prod.example/workload/7", Bad::Path),
        ("SPIFFE://prod.example/node/7", Bad::Scheme),
        ("https://prod.example/node/7", Bad::Scheme),
    ] {
        refused_if(
            |params| params.subject_alt_names = vec![uri(text)],
            &malformed(text, reason),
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
