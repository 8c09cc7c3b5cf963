//! Tests for `refresh`, and for the access to files that are replaced.

use quicraft_certs::CertificateDer;
use quicraft_certs::internal::CertificateFacts;
use rustls_pki_types::pem::PemObject;

use super::workdir::{CA, DAY, Workdir, issued, now};

/// Gives node 1 in `one` a certificate that has only a day left.
fn age_certificate(dir: &Workdir) {
    let old = issued(&dir.authority(), now() - 9 * DAY, now() + DAY);
    dir.write("one/node-1.crt", old.certificate_pem());
    dir.warned(&format!("crl {CA} --import one"), "recorded certificate");
}

#[test]
fn refresh_renews_only_the_certificates_that_are_due() {
    let dir = Workdir::with_node();
    dir.ok(&format!(
        "node issue --cluster prod.example --id 2 {CA} --out two"
    ));
    let fresh = dir.read("two/node-2.crt");
    age_certificate(&dir);
    let output = dir.ok(&format!("refresh {CA} one two"));
    assert_eq!(output, "one: new CRL and new certificate\ntwo: new CRL\n");
    assert_eq!(dir.json("needs-renewal --cert one/node-1.crt").0, 1);
    assert_eq!(dir.read("two/node-2.crt"), fresh);
    assert_eq!(dir.read("two/crl.pem"), dir.read("certs/crl.pem"));
}

#[test]
fn refresh_continues_after_a_bad_directory_and_keeps_combined_crls() {
    let dir = Workdir::in_rotation();
    dir.ok(&format!(
        "node issue --cluster prod.example --id 2 {CA} --out two"
    ));
    let combined = dir.read("one/crl.pem");
    let (exit, report) = dir.json(&format!("refresh {CA} missing one two"));
    assert_eq!(
        (exit, report["warnings"].as_array().unwrap().len()),
        (1, 2),
        "{report}"
    );
    assert_eq!(dir.read("one/crl.pem"), combined);
    assert_eq!(dir.read("two/crl.pem"), dir.read("certs/crl.pem"));
}

#[cfg(unix)]
#[test]
fn renewed_files_keep_their_owner_and_mode() {
    use std::os::unix::fs::{MetadataExt as _, chown};

    let dir = Workdir::with_node();
    let files = ["one/node-1.crt", "one/node-1.key"];
    for file in files {
        dir.set_mode(file, 0o440);
        // Only root can give a file away.
        drop(chown(dir.path(file), Some(4321), Some(4321)));
    }
    let access = || {
        let owner = |file| {
            dir.path(file)
                .metadata()
                .map(|metadata| (metadata.uid(), metadata.gid()))
                .unwrap()
        };
        files.map(|file| (owner(file), dir.mode(file)))
    };
    let (before, key) = (access(), dir.read(files[1]));
    dir.ok(&format!(
        "renew --cert {} {CA} --new-key --overwrite",
        files[0]
    ));
    assert_ne!(dir.read(files[1]), key);
    assert_eq!(access(), before);
}

#[test]
fn refresh_keeps_the_lifetime_unless_it_is_told_otherwise() {
    for (option, days) in [("", 10), ("--days 5", 10), ("--cert-days 20", 20)] {
        let dir = Workdir::with_node();
        age_certificate(&dir);
        dir.ok(&format!("refresh {CA} {option} one"));
        let der = CertificateDer::from_pem_slice(dir.read("one/node-1.crt").as_bytes()).unwrap();
        let left = CertificateFacts::read(&der).unwrap().not_after - now();
        assert!(
            (days * DAY - 600..=days * DAY).contains(&left),
            "{option}: {left}"
        );
    }
}

#[test]
fn directory_of_a_kubernetes_secret_is_checked_and_refreshed() {
    let dir = Workdir::with_node();
    for end in ["crt", "key"] {
        let (from, to) = (format!("one/node-1.{end}"), format!("one/tls.{end}"));
        std::fs::rename(dir.path(&from), dir.path(&to)).unwrap();
    }
    dir.ok(&format!(
        "renew --cert one/tls.crt {CA} --new-key --overwrite"
    ));
    assert!(dir.ok("doctor one").contains("node/1"));
    let old = issued(&dir.authority(), now() - 9 * DAY, now() + DAY);
    dir.write("one/tls.crt", old.certificate_pem());
    dir.warned(&format!("refresh {CA} one"), "from one/tls.crt");
    assert_eq!(dir.json("needs-renewal --cert one/tls.crt").0, 1);
    assert_eq!(
        dir.names("one"),
        [".gitignore", "ca.crt", "crl.pem", "tls.crt", "tls.key"]
    );
}

#[cfg(unix)]
#[test]
fn refresh_writes_through_a_linked_crl() {
    let dir = Workdir::with_node();
    dir.ok(&format!("crl {CA} --out shared.pem"));
    std::os::unix::fs::symlink("../shared.pem", dir.path("one/crl.pem")).unwrap();
    dir.ok(&format!("refresh {CA} one"));
    assert!(dir.path("one/crl.pem").is_symlink());
    assert_eq!(dir.read("shared.pem"), dir.read("certs/crl.pem"));
}
