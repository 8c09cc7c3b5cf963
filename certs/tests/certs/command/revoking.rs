//! Tests for revoking certificates and generating CRLs.

use serde_json::Value;

use super::workdir::{CA, DAY, Workdir, at, authority_of, issued, now};

fn list(dir: &Workdir, name: &str) -> Value {
    let (exit, shown) = dir.json(&format!("inspect {name}"));
    assert_eq!(exit, 0);
    shown["entries"][0].clone()
}

fn serial(dir: &Workdir, name: &str) -> String {
    list(dir, name)["serial"].as_str().unwrap().to_owned()
}

#[test]
fn certificates_are_revoked_by_node_file_or_serial() {
    let dir = Workdir::with_node();
    dir.ok(&format!("renew --cert one/node-1.crt {CA} --out renewed"));
    for node in [2, 3] {
        dir.ok(&format!(
            "node issue --cluster prod.example --id {node} {CA} --out n"
        ));
    }
    // Revoking by node ID covers all of its certificates, including the renewed one.
    let (_, outcome) = dir.json(&format!("revoke --id 1 {CA}"));
    assert_eq!(outcome["newly_revoked"], 2);
    let (first, second) = (
        serial(&dir, "one/node-1.crt"),
        serial(&dir, "renewed/node-1.crt"),
    );
    let mut expected = vec![first, second];
    dir.ok(&format!("revoke --cert n/node-2.crt {CA}"));
    expected.push(serial(&dir, "n/node-2.crt"));
    let third = serial(&dir, "n/node-3.crt");
    // Use the format of openssl's text output: lower case, with colons.
    let pairs: Vec<String> = third
        .to_lowercase()
        .as_bytes()
        .chunks(2)
        .map(|pair| String::from_utf8(pair.to_vec()).unwrap())
        .collect();
    dir.ok(&format!("revoke --serial {} {CA}", pairs.join(":")));
    expected.push(third);
    expected.sort();
    let crl = list(&dir, "certs/crl.pem");
    assert_eq!(crl["number"], 3);
    assert_eq!(crl["revoked"], serde_json::json!(expected));
    // Revoking again is not an error, and regenerates the CRL.
    let outcome = dir.ok(&format!("revoke --id 1 {CA}"));
    assert!(outcome.contains("nothing new"), "{outcome}");
    assert_eq!(list(&dir, "certs/crl.pem")["number"], 4);
}

#[test]
fn unrecorded_certificate_is_revoked_only_if_this_ca_signed_it() {
    let dir = Workdir::with_node();
    dir.fails(&format!("revoke --id 9 {CA}"), 1, "--cert FILE");
    dir.fails(
        &format!("revoke --serial 4A00C3 {CA}"),
        1,
        "no record of certificate 4A00C3",
    );
    let foreign = authority_of(now());
    dir.write(
        "foreign.crt",
        issued(&foreign, now() - 10, now() + DAY).certificate_pem(),
    );
    dir.fails(
        &format!("revoke --cert foreign.crt {CA}"),
        1,
        "not issued by this CA",
    );
    assert!(!dir.path("certs/crl.pem").exists());
    // A certificate that this CA issued through the library is added to the record.
    let own = issued(&dir.authority(), now() - 10, now() + DAY);
    dir.write("own.crt", own.certificate_pem());
    dir.warned(&format!("revoke --cert own.crt {CA}"), "may have missed");
    assert_eq!(
        list(&dir, "certs/crl.pem")["revoked"][0],
        own.serial().to_string()
    );
}

#[test]
fn crl_numbers_always_increase() {
    let dir = Workdir::with_ca();
    for number in 1..=3 {
        dir.ok(&format!("crl {CA}"));
        assert_eq!(list(&dir, "certs/crl.pem")["number"], number);
    }
    // The number also increases for a different output path, and if the old CRL is missing.
    dir.ok(&format!("crl {CA} --out lists/new.pem"));
    assert_eq!(list(&dir, "lists/new.pem")["number"], 4);
    std::fs::remove_file(dir.path("certs/crl.pem")).unwrap();
    dir.ok(&format!("crl {CA}"));
    assert_eq!(list(&dir, "certs/crl.pem")["number"], 5);
    // After the library issues a CRL with a higher number, numbering continues from there.
    dir.write("certs/crl.pem", &dir.authority().crl(&[]).unwrap());
    let high = list(&dir, "certs/crl.pem")["number"].as_u64().unwrap();
    dir.ok(&format!("crl {CA}"));
    assert_eq!(list(&dir, "certs/crl.pem")["number"], high + 1);
}

#[test]
fn days_option_sets_the_next_update() {
    let dir = Workdir::with_ca();
    let days = |words: &str| {
        dir.ok(&format!("crl {CA} {words}"));
        let der =
            rustls_pki_types::pem::PemObject::from_pem_slice(dir.read("certs/crl.pem").as_bytes())
                .unwrap();
        let facts = quicraft_certs::internal::CrlFacts::read(&der).unwrap();
        (facts.next_update.unwrap() - facts.this_update) / DAY
    };
    assert_eq!(days(""), 30);
    assert_eq!(days("--days 1"), 1);
    assert_eq!(days("--days 3650"), 3650);
}

