//! Tests that revoking ends a key or a node, including certificates that the CA's record has lost.

use serde_json::Value;

use super::workdir::{CA, DAY, NEW_CA, Workdir, issued, now};

const RECORD: &str = "safe/ca.record.json";
const NODE: &str = "--cluster prod.example --id 1";
const CURRENT: &str = "one/node-1.crt";

fn serial(dir: &Workdir, name: &str) -> String {
    let (_, shown) = dir.json(&format!("inspect {name}"));
    shown["entries"][0]["serial"].as_str().unwrap().to_owned()
}

/// Returns whether a node with the CA's current CRL refuses the certificate in the file `name`.
#[track_caller]
fn is_revoked(dir: &Workdir, name: &str) -> bool {
    let (exit, verdict) = dir.json(&format!("verify --cert {name} --ca certs"));
    assert!(exit == 0 || verdict["rule"] == "revoked", "{verdict}");
    exit != 0
}

/// Runs a command, asserts its exit code, and returns its stderr.
#[track_caller]
fn stderr(dir: &Workdir, words: &str, exit: i32) -> String {
    let outcome = dir.run(words);
    assert_eq!(outcome.exit, Some(exit), "{words}: {outcome:?}");
    outcome.err
}

/// Renews node 1's certificate in place, and keeps the previous one in the file `previous`.
fn renew(dir: &Workdir, previous: &str, options: &str) {
    dir.write(previous, &dir.read(CURRENT));
    dir.ok(&format!(
        "renew --cert {CURRENT} {CA} --overwrite {options}"
    ));
}

/// Runs `steps`, and then restores the CA's record and CRL from before them.
fn forget(dir: &Workdir, steps: impl FnOnce()) {
    dir.ok(&format!("crl {CA}"));
    let backup = [RECORD, "certs/crl.pem"].map(|name| (name, dir.read(name)));
    steps();
    for (name, text) in backup {
        dir.write(name, &text);
    }
}

/// Marks only the certificate in the file `name` as revoked, in a record as 0.1.5 writes it.
fn revoke_as_0_1_5(dir: &Workdir, name: &str) {
    let mut record: Value = serde_json::from_str(&dir.read(RECORD)).unwrap();
    let fields = [
        "version",
        "cluster",
        "authority",
        "crl_number",
        "certificates",
    ];
    let object = record.as_object_mut().unwrap();
    object.retain(|field, _| fields.contains(&field.as_str()));
    let serial = serial(dir, name);
    let mut entries = record["certificates"].as_array_mut().unwrap().iter_mut();
    entries.find(|entry| entry["serial"] == serial).unwrap()["revoked"] = now().into();
    dir.write(RECORD, &record.to_string());
}

#[test]
fn revoking_any_certificate_of_a_key_revokes_all_of_them() {
    let of_key = ["first/1.crt", "second/2.crt", "third/3.crt"];
    for name in of_key {
        for by_serial in [false, true] {
            let dir = Workdir::with_node();
            renew(&dir, of_key[0], "");
            renew(&dir, of_key[1], "");
            renew(&dir, of_key[2], "--new-key");
            let what = if by_serial {
                format!("--serial {}", serial(&dir, name))
            } else {
                format!("--cert {name}")
            };
            let output = dir.ok(&format!("revoke {what} {CA}"));
            for name in of_key {
                assert!(is_revoked(&dir, name), "{what}: {name}");
                assert!(output.contains(&format!("revoked {}", serial(&dir, name))));
            }
            assert!(!is_revoked(&dir, CURRENT));
            assert!(output.contains(&format!("other keys: {}", serial(&dir, CURRENT))));
        }
    }
}

#[test]
fn revoking_the_key_in_use_says_that_the_node_needs_a_new_one() {
    let dir = Workdir::with_node();
    renew(&dir, "old/1.crt", "");
    let output = dir.ok(&format!("revoke --cert old/1.crt {CA}"));
    assert!(output.contains("node 1 has no valid certificate left"));
    dir.warned(&format!("refresh {CA} one"), "node-1.crt is revoked");
    dir.ok(&format!("node issue {NODE} {CA} --out one --overwrite"));
    dir.ok(&format!("refresh {CA} one"));
    assert!(!is_revoked(&dir, CURRENT));
}

#[test]
fn revoking_a_node_ends_its_key_under_another_node_id() {
    let dir = Workdir::with_node();
    let other = "--cluster prod.example --id 2 --out two";
    dir.ok(&format!("node csr {other} --key one/node-1.key"));
    dir.ok(&format!("node sign --csr two/node-2.csr {other} {CA}"));
    let output = dir.ok(&format!("revoke --id 1 {CA}"));
    assert!(is_revoked(&dir, "two/node-2.crt"));
    assert!(output.contains("node 2 has no valid certificate left"));
}

