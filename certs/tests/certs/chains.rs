//! The chains of real authorities, and the expiries that follow from the path that a peer verifies.

use quicraft_certs::{CredentialPem, CredentialSettings, Credentials, WallClock};
use rcgen::CertificateParams;

use crate::judge::accepted;
use crate::odd::*;

fn lasting(name: &str, days: u64) -> CertificateParams {
    let mut params = ca_params(name);
    params.not_before = date(NOW - 300 * DAY);
    params.not_after = date(NOW + days * DAY);
    params
}

/// Returns another certificate for the name and the key of `ca`, which `issuer` has signed.
fn reissued(ca: &Ca, params: &CertificateParams, issuer: &Ca) -> String {
    let certificate = params.signed_by(ca.issuer.key(), &issuer.issuer);
    certificate.unwrap().pem()
}

/// Loads a node that `issuer` has certified for 90 days, and that presents `intermediates`.
fn load(issuer: &Ca, intermediates: &[String], trusted: &[String]) -> Credentials {
    let (certificate, key) = issuer.issue_pem(&node_params());
    let chain = certificate + &intermediates.concat();
    let bundle = trusted.concat();
    let pem = CredentialPem::new(bundle.as_bytes(), chain.as_bytes(), key.as_bytes());
    let mut settings = CredentialSettings::default();
    settings.clock = WallClock::manual(at(NOW));
    Credentials::from_pem(&pem, &settings).unwrap()
}

fn days_left(credentials: &Credentials) -> Vec<(&'static str, u64)> {
    let expiries = credentials.expiries().into_iter();
    expiries
        .map(|expiry| (expiry.part.label(), (expiry.at - NOW) / DAY))
        .collect()
}

#[test]
fn root_with_a_policy_ca_and_an_issuing_ca_is_accepted_by_default() {
    let root = Ca::root(ca_params("root"));
    let policy = root.below(ca_params("policy"));
    let issuing = policy.below(ca_params("issuing"));
    let chain = [issuing.issue(&node_params()), issuing.der(), policy.der()];
    accepted(&chain, &root.trust());
}

#[test]
fn intermediate_that_expires_first_ends_the_credentials() {
    let root = Ca::root(lasting("root", 1_000));
    let policy = root.below(lasting("policy", 2));
    let issuing = policy.below(lasting("issuing", 50));
    let node = load(&issuing, &[issuing.pem(), policy.pem()], &[root.pem()]);
    assert_eq!(
        days_left(&node),
        [("certificate", 90), ("intermediate", 2), ("ca", 1_000)]
    );
    assert!(node.expiries()[1].warns_from < NOW && node.renewal_due() < NOW);

    let end = NOW + 2 * DAY;
    assert_eq!(node.not_after(), end);
    assert_eq!(
        node.certificate().verified_until(node.trust(), at(NOW)),
        end
    );
    node.verify(at(end)).unwrap();
    node.verify(at(end + 1)).unwrap_err();
}

#[test]
fn intermediate_that_outlasts_the_certificate_is_left_out() {
    let root = Ca::root(lasting("root", 1_000));
    let issuing = root.below(lasting("issuing", 91));
    let node = load(&issuing, &[issuing.pem()], &[root.pem()]);
    assert_eq!(days_left(&node), [("certificate", 90), ("ca", 1_000)]);
    assert!(node.renewal_due() > NOW);
}

#[test]
fn renewed_intermediate_counts_in_either_order() {
    let root = Ca::root(lasting("root", 1_000));
    let issuing = root.below(lasting("issuing", 2));
    let renewed = reissued(&issuing, &lasting("issuing", 500), &root);
    for chain in [[issuing.pem(), renewed.clone()], [renewed, issuing.pem()]] {
        let node = load(&issuing, &chain, &[root.pem()]);
        assert_eq!(days_left(&node), [("certificate", 90), ("ca", 1_000)]);
        let end = node.certificate().verified_until(node.trust(), at(NOW));
        assert_eq!(end, NOW + 90 * DAY);
    }
}

#[test]
fn certificates_above_the_trusted_ca_do_not_count() {
    let root = Ca::root(lasting("root", 2));
    let issuing = root.below(lasting("issuing", 40));
    let node = load(&issuing, &[issuing.pem(), root.pem()], &[issuing.pem()]);
    assert_eq!(days_left(&node), [("certificate", 90), ("ca", 40)]);
}

#[test]
fn trusted_ca_with_the_same_name_and_another_key_does_not_count() {
    let old = Ca::root(lasting("root", 2));
    let new = Ca::root(lasting("root", 1_000));
    let node = load(&old, &[], &[new.pem(), old.pem()]);
    assert_eq!(days_left(&node), [("certificate", 90), ("ca", 2)]);
}
