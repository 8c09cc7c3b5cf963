//! Tests for the problems that `doctor` detects and the fixes that it suggests.

use serde_json::Value;

use super::workdir::{CA, DAY, NEW_CA, Workdir, at, authority_of, issued, now};

/// Runs `doctor` and returns the exit code and the findings, formatted as
/// `level: what; fix: remedy`.
fn run_doctor(dir: &Workdir, words: &str) -> (i32, Vec<String>) {
    let (exit, object) = dir.json(&format!("doctor {words}"));
    let text = |finding: &Value, name: &str| finding[name].as_str().unwrap().to_owned();
    let findings: Vec<String> = object["findings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|finding| {
            format!(
                "{}: {}; fix: {}",
                text(finding, "level"),
                text(finding, "what"),
                text(finding, "type")
            )
        })
        .collect();
    assert_eq!(object["ok"], exit == 0);
    // The text output has the same findings. Compare only the fixes, since the clock may have
    // advanced.
    let outcome = dir.run(&format!("doctor {words}"));
    assert_eq!(outcome.exit, Some(exit));
    let lines = outcome.out.lines();
    let said: Vec<&str> = lines.filter(|line| line.contains("; fix: ")).collect();
    assert_eq!(said.len(), findings.len(), "{outcome:?}");
    for (line, finding) in said.iter().zip(&findings) {
        let (_, remedy) = finding.split_once("; fix: ").unwrap();
        assert!(line.ends_with(remedy), "{outcome:?}");
    }
    (exit, findings)
}

#[track_caller]
fn finds(dir: &Workdir, words: &str, exit: i32, expected: &[&str]) {
    let (code, findings) = run_doctor(dir, words);
    assert_eq!(code, exit, "{findings:?}");
    assert_eq!(findings.len(), expected.len(), "{findings:?}");
    for (finding, text) in findings.iter().zip(expected) {
        assert!(finding.contains(text), "{finding} should contain {text}");
    }
}

#[test]
fn healthy_directory_has_no_findings() {
    let dir = Workdir::with_node();
    finds(&dir, "one", 0, &[]);
    finds(&dir, "one --id 1 --cluster prod.example", 0, &[]);
    let outcome = dir.ok("doctor one");
    assert!(
        outcome.contains("spiffe://prod.example/node/1: valid until 20"),
        "{outcome}"
    );
    assert!(
        outcome.ends_with("a node can start with this directory\n"),
        "{outcome}"
    );
}

#[test]
fn second_certificate_causes_a_warning() {
    let dir = Workdir::with_node();
    for extension in ["crt", "key"] {
        let original = dir.path(&format!("one/node-1.{extension}"));
        std::fs::copy(original, dir.path(&format!("one/tls.{extension}"))).unwrap();
    }
    let expected = "warning: one has several node certificates (node-1.crt, tls.crt)";
    finds(&dir, "one", 0, &[expected]);
}

#[test]
fn missing_or_mismatched_files_are_errors() {
    let dir = Workdir::with_node();
    finds(
        &dir,
        "one --cluster test.example",
        1,
        &["--cluster prod.example"],
    );
    finds(&dir, "one --id 2", 1, &["node issue --cluster NAME --id 2"]);
    finds(&dir, "certs", 1, &["no node certificate"]);
    dir.fails("doctor none", 1, "is not a directory");
    dir.ok("node csr --cluster prod.example --id 2 --out two");
    std::fs::copy(dir.path("two/node-2.key"), dir.path("one/node-1.key")).unwrap();
    finds(
        &dir,
        "one",
        1,
        &["does not belong to the first certificate"],
    );
    std::fs::remove_file(dir.path("one/node-1.key")).unwrap();
    finds(&dir, "one", 1, &["node-1.key cannot be read"]);
    std::fs::remove_file(dir.path("one/ca.crt")).unwrap();
    let (exit, findings) = run_doctor(&dir, "one");
    assert_eq!(exit, 1);
    assert!(
        findings[0].contains("one/ca.crt is missing"),
        "{findings:?}"
    );
}

