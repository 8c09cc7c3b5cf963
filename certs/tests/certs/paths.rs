//! Tests for path validation: validity periods, constraints and chain length.
//!
//! `tests/tests/sim/wrong/certificates.rs` presents many more invalid certificates to a real node.

use quicraft_certs::internal::{MAX_PRESENTED, recheck};
use quicraft_certs::{
    CertificateDer, CertificateRefusal as Refusal, PeerCertificate, PeerRole, TrustLimits,
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, KeyUsagePurpose};

use crate::judge::{ROLES, accepted, judge, refused, refused_if};
use crate::odd::*;

#[test]
fn every_ca_in_a_bundle_is_trusted() {
    let old = Ca::root(ca_params("old"));
    let new = Ca::root(ca_params("new"));
    let bundle = format!("{}{}", old.pem(), new.pem());
    let trust = trust(&bundle, "", TrustLimits::default());
    assert_eq!(trust.authorities(), 2);
    accepted(&[old.issue(&node_params())], &trust);
    accepted(&[new.issue(&node_params())], &trust);
    refused(
        &[new.issue(&node_params())],
        &old.trust(),
        &Refusal::UnknownIssuer,
    );
}

#[test]
fn validity_period_includes_its_first_and_last_second() {
    let ca = Ca::root(ca_params("ca"));
    let trust = ca.trust();
    let chain = [ca.issue(&node_params())];
    let (first, last) = (NOW - DAY, NOW + 90 * DAY);
    for role in ROLES {
        assert_eq!(judge(role, &chain, &trust, first), Ok(()));
        assert_eq!(judge(role, &chain, &trust, last), Ok(()));
        assert_eq!(
            judge(role, &chain, &trust, first - 1),
            Err(Refusal::NotYetValid {
                not_before: first,
                now: first - 1,
            })
        );
        assert_eq!(
            judge(role, &chain, &trust, last + 1),
            Err(Refusal::Expired {
                not_after: last,
                now: last + 1,
            })
        );
    }
}

/// The path verifier ignores the validity period of a trusted CA, so we check it ourselves.
#[test]
fn trusted_ca_outside_its_validity_period_is_refused() {
    let mut params = ca_params("old");
    params.not_before = date(NOW - 100 * DAY);
    params.not_after = date(NOW - 1);
    let expired = Ca::root(params);
    refused(
        &[expired.issue(&node_params())],
        &expired.trust(),
        &Refusal::Expired {
            not_after: NOW - 1,
            now: NOW,
        },
    );
    let mut params = ca_params("new");
    params.not_before = date(NOW + 1);
    let early = Ca::root(params);
    refused(
        &[early.issue(&node_params())],
        &early.trust(),
        &Refusal::NotYetValid {
            not_before: NOW + 1,
            now: NOW,
        },
    );
    // An expired CA may remain in a bundle that also contains a valid one.
    let valid = Ca::root(ca_params("valid"));
    let bundle = format!("{}{}", expired.pem(), valid.pem());
    accepted(
        &[valid.issue(&node_params())],
        &trust(&bundle, "", TrustLimits::default()),
    );
}

/// The owner of established links revalidates them whenever this count increases.
#[test]
fn expired_trusted_cas_are_counted() {
    let ending = |name: &str, last: u64| {
        let mut params = ca_params(name);
        params.not_after = date(last);
        Ca::root(params)
    };
    let (first, second) = (ending("first", NOW), ending("second", NOW + 1));
    let bundle = format!("{}{}", first.pem(), second.pem());
    let trust = trust(&bundle, "", TrustLimits::default());
    let ended = [NOW, NOW + 1, NOW + 2].map(|now| trust.authorities_ended(at(now)));
    assert_eq!(ended, [0, 1, 2], "the last second is valid");
}

/// If a CA was renewed with the same name and key, one valid certificate for it is enough.
#[test]
fn renewed_ca_is_trusted_despite_its_expired_certificate() {
    let key = KeyPair::generate().unwrap();
    let mut old = ca_params("ca");
    old.not_after = date(NOW - 1);
    let old = old.self_signed(&key).unwrap();
    let new = ca_params("ca").self_signed(&key).unwrap();
    let issuer = rcgen::Issuer::new(ca_params("ca"), key);
    let leaf_key = KeyPair::generate().unwrap();
    let chain = [node_params()
        .signed_by(&leaf_key, &issuer)
        .unwrap()
        .der()
        .clone()];
    for bundle in [
        format!("{}{}", old.pem(), new.pem()),
        format!("{}{}", new.pem(), old.pem()),
    ] {
        accepted(&chain, &trust(&bundle, "", TrustLimits::default()));
    }
}

