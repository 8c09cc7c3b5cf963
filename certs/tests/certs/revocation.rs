//! Tests for CRLs: revocation, staleness, and matching each CRL to its CA.

use quicraft_certs::internal::{CRL_NOTICE, recheck};
use quicraft_certs::{
    CertificateDer, CertificateRefusal as Refusal, ClusterName, CrlStage, InvalidTrust, PeerRole,
    Trust, TrustLimits, check,
};
use rcgen::{KeyUsagePurpose, SerialNumber};

use crate::odd::*;

const ROLES: [PeerRole; 2] = [PeerRole::Dialer, PeerRole::Acceptor];
const GRACE: u64 = DAY;
const NEXT: u64 = NOW + 7 * DAY;
const SERIAL: &[u8] = &[0x41; 16];

#[track_caller]
fn assert_check(
    chain: &[CertificateDer<'_>],
    trust: &Trust,
    now: u64,
    expected: Result<(), Refusal>,
) {
    for role in ROLES {
        let verdict = check(role, &chain[0], &chain[1..], trust, at(now)).map(|_| ());
        assert_eq!(verdict, expected, "{role}");
    }
}

#[track_caller]
fn assert_recheck(
    chain: &[CertificateDer<'_>],
    trust: &Trust,
    now: u64,
    expected: Result<(), Refusal>,
) {
    for role in ROLES {
        let verdict = recheck(role, chain, trust, at(now)).map(|_| ());
        assert_eq!(verdict, expected, "{role}");
    }
}

fn with_crl(ca: &Ca, crl: &str) -> Trust {
    trust(&ca.pem(), crl, TrustLimits::default())
}

#[test]
fn only_the_revoked_certificate_is_refused() {
    let ca = Ca::root(ca_params("ca"));
    let trust = with_crl(&ca, &ca.crl(&[SERIAL], NOW, NEXT));
    assert_eq!(trust.crls(), 1);
    let revoked = [ca.issue(&node_params())];
    assert_check(&revoked, &trust, NOW, Err(Refusal::Revoked));
    assert_recheck(&revoked, &trust, NOW, Err(Refusal::Revoked));
    let neighbour = spoiled(|params| {
        params.serial_number = Some(SerialNumber::from_slice(&[0x42; 16]));
    });
    assert_check(&[ca.issue(&neighbour)], &trust, NOW, Ok(()));
}

#[test]
fn stale_crl_allows_handshakes_until_the_grace_period_ends() {
    let ca = Ca::root(ca_params("ca"));
    let trust = with_crl(&ca, &ca.crl(&[], NOW, NEXT));
    let chain = [ca.issue(&node_params())];
    assert_eq!(trust.crl_next_update(), Some(NEXT));

    assert_eq!(trust.crl_staleness(at(NEXT - 1)), None);
    assert_check(&chain, &trust, NEXT - 1, Ok(()));

    let stale = trust.crl_staleness(at(NEXT)).unwrap();
    assert_eq!((stale.next_update, stale.refusing), (NEXT, false));
    assert_eq!(stale.issuer, r#""CN=ca""#);
    assert_check(&chain, &trust, NEXT, Ok(()));
    assert_check(&chain, &trust, NEXT + GRACE - 1, Ok(()));

    let end = NEXT + GRACE;
    let stale = trust.crl_staleness(at(end)).unwrap();
    assert_eq!((stale.overdue.as_secs(), stale.refusing), (GRACE, true));
    let too_old = Refusal::StaleCrl {
        next_update: NEXT,
        now: end,
    };
    assert_check(&chain, &trust, end, Err(too_old));
    // A stale CRL never closes an established link.
    assert_recheck(&chain, &trust, end, Ok(()));

    let notice = NEXT - CRL_NOTICE.as_secs();
    for (now, stage) in [
        (notice - 1, CrlStage::Fresh),
        (notice, CrlStage::Near),
        (NEXT - 1, CrlStage::Near),
        (NEXT, CrlStage::Stale),
        (end - 1, CrlStage::Stale),
        (end, CrlStage::Refusing),
    ] {
        let due = trust.crl_due(at(now)).unwrap();
        assert_eq!((due.next_update, due.stage), (NEXT, stage), "{now}");
    }
    assert_recheck(&chain, &trust, NEXT + 50 * DAY, Ok(()));
}

#[test]
fn stale_crl_still_revokes_its_certificates() {
    let ca = Ca::root(ca_params("ca"));
    let trust = with_crl(&ca, &ca.crl(&[SERIAL], NOW, NEXT));
    let chain = [ca.issue(&node_params())];
    for now in [NEXT, NEXT + GRACE, NEXT + 10 * GRACE] {
        assert_check(&chain, &trust, now, Err(Refusal::Revoked));
        assert_recheck(&chain, &trust, now, Err(Refusal::Revoked));
    }
}

#[test]
fn grace_period_is_configurable() {
    let ca = Ca::root(ca_params("ca"));
    let crl = ca.crl(&[], NOW, NEXT);
    let chain = [ca.issue(&node_params())];
    let none = limits(|limits| limits.crl_grace = std::time::Duration::ZERO);
    let strict = trust(&ca.pem(), &crl, none);
    assert_check(&chain, &strict, NEXT - 1, Ok(()));
    let too_old = Refusal::StaleCrl {
        next_update: NEXT,
        now: NEXT,
    };
    assert_check(&chain, &strict, NEXT, Err(too_old));
    assert_eq!(TrustLimits::default().crl_grace.as_secs(), GRACE);
}

/// An attacker forges an empty CRL with our CA's name but a different key.
#[test]
fn forged_crl_is_refused() {
    let ca = Ca::root(ca_params("ca"));
    let forger = Ca::root(ca_params("ca"));
    let trust = with_crl(&ca, &forger.crl(&[], NOW, NEXT));
    assert_check(
        &[ca.issue(&node_params())],
        &trust,
        NOW,
        Err(Refusal::ForeignCrl),
    );
}

#[test]
fn every_ca_in_the_path_needs_a_crl() {
    let root = Ca::root(ca_params("root"));
    let below = root.below(ca_params("below"));
    let chain = [below.issue(&node_params()), below.der()];
    let below_list = below.crl(&[], NOW, NEXT);
    let root_list = root.crl(&[], NOW, NEXT);
    let unknown = Err(Refusal::UnknownRevocationStatus);
    assert_check(&chain, &with_crl(&root, &below_list), NOW, unknown.clone());
    assert_check(&chain, &with_crl(&root, &root_list), NOW, unknown);
    let both = format!("{below_list}{root_list}");
    assert_check(&chain, &with_crl(&root, &both), NOW, Ok(()));
}

#[test]
fn revoked_intermediate_is_refused() {
    let root = Ca::root(ca_params("root"));
    let mut params = ca_params("below");
    params.serial_number = Some(SerialNumber::from_slice(&[0x55; 16]));
    let below = root.below(params);
    let lists = format!(
        "{}{}",
        below.crl(&[], NOW, NEXT),
        root.crl(&[&[0x55; 16]], NOW, NEXT)
    );
    let chain = [below.issue(&node_params()), below.der()];
    assert_check(&chain, &with_crl(&root, &lists), NOW, Err(Refusal::Revoked));
}

#[test]
fn any_stale_crl_in_the_path_causes_a_refusal() {
    let root = Ca::root(ca_params("root"));
    let below = root.below(ca_params("below"));
    let chain = [below.issue(&node_params()), below.der()];
    for (root_next, below_next) in [(NOW + 9, NEXT), (NEXT, NOW + 9)] {
        let lists = format!(
            "{}{}",
            below.crl(&[], NOW, below_next),
            root.crl(&[], NOW, root_next)
        );
        let trust = with_crl(&root, &lists);
        assert_check(&chain, &trust, NOW + 9 + GRACE - 1, Ok(()));
        let too_old = Refusal::StaleCrl {
            next_update: NOW + 9,
            now: NOW + 9 + GRACE,
        };
        assert_check(&chain, &trust, NOW + 9 + GRACE, Err(too_old));
    }
}

/// A stale CRL of an unrelated CA is reported, but does not cause the chain to be refused.
#[test]
fn stale_crl_of_an_unrelated_ca_causes_no_refusal() {
    let old = Ca::root(ca_params("old"));
    let new = Ca::root(ca_params("new"));
    let bundle = format!("{}{}", old.pem(), new.pem());
    let lists = format!(
        "{}{}",
        old.crl(&[], NOW, NOW + 9),
        new.crl(&[], NOW, NOW + 60 * DAY)
    );
    let trust = trust(&bundle, &lists, TrustLimits::default());
    let late = NOW + 30 * DAY;
    assert_check(&[new.issue(&node_params())], &trust, late, Ok(()));
    assert!(trust.crl_staleness(at(late)).unwrap().refusing);
}

/// Operators may append each new CRL to the file. Only the newest is used, regardless of its
/// position.
#[test]
fn newest_crl_of_a_ca_is_used() {
    let ca = Ca::root(ca_params("ca"));
    let old = ca.crl(&[], NOW, NEXT);
    let new = ca.crl(&[SERIAL], NOW + DAY, NEXT + DAY);
    let chain = [ca.issue(&node_params())];
    for lists in [format!("{old}{new}"), format!("{new}{old}")] {
        let trust = with_crl(&ca, &lists);
        assert_eq!(trust.crls(), 1);
        assert_eq!(trust.crl_next_update(), Some(NEXT + DAY));
        assert_check(&chain, &trust, NOW + DAY, Err(Refusal::Revoked));
    }
}

#[test]
fn crl_from_an_intermediate_without_crl_sign_is_refused() {
    let root = Ca::root(ca_params("root"));
    let mut params = ca_params("below");
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let below = root.below(params.clone());
    // Issue the CRL with a copy of the CA that has the same key but is allowed to sign CRLs.
    params.key_usages.push(KeyUsagePurpose::CrlSign);
    let key = rcgen::KeyPair::from_pem(&below.issuer.key().serialize_pem()).unwrap();
    let signer = Ca {
        certificate: below.certificate.clone(),
        issuer: rcgen::Issuer::new(params, key),
    };
    let lists = format!("{}{}", signer.crl(&[], NOW, NEXT), root.crl(&[], NOW, NEXT));
    let chain = [below.issue(&node_params()), below.der()];
    assert_check(
        &chain,
        &with_crl(&root, &lists),
        NOW,
        Err(Refusal::ForeignCrl),
    );
}

#[test]
fn unusable_crls_are_refused_on_load() {
    let cluster = ClusterName::new(CLUSTER).unwrap();
    let ca = Ca::root(ca_params("ca"));
    let twin = Ca::root(ca_params("ca"));
    let load = |ca: &str, crl: &str| {
        let limits = TrustLimits::default();
        Trust::from_pem(cluster.clone(), ca.as_bytes(), crl.as_bytes(), limits).map(|_| ())
    };
    assert_eq!(load(&ca.pem(), "nothing"), Err(InvalidTrust::NoCrl));
    let broken = "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";
    assert!(matches!(
        load(&ca.pem(), broken),
        Err(InvalidTrust::Crl { entry: 1, .. })
    ));
    let good = ca.crl(&[], NOW, NEXT);
    assert!(matches!(
        load(&ca.pem(), &format!("{good}{broken}")),
        Err(InvalidTrust::Crl { entry: 2, .. })
    ));
    let twins = format!("{}{}", ca.pem(), twin.pem());
    assert_eq!(load(&twins, ""), Ok(()));
    assert_eq!(
        load(&twins, &good),
        Err(InvalidTrust::AmbiguousCrl {
            issuer: r#""CN=ca""#.to_owned()
        })
    );
}

/// CRL files come from an external source. Any corruption must either fail loading or cause every
/// certificate to be refused, and must not panic.
#[test]
fn any_corruption_of_a_crl_is_refused() {
    let ca = Ca::root(ca_params("ca"));
    let good = ca.crl(&[&[0x42; 16]], NOW, NEXT);
    let chain = [ca.issue(&node_params())];
    assert_check(&chain, &with_crl(&ca, &good), NOW, Ok(()));
    // Skip the last four base64 characters, which may contain padding bits.
    let body = good.find('\n').unwrap() + 1..good.rfind("-----END").unwrap() - 5;
    for position in body {
        // Replacing a base64 character changes up to six bits of the CRL.
        let letter = match &good[position..=position] {
            "\n" | "=" => continue,
            "A" => "B",
            _ => "A",
        };
        let mut spoiled = good.clone();
        spoiled.replace_range(position..=position, letter);
        let cluster = ClusterName::new(CLUSTER).unwrap();
        let limits = TrustLimits::default();
        let loaded = Trust::from_pem(cluster, ca.pem().as_bytes(), spoiled.as_bytes(), limits);
        if let Ok(trust) = loaded {
            let verdict = check(PeerRole::Dialer, &chain[0], &[], &trust, at(NOW));
            assert!(verdict.is_err(), "letter {position}");
        }
    }
}