#[test]
fn only_an_older_crl_of_this_ca_is_replaced() {
    let dir = Workdir::with_node();
    let foreign = authority_of(now()).crl(&[]).unwrap();
    dir.write("certs/crl.pem", &foreign);
    let before = dir.read("safe/ca.record.json");
    for words in [format!("crl {CA}"), format!("revoke --id 1 {CA}")] {
        dir.fails(&words, 1, "the CRL of another CA");
    }
    assert_eq!(
        dir.read("safe/ca.record.json"),
        before,
        "nothing was revoked"
    );
    assert_eq!(dir.read("certs/crl.pem"), foreign);
    // Another CA's CRL is also protected if the file contains one of ours, as during a rotation.
    dir.ok(&format!("crl {CA} --out own.pem"));
    dir.write(
        "certs/crl.pem",
        &format!("{foreign}{}", dir.read("own.pem")),
    );
    dir.fails(&format!("crl {CA}"), 1, "the CRL of another CA");
    dir.fails(
        &format!("crl {CA} --out one/node-1.crt"),
        1,
        "contains no CRL",
    );
    dir.ok(&format!("crl {CA} --overwrite"));
    dir.ok("verify --cert one/node-1.crt --ca certs");
}

#[test]
fn a_revocation_survives_a_lost_crl() {
    let dir = Workdir::with_node();
    dir.ok(&format!("revoke --id 1 {CA}"));
    std::fs::remove_file(dir.path("certs/crl.pem")).unwrap();
    dir.ok(&format!("crl {CA}"));
    assert_eq!(
        list(&dir, "certs/crl.pem")["revoked"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

/// The record is restored from a backup that predates the newest CRL.
#[test]
fn a_revocation_survives_an_older_record() {
    for next in ["crl", "crl --overwrite", "revoke --id 1"] {
        let dir = Workdir::with_node();
        dir.ok(&format!(
            "node issue --cluster prod.example --id 2 {CA} --out two"
        ));
        let backup = dir.read("safe/ca.record.json");
        // The backup lists node 2 as valid, and does not list node 3 at all.
        dir.ok(&format!(
            "node issue --cluster prod.example --id 3 {CA} --out three"
        ));
        for node in [2, 3] {
            dir.ok(&format!("revoke --id {node} {CA}"));
        }
        dir.write("safe/ca.record.json", &backup);
        let (exit, report) = dir.json(&format!("{next} {CA}"));
        let warnings = report["warnings"].as_array().unwrap();
        // `revoke` also warns that it may have missed certificates.
        let expected = 1 + usize::from(next.starts_with("revoke"));
        assert_eq!((exit, warnings.len()), (0, expected), "{report}");
        let imported = "imported 2 revocations from certs/crl.pem";
        assert!(warnings[0].as_str().unwrap().contains(imported), "{report}");
        let crl = list(&dir, "certs/crl.pem");
        let revoked = crl["revoked"].as_array().unwrap();
        for lost in ["two/node-2.crt", "three/node-3.crt"] {
            assert!(
                revoked.contains(&serial(&dir, lost).into()),
                "{next}: {lost}"
            );
        }
        assert_eq!(crl["number"], 3, "{next}");
        // The imported revocations are now stored in the record.
        std::fs::remove_file(dir.path("certs/crl.pem")).unwrap();
        dir.ok(&format!("crl {CA}"));
        assert_eq!(list(&dir, "certs/crl.pem")["revoked"], crl["revoked"]);
    }
}

/// An outdated CRL makes nodes refuse the old certificate too, so renewal need not wait for a new
/// CRL.
#[test]
fn stale_crl_does_not_block_renewal() {
    let dir = Workdir::with_node();
    let days_ago = |days: u64| at(now() - days * DAY);
    let list = dir
        .authority()
        .crl_with(&[], days_ago(9), days_ago(2))
        .unwrap();
    dir.write("one/crl.pem", &list);
    dir.ok(&format!("renew --cert one/node-1.crt {CA} --overwrite"));
}

#[test]
fn node_that_is_certified_after_a_revocation_refuses_the_revoked_peer() {
    let dir = Workdir::with_node();
    dir.ok(&format!("crl {CA}"));
    dir.write("outdated/crl.pem", &dir.read("certs/crl.pem"));
    dir.ok(&format!("revoke --id 1 {CA}"));

    dir.ok("node csr --cluster prod.example --id 2 --out signed");
    let options = format!("--cluster prod.example {CA}");
    dir.ok(&format!(
        "node sign --csr signed/node-2.csr --id 2 {options} --out signed"
    ));
    dir.ok(&format!("node issue --id 3 {options} --out issued"));
    dir.ok(&format!("node issue --id 4 {options} --out outdated"));
    for node in ["signed", "issued", "outdated"] {
        let (_, verdict) = dir.json(&format!("verify --cert one/node-1.crt --ca {node}/ca.crt"));
        assert_eq!(verdict["rule"], "revoked", "{node}");
    }
}

#[test]
fn renewal_gives_a_node_no_crl_while_nothing_is_revoked() {
    let dir = Workdir::with_node();
    dir.ok(&format!("crl {CA}"));
    dir.ok(&format!("renew --cert one/node-1.crt {CA} --overwrite"));
    assert!(!dir.path("one/crl.pem").exists());
}

#[test]
fn crl_of_another_ca_is_not_replaced_for_a_revocation() {
    let dir = Workdir::in_rotation();
    let both = dir.read("one/crl.pem");
    let issue = format!("node issue --cluster prod.example {CA}");
    dir.ok(&format!("{issue} --id 2 --out two"));
    dir.ok(&format!("revoke --id 2 {CA}"));
    dir.warned(&format!("{issue} --id 3 --out one"), "lacks revocations");
    assert_eq!(dir.read("one/crl.pem"), both);
}