#[test]
fn expired_key_of_a_revoked_node_is_not_certified_again() {
    let dir = Workdir::with_node();
    let expired = issued(&dir.authority(), now() - 9 * DAY, now() - DAY);
    dir.write("old/node-1.crt", expired.certificate_pem());
    dir.ok(&format!("crl {CA} --import old"));
    stderr(&dir, &format!("revoke --id 1 {CA}"), 0);
    let renew = format!("renew --cert old/node-1.crt {CA} --overwrite");
    dir.fails(&renew, 1, "is revoked");
}

/// Each of these commands is the only one that reads the lost certificate, before or after the
/// revocation. Most of them overwrite it.
#[test]
fn lost_certificate_is_revoked_whichever_command_reads_it() {
    let readers = [
        format!("refresh {CA} one"),
        format!("crl {CA} --import one"),
        format!("crl {CA} --import {CURRENT}"),
        format!("renew --cert {CURRENT} {CA} --overwrite"),
        format!("renew --cert {CURRENT} {CA} --overwrite --new-key"),
        format!("node issue {NODE} {CA} --out one --overwrite"),
        format!("node sign --csr new/node-1.csr {NODE} {CA} --out one --overwrite"),
    ];
    for (renewal, what) in [("", "--cert old/1.crt"), ("--new-key", "--id 1")] {
        for reader in &readers {
            for reads_first in [true, false] {
                let dir = Workdir::with_node();
                dir.ok(&format!("node csr {NODE} --out new"));
                forget(&dir, || renew(&dir, "old/1.crt", renewal));
                dir.write("lost/1.crt", &dir.read(CURRENT));
                let lost = serial(&dir, CURRENT);
                let revoke = format!("revoke {what} {CA}");
                let case = format!("{revoke}; {reader}; {reads_first}");
                if reads_first {
                    assert!(stderr(&dir, reader, 0).contains(&lost), "{case}");
                    dir.warned(&revoke, "may have missed some");
                } else {
                    dir.ok(&revoke);
                    let said = stderr(&dir, reader, reader.starts_with("renew").into());
                    assert!(said.contains(&format!("revoked certificate {lost}")));
                    let writes_crl = reader.starts_with("refresh") || reader.starts_with("crl");
                    assert_eq!(said.contains("nodes accept it until"), !writes_crl);
                    if !writes_crl {
                        dir.ok(&format!("crl {CA}"));
                    }
                }
                assert!(is_revoked(&dir, "lost/1.crt"), "{case}");
            }
        }
    }
}

#[test]
fn revocation_of_an_unrecorded_node_applies_when_its_certificate_is_read() {
    let dir = Workdir::with_ca();
    forget(&dir, || {
        dir.ok(&format!("node issue {NODE} {CA} --out one"));
    });
    dir.fails(&format!("revoke --id 1 {CA}"), 1, "when a later command");
    dir.warned(&format!("crl {CA} --import one"), "was revoked earlier");
    assert!(is_revoked(&dir, CURRENT));
}

#[test]
fn lost_certificate_is_revoked_only_if_it_was_issued_until_its_nodes_revocation() {
    let dir = Workdir::with_node();
    dir.ok(&format!("revoke --id 1 {CA}"));
    // Move the revocation into the past, so that certificates from after it are valid already.
    let time = now() - 100;
    let mut record: Value = serde_json::from_str(&dir.read(RECORD)).unwrap();
    record["revoked_nodes"]["1"] = time.into();
    dir.write(RECORD, &record.to_string());
    for (name, time, warning) in [
        ("until.crt", time, "was revoked earlier"),
        ("after.crt", time + 1, "it stays valid, but"),
    ] {
        // Certificates are backdated by five minutes.
        let node = issued(&dir.authority(), time - 300, time + DAY);
        dir.write(name, node.certificate_pem());
        dir.warned(&format!("crl {CA} --import {name}"), warning);
    }
    assert!(is_revoked(&dir, "until.crt"));
    assert!(!is_revoked(&dir, "after.crt"));
}

#[test]
fn renewal_by_a_restored_ca_is_revoked_when_the_revocation_is_imported() {
    let dir = Workdir::with_node();
    forget(&dir, || {
        dir.ok(&format!("revoke --cert {CURRENT} {CA} --out peer/crl.pem"));
    });
    renew(&dir, "old/1.crt", "");
    let said = stderr(&dir, &format!("crl {CA} --import peer"), 0);
    assert!(said.contains(&serial(&dir, CURRENT)), "{said}");
    assert!(is_revoked(&dir, CURRENT));
}