/// `cat` joins files verbatim, and some files lack a trailing newline.
#[test]
fn both_cas_of_a_concatenated_bundle_are_trusted() {
    let dir = Workdir::in_rotation();
    for name in ["ca.crt", "crl.pem"] {
        let [old, new] = ["certs", "certs-new"].map(|ca| dir.read(&format!("{ca}/{name}")));
        dir.write(&format!("one/{name}"), &format!("{}{new}", old.trim_end()));
    }
    finds(&dir, "one", 0, &[]);
    dir.ok(&format!(
        "node issue --cluster prod.example --id 2 {NEW_CA} --out two"
    ));
    dir.ok("verify --cert two/node-2.crt --ca one");
}

#[test]
fn encrypted_key_is_an_error() {
    let dir = Workdir::with_node();
    let key = dir.read("one/node-1.key");
    dir.write(
        "one/node-1.key",
        &key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"),
    );
    finds(&dir, "one", 1, &["fix: openssl pkey -in one/node-1.key"]);
}

#[cfg(unix)]
#[test]
fn insecure_permissions_are_errors() {
    let dir = Workdir::with_node();
    dir.set_mode("one/node-1.key", 0o644);
    finds(&dir, "one", 1, &["fix: chmod 600 one/node-1.key"]);
    // These are the modes of a Secret mounted in a pod with `fsGroup`.
    dir.set_mode("one", 0o1777);
    for mode in [0o440, 0o640] {
        dir.set_mode("one/node-1.key", mode);
        finds(&dir, "one", 1, &["set allow-insecure-key-permissions"]);
        finds(&dir, "one --allow-insecure-key-permissions", 0, &[]);
    }
    dir.set_mode("one/node-1.key", 0o400);
    dir.set_mode("one", 0o755);
    finds(&dir, "one", 0, &[]);
    dir.set_mode("one", 0o775);
    finds(&dir, "one", 1, &["fix: chmod go-w one"]);
}

#[test]
fn expiring_and_expired_certificates_are_reported() {
    let dir = Workdir::with_node();
    let authority = dir.authority();
    let put = |not_before: u64, not_after: u64| {
        let node = issued(&authority, not_before, not_after);
        dir.write("one/node-1.crt", node.certificate_pem());
        dir.write("one/node-1.key", node.key_pem());
    };
    put(now() - 540, now() + 360);
    finds(&dir, "one", 0, &[]);
    put(now() - 660, now() + 240);
    finds(
        &dir,
        "one",
        0,
        &["warning: node 1: the certificate expires in"],
    );
    put(now() - 660, now() - 10);
    finds(
        &dir,
        "one",
        1,
        &["fix: quicraft-certs renew --cert one/node-1.crt"],
    );
    put(now() + DAY, now() + 2 * DAY);
    finds(&dir, "one", 1, &["set the clock"]);
    // Check the CA's own expiry on both sides of the 180-day warning threshold.
    let long_ago = |days: u64| {
        let authority = authority_of(now() - (3650 - days) * DAY);
        let node = issued(&authority, now() - 10, now() + DAY);
        dir.write("one/ca.crt", authority.root_pem());
        dir.write("one/node-1.crt", node.certificate_pem());
        dir.write("one/node-1.key", node.key_pem());
    };
    long_ago(182);
    finds(&dir, "one", 0, &[]);
    long_ago(179);
    finds(&dir, "one", 0, &["warning: the CA"]);
    // An expired CA may remain in a bundle, but causes a warning.
    let expired = authority_of(now() - 3651 * DAY);
    let valid = authority_of(now());
    let node = issued(&valid, now() - 10, now() + DAY);
    dir.write(
        "one/ca.crt",
        &format!("{}{}", expired.root_pem(), valid.root_pem()),
    );
    dir.write("one/node-1.crt", node.certificate_pem());
    dir.write("one/node-1.key", node.key_pem());
    finds(&dir, "one", 0, &["quicraft-certs bundle, omitting this CA"]);
}