#[test]
fn ca_certificate_is_refused_as_a_leaf() {
    let ca = Ca::root(ca_params("ca"));
    let leaf = spoiled(|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    refused(&[ca.issue(&leaf)], &ca.trust(), &Refusal::LeafIsAuthority);
    // Also refuse the trusted CA itself, and a non-CA leaf with signing key usages.
    for role in ROLES {
        let own = [ca.der()];
        assert_eq!(
            judge(role, &own, &ca.trust(), NOW),
            Err(Refusal::LeafIsAuthority)
        );
    }
    for usage in [KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign] {
        refused_if(
            |params| params.key_usages.push(usage),
            &Refusal::LeafIsAuthority,
        );
    }
}

/// A node must not be able to issue certificates for other nodes.
#[test]
fn certificate_issued_by_a_node_is_refused() {
    let ca = Ca::root(ca_params("ca"));
    let node = ca.below(node_params());
    refused(
        &[node.issue(&node_params()), node.der()],
        &ca.trust(),
        &Refusal::ConstraintViolated {
            detail: "an issuer is not a CA",
        },
    );
}

fn with_path_length(name: &str, length: u8) -> CertificateParams {
    let mut params = ca_params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(length));
    params
}

/// The path verifier ignores the path length of a trusted CA, so our own limit must apply.
#[test]
fn path_with_too_many_intermediates_is_refused() {
    let root = Ca::root(with_path_length("root", 0));
    let first = root.below(ca_params("first"));
    let second = first.below(ca_params("second"));
    let one = [first.issue(&node_params()), first.der()];
    let two = [second.issue(&node_params()), second.der(), first.der()];
    for (limit, chain, good) in [
        (0, &one[..], false),
        (1, &one[..], true),
        (1, &two[..], false),
        (2, &two[..], true),
    ] {
        let trust = trust(
            &root.pem(),
            "",
            limits(|limits| limits.max_intermediates = limit),
        );
        if good {
            accepted(chain, &trust);
        } else {
            refused(chain, &trust, &Refusal::TooManyIntermediates { limit });
        }
    }
}

#[test]
fn presenting_too_many_certificates_is_refused() {
    let root = Ca::root(ca_params("root"));
    let stranger = Ca::root(ca_params("stranger")).der();
    let chain_of = |length: usize| {
        let mut chain = vec![root.issue(&node_params())];
        chain.resize(length, stranger.clone());
        chain
    };
    accepted(&chain_of(MAX_PRESENTED), &root.trust());
    refused(
        &chain_of(MAX_PRESENTED + 1),
        &root.trust(),
        &Refusal::TooManyIntermediates { limit: 6 },
    );
}

#[test]
fn malformed_or_missing_certificate_is_refused() {
    let ca = Ca::root(ca_params("ca"));
    let good = ca.issue(&node_params());
    for role in ROLES {
        for bytes in [
            &b""[..],
            b"x",
            &good[..good.len() - 1],
            &[good.as_ref(), b"x"].concat(),
        ] {
            let verdict = judge(role, &[CertificateDer::from(bytes)], &ca.trust(), NOW);
            assert!(
                matches!(verdict, Err(Refusal::BadEncoding { .. })),
                "{verdict:?}"
            );
        }
        assert_eq!(
            recheck(role, &[], &ca.trust(), at(NOW)),
            Err(Refusal::NoCertificate)
        );
    }
    assert_eq!(
        PeerCertificate::from_chain(&[]).unwrap_err(),
        Refusal::NoCertificate
    );
}

/// Changing any byte must cause a refusal, and must not panic during validation or parsing.
#[test]
fn every_changed_byte_is_refused() {
    let ca = Ca::root(ca_params("ca"));
    let trust = ca.trust();
    let good = ca.issue(&node_params());
    for position in 0..good.len() {
        for bit in [0x01, 0x80] {
            let mut bytes = good.to_vec();
            bytes[position] ^= bit;
            let chain = [CertificateDer::from(bytes)];
            assert!(
                judge(PeerRole::Dialer, &chain, &trust, NOW).is_err(),
                "byte {position}, bit {bit:#x}"
            );
            drop(PeerCertificate::from_chain(&chain));
        }
    }
}
