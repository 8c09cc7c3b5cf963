//! Tests that no command loses a revocation after the CA was restored from an older backup.

use super::workdir::{CA, NEW_CA, Workdir};

const BUNDLE: &str = "bundle --ca certs/ca.crt --ca certs-new/ca.crt --crl certs/crl.pem \
                      --crl certs-new/crl.pem --overwrite --out two";

/// Creates nodes 1 to 3 and a second CA. Node 3 is revoked, but only `two/crl.pem` still says so.
fn restored() -> Workdir {
    let dir = Workdir::with_node();
    for (id, out) in [(2, "two"), (3, "three")] {
        dir.ok(&format!(
            "node issue --cluster prod.example --id {id} {CA} --out {out}"
        ));
    }
    dir.ok("ca init --cluster prod.example --out certs-new --ca-key safe/ca-new.key");
    for ca in [CA, NEW_CA] {
        dir.ok(&format!("crl {ca}"));
    }
    let backup = ["safe/ca.record.json", "certs/crl.pem"].map(|file| (file, dir.read(file)));
    dir.ok(&format!("revoke --id 3 {CA}"));
    dir.copy("certs/crl.pem", "two/crl.pem");
    for (name, text) in backup {
        dir.write(name, &text);
    }
    dir
}

/// Adds the second CA's CRL to `two/crl.pem`.
fn combine(dir: &Workdir) {
    dir.write(
        "two/crl.pem",
        &(dir.read("two/crl.pem") + &dir.read("certs-new/crl.pem")),
    );
}

#[track_caller]
fn assert_revoked(dir: &Workdir, folders: &[&str]) {
    for folder in folders {
        let outcome = dir.run(&format!("verify --cert three/node-3.crt --ca {folder}"));
        assert!(outcome.out.contains("revoked"), "{folder}: {outcome:?}");
        assert_eq!(outcome.exit, Some(1));
    }
}

#[test]
fn refresh_spreads_a_revocation_that_only_its_last_directory_has() {
    let dir = restored();
    dir.warned(
        &format!("refresh {CA} one two"),
        "imported 1 revocations from two/crl.pem",
    );
    assert_revoked(&dir, &["one", "two", "certs"]);
    dir.ok(&format!("refresh {CA} one two"));
    assert_revoked(&dir, &["one", "two", "certs"]);
}

#[test]
fn refresh_imports_from_a_combined_file_that_it_does_not_replace() {
    let dir = restored();
    combine(&dir);
    let combined = dir.read("two/crl.pem");
    assert_eq!(dir.json(&format!("refresh {CA} one two")).0, 1);
    assert_eq!(dir.read("two/crl.pem"), combined);
    assert_revoked(&dir, &["one", "certs"]);
}

#[test]
fn overwriting_a_combined_file_keeps_this_cas_revocations() {
    let dir = restored();
    combine(&dir);
    dir.warned(
        &format!("crl {CA} --out two/crl.pem --overwrite"),
        "imported 1",
    );
    assert_revoked(&dir, &["two"]);
}

#[test]
fn crl_for_another_path_keeps_the_revocations_in_the_cas_directory() {
    let dir = restored();
    dir.copy("two/crl.pem", "certs/crl.pem");
    dir.warned(&format!("crl {CA} --out one/crl.pem"), "imported 1");
    assert_revoked(&dir, &["one"]);
}

#[test]
fn bundle_refuses_to_drop_a_revocation_until_it_is_imported() {
    let dir = restored();
    dir.fails(BUNDLE, 1, "`quicraft-certs crl --import two/crl.pem`");
    assert_revoked(&dir, &["two"]);
    for wrong in ["missing.pem", "certs-new/crl.pem"] {
        dir.fails(
            &format!("crl {CA} --import {wrong}"),
            1,
            "no CRL of this CA",
        );
    }
    dir.warned(&format!("crl {CA} --import two/crl.pem"), "imported 1");
    dir.ok(BUNDLE);
    assert_revoked(&dir, &["two"]);
    // The revocations of a CA are dropped together with the CA.
    dir.ok("bundle --ca certs-new/ca.crt --crl certs-new/crl.pem --overwrite --out two");
}

#[test]
fn key_that_a_nodes_crl_revokes_is_not_certified_again() {
    let dir = restored();
    dir.copy("two/crl.pem", "three/crl.pem");
    dir.fails(
        &format!("renew --cert three/node-3.crt {CA} --overwrite"),
        1,
        "is revoked",
    );
    let node = "--cluster prod.example --id 3 --out three --overwrite";
    dir.ok(&format!("node csr {node} --key three/node-3.key"));
    dir.fails(
        &format!("node sign --csr three/node-3.csr {node} {CA}"),
        1,
        "was revoked",
    );
}