#[test]
fn commands_say_that_a_revoked_key_is_unknown_until_its_certificate_is_read() {
    let dir = Workdir::with_node();
    dir.ok(&format!("node csr {NODE} --key one/node-1.key --out same"));
    dir.ok(&format!("revoke --id 1 {CA}"));
    std::fs::remove_file(dir.path(RECORD)).unwrap();
    dir.warned(&format!("ca adopt {CA}"), "--import");
    let revoke = format!("revoke --serial {} {CA}", serial(&dir, CURRENT));
    assert!(stderr(&dir, &revoke, 0).contains("is unknown"));
    let sign = format!("node sign --csr same/node-1.csr {NODE} {CA} --out same --overwrite");
    dir.warned(&sign, "cannot rule out that this key was revoked");

    dir.warned(&format!("crl {CA} --import one"), "was revoked earlier");
    assert!(is_revoked(&dir, "same/node-1.crt"));
    dir.fails(&sign, 1, "this key was revoked");
}

#[test]
fn revoking_a_file_names_its_certificates_for_other_keys() {
    let dir = Workdir::with_node();
    renew(&dir, "old/1.crt", "--new-key");
    dir.write("both.pem", &(dir.read("old/1.crt") + &dir.read(CURRENT)));
    let revoke = format!("revoke --cert both.pem {CA}");
    dir.warned(&revoke, &serial(&dir, CURRENT));
    assert!(!is_revoked(&dir, CURRENT));
}

#[test]
fn import_names_a_certificate_that_it_cannot_read() {
    let dir = Workdir::with_node();
    dir.write("one/earlier.crt", "damaged");
    dir.warned(&format!("crl {CA} --import one"), "one/earlier.crt");
}

#[test]
fn revocation_by_0_1_5_is_extended_to_a_key_that_the_node_has_replaced() {
    let dir = Workdir::with_node();
    renew(&dir, "old/earlier.crt", "");
    renew(&dir, "old/leaked.crt", "--new-key");
    revoke_as_0_1_5(&dir, "old/leaked.crt");
    let earlier = serial(&dir, "old/earlier.crt");
    dir.warned(&format!("refresh {CA} one"), &earlier);
    assert!(is_revoked(&dir, "old/earlier.crt"));
    assert!(!is_revoked(&dir, CURRENT));
}

#[test]
fn revocation_by_0_1_5_only_causes_a_warning_for_a_key_in_use() {
    let dir = Workdir::with_node();
    renew(&dir, "old/long.crt", "--days 7");
    revoke_as_0_1_5(&dir, "old/long.crt");
    let revoke = format!("revoke --serial {}", serial(&dir, CURRENT));
    for _ in 0..2 {
        dir.warned(&format!("refresh {CA} one"), &revoke);
        assert!(!is_revoked(&dir, CURRENT));
    }
    dir.ok(&format!("{revoke} {CA}"));
    assert!(is_revoked(&dir, CURRENT));
}

#[test]
fn key_that_two_cas_have_certified_is_reported_until_both_revoke_it() {
    let dir = Workdir::in_rotation();
    dir.ok(&format!("node csr {NODE} --key one/node-1.key --out new"));
    dir.ok(&format!(
        "node sign --csr new/node-1.csr {NODE} {NEW_CA} --out new"
    ));
    let advice = format!("revoke --serial {}", serial(&dir, "new/node-1.crt"));
    for what in ["--cert one/node-1.crt", "--id 1"] {
        dir.warned(&format!("revoke {what} {CA}"), &advice);
    }
    dir.warned(&format!("crl {NEW_CA}"), &advice);
    dir.ok("verify --cert new/node-1.crt --ca certs-new");
    // The certificate of the old CA is enough to identify the key.
    dir.ok(&format!("revoke --cert one/node-1.crt {NEW_CA}"));
    let (_, verdict) = dir.json("verify --cert new/node-1.crt --ca certs-new");
    assert_eq!(verdict["rule"], "revoked");
}

#[test]
fn new_ca_does_not_certify_a_key_that_the_old_ca_has_revoked() {
    let dir = Workdir::in_rotation();
    dir.ok(&format!("node csr {NODE} --key one/node-1.key --out new"));
    dir.ok(&format!("revoke --id 1 {CA}"));
    let sign = format!("node sign --csr new/node-1.csr {NODE} {NEW_CA} --overwrite");
    dir.fails(&format!("{sign} --out new"), 1, RECORD);
    // Without the old CA's record, the node's directory still shows the revocation.
    std::fs::remove_file(dir.path(RECORD)).unwrap();
    dir.bring_both_lists();
    dir.fails(&format!("{sign} --out one"), 1, CURRENT);
}