#[test]
fn stale_or_unusable_crls_are_reported() {
    let dir = Workdir::with_node();
    let authority = dir.authority();
    let put = |next_update: u64| {
        let list = authority
            .crl_with(&[], at(now() - 9 * DAY), at(next_update))
            .unwrap();
        dir.write("one/crl.pem", &list);
    };
    put(now() + DAY);
    finds(&dir, "one", 0, &[]);
    put(now() + DAY / 2 - 60);
    finds(
        &dir,
        "one",
        0,
        &["warning: the next update of one/crl.pem is due in 11 hours"],
    );
    put(now() - 3600);
    finds(&dir, "one", 0, &["60 minutes ago"]);
    put(now() - 2 * DAY);
    finds(&dir, "one", 1, &["fix: quicraft-certs crl"]);
    // Check a CRL that revokes the node, a CRL of another CA, and an empty file.
    // The CRLs above were signed without the record, so the record may lack certificates too.
    let revoke = format!("revoke --id 1 {CA} --out one/crl.pem");
    dir.warned(&revoke, "may have missed");
    finds(&dir, "one", 1, &["revoked"]);
    dir.write("one/crl.pem", &authority_of(now()).crl(&[]).unwrap());
    finds(&dir, "one", 1, &["fix: quicraft-certs crl"]);
    dir.write("one/crl.pem", "");
    finds(&dir, "one", 1, &["one/crl.pem"]);
}

/// Replacing the combined `crl.pem` with one CA's CRL would lock out the other CA's nodes.
#[test]
fn fix_for_several_cas_bundles_all_crls() {
    let dir = Workdir::in_rotation();
    let both = "--ca FILE --crl FILE --ca FILE --crl FILE --out one --overwrite";
    finds(&dir, "one", 0, &[]);
    dir.copy("certs/crl.pem", "one/crl.pem");
    finds(&dir, "one", 0, &["warning: one/crl.pem has no CRL for"]);
    finds(&dir, "one", 0, &[both]);
    dir.copy("certs-new/crl.pem", "one/crl.pem");
    finds(&dir, "one", 1, &["warning: one/crl.pem", both]);
    // One of the two CRLs is almost due.
    let due = dir
        .authority()
        .crl_with(&[], at(now() - DAY), at(now() + 3600))
        .unwrap();
    dir.write(
        "one/crl.pem",
        &format!("{due}{}", dir.read("certs-new/crl.pem")),
    );
    finds(&dir, "one", 0, &[both]);
}

#[test]
fn crl_from_the_future_reveals_a_slow_clock() {
    let dir = Workdir::with_node();
    let authority = dir.authority();
    let made = |time: u64| {
        let list = authority
            .crl_with(&[], at(time), at(time + 30 * DAY))
            .unwrap();
        dir.write("one/crl.pem", &list);
    };
    made(now() + 240);
    finds(&dir, "one", 0, &[]);
    made(now() + 600);
    finds(&dir, "one", 1, &["the clock is behind"]);
}

#[test]
fn ca_key_and_leftover_temporary_files_are_reported() {
    let dir = Workdir::with_node();
    std::fs::copy(dir.path("safe/ca.key"), dir.path("one/spare.key")).unwrap();
    finds(&dir, "one", 1, &["one/spare.key is the CA's private key"]);
    std::fs::remove_file(dir.path("one/spare.key")).unwrap();
    // Simulate a crash during a renewal, after the new key is committed but before its certificate
    // is.
    dir.ok(&format!(
        "renew --cert one/node-1.crt {CA} --new-key --out new"
    ));
    std::fs::copy(dir.path("new/node-1.key"), dir.path("one/node-1.key")).unwrap();
    std::fs::copy(
        dir.path("new/node-1.crt"),
        dir.path("one/node-1.crt.0123abcd.new"),
    )
    .unwrap();
    let (exit, findings) = run_doctor(&dir, "one");
    assert_eq!(exit, 1);
    let remedy = "mv one/node-1.crt.0123abcd.new one/node-1.crt";
    assert!(findings[0].contains(remedy), "{findings:?}");
    std::fs::rename(
        dir.path("one/node-1.crt.0123abcd.new"),
        dir.path("one/node-1.crt"),
    )
    .unwrap();
    finds(&dir, "one", 0, &[]);
}
