//! Interoperability tests against openssl with `-x509_strict`. They are skipped if openssl is not
//! installed.

#![expect(
    clippy::print_stdout,
    reason = "the test output must show whether openssl was run"
)]

use std::process::Command;

use super::workdir::{CA, Outcome, Workdir};

/// Runs openssl, or prints a notice and returns `None` if it is not available.
fn openssl(dir: &Workdir, words: &str) -> Option<Outcome> {
    let output = Command::new("openssl")
        .args(words.split_whitespace())
        .current_dir(dir.root())
        .output();
    match output {
        Ok(output) => Some(output.into()),
        Err(error) => {
            println!("skipped: openssl cannot be run: {error}");
            None
        }
    }
}

#[test]
fn openssl_accepts_issued_certificates_and_crls() {
    let dir = Workdir::with_node();
    dir.ok("node csr --cluster prod.example --id 2 --out two");
    dir.ok(&format!(
        "node sign --csr two/node-2.csr --cluster prod.example --id 2 {CA} --out two"
    ));
    dir.ok(&format!("revoke --id 2 {CA}"));
    let Some(version) = openssl(&dir, "version") else {
        return;
    };
    println!("testing against {}", version.out.trim());
    let accepted = |words: &str| {
        let outcome = openssl(&dir, words).unwrap();
        assert_eq!(outcome.exit, Some(0), "{words}: {outcome:?}");
        outcome.out
    };
    for purpose in ["sslserver", "sslclient"] {
        for (node, name) in [("one/node-1.crt", "node-1"), ("two/node-2.crt", "node-2")] {
            accepted(&format!(
                "verify -x509_strict -check_ss_sig -purpose {purpose} -verify_hostname \
                 {name}.prod.example -CAfile certs/ca.crt {node}"
            ));
        }
    }
    let with_list =
        "verify -x509_strict -crl_check_all -CRLfile certs/crl.pem -CAfile certs/ca.crt";
    accepted(&format!("{with_list} one/node-1.crt"));
    let refused = openssl(&dir, &format!("{with_list} two/node-2.crt")).unwrap();
    assert_ne!(refused.exit, Some(0));
    assert!(refused.err.contains("certificate revoked"), "{refused:?}");
    accepted("verify -x509_strict -CAfile certs/ca.crt certs/ca.crt");
    accepted("crl -in certs/crl.pem -noout -CAfile certs/ca.crt");
    accepted("req -in two/node-2.csr -noout -verify");

    // The fingerprint matches the openssl pipeline given in the documentation.
    accepted("x509 -in one/node-1.crt -noout -pubkey -out public.pem");
    accepted("pkey -pubin -in public.pem -outform DER -out public.der");
    let hash = accepted("dgst -sha256 -r public.der");
    assert_eq!(
        hash.split_whitespace().next(),
        Some(dir.ok("fingerprint one/node-1.crt").trim())
    );
}

#[test]
fn request_created_by_openssl_is_signed() {
    let dir = Workdir::with_ca();
    let request = "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=anybody \
                   -keyout one/node-1.key -out one/node-1.csr";
    dir.write("one/placeholder", "");
    let Some(outcome) = openssl(&dir, request) else {
        return;
    };
    assert_eq!(outcome.exit, Some(0), "{outcome:?}");
    #[cfg(unix)]
    dir.set_mode("one/node-1.key", 0o600);
    dir.ok(&format!(
        "node sign --csr one/node-1.csr --cluster prod.example --id 1 {CA} --out one"
    ));
    dir.ok("verify --cert one/node-1.crt --key one/node-1.key --ca one --id 1");
    // A weak key is not certified.
    let weak = "req -new -newkey rsa:1024 -nodes -subj /CN=weak -keyout weak.key -out weak.csr";
    let outcome = openssl(&dir, weak).unwrap();
    assert_eq!(outcome.exit, Some(0), "{outcome:?}");
    dir.fails(
        &format!("node sign --csr weak.csr --cluster prod.example --id 3 {CA} --out x"),
        1,
        "ECDSA P-256 or P-384, or Ed25519",
    );
    // `node csr` does not create a request that the CA would refuse.
    let rsa = "genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out rsa.key";
    assert_eq!(openssl(&dir, rsa).unwrap().exit, Some(0));
    #[cfg(unix)]
    dir.set_mode("rsa.key", 0o600);
    dir.fails(
        "node csr --cluster prod.example --id 3 --key rsa.key --out three",
        1,
        "unsupported key type",
    );
}
