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

const CA_EXTENSIONS: &str = "-addext basicConstraints=critical,CA:true";

const NODE_EXTENSIONS: &str = "-addext extendedKeyUsage=serverAuth,clientAuth \
                               -addext subjectAltName=URI:spiffe://prod.example/node/1";

/// Creates `NAME.key` and `NAME.crt` with a P-384 key. Returns `None` without openssl.
fn certify(dir: &Workdir, name: &str, options: &str) -> Option<()> {
    dir.write("empty.cnf", "");
    let subject = name.replace('/', "-");
    let words = format!(
        "req -config empty.cnf -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes \
         -subj /CN={subject} -keyout {name}.key -out {name}.crt {options}"
    );
    let outcome = openssl(dir, &words)?;
    assert_eq!(outcome.exit, Some(0), "{outcome:?}");
    Some(())
}

/// Creates a root CA, and a directory `node` that trusts it. Returns `None` without openssl.
fn with_root() -> Option<Workdir> {
    let dir = Workdir::empty();
    certify(&dir, "root", &format!("-days 1000 {CA_EXTENSIONS}"))?;
    dir.write("node/ca.crt", &dir.read("root.crt"));
    #[cfg(unix)]
    dir.set_mode("node", 0o700);
    Some(dir)
}

fn certify_node(dir: &Workdir, issuer: &str, options: &str) {
    let signer = format!("-CA {issuer}.crt -CAkey {issuer}.key -days 90");
    let options = format!("{signer} {NODE_EXTENSIONS} {options}");
    certify(dir, "node/tls", &options).unwrap();
}

/// Asserts that `doctor` names `cause`, and does not advise a command that needs our own CA.
#[track_caller]
fn assert_doctor_finds(dir: &Workdir, cause: &str) {
    let outcome = dir.run("doctor node");
    assert_eq!(outcome.exit, Some(1), "{outcome:?}");
    assert!(outcome.out.contains(cause), "{outcome:?}");
    assert!(!outcome.out.contains("quicraft-certs"), "{outcome:?}");
}

#[test]
fn crl_without_a_number_is_explained() {
    let Some(dir) = with_root() else { return };
    certify_node(&dir, "root", "");
    dir.write("index", "");
    dir.write("number", "01\n");
    let generate = |more: &str| {
        dir.write("ca.cnf", &format!("[own]\ndatabase = index\n{more}"));
        let words = "ca -config ca.cnf -name own -cert root.crt -keyfile root.key -md sha256 \
                     -gencrl -crldays 30 -out node/crl.pem";
        assert_eq!(openssl(&dir, words).unwrap().exit, Some(0));
    };
    generate("");
    assert_doctor_finds(&dir, "set crlnumber");
    generate("crlnumber = number\n");
    dir.ok("doctor node");
}

#[test]
fn unsupported_hash_is_named() {
    let Some(dir) = with_root() else { return };
    certify_node(&dir, "root", "-sha1");
    assert_doctor_finds(&dir, "signed with ECDSA and SHA-1");
    // Only ring lacks this algorithm.
    if cfg!(not(feature = "aws-lc-rs")) {
        certify_node(&dir, "root", "-sha512");
        assert_doctor_finds(&dir, "signed with ECDSA and SHA-512");
    }
    certify_node(&dir, "root", "-sha384");
    dir.ok("doctor node");
}

#[test]
fn renewal_is_due_before_the_intermediate_expires() {
    let Some(dir) = with_root() else { return };
    let options = format!("-CA root.crt -CAkey root.key -days 2 {CA_EXTENSIONS}");
    certify(&dir, "issuing", &options).unwrap();
    certify_node(&dir, "issuing", "");
    let check = "needs-renewal --cert node/tls.crt --within 3";
    assert_eq!(dir.run(check).exit, Some(1));

    let chain = ["node/tls.crt", "root.crt", "issuing.crt"].map(|name| dir.read(name));
    dir.write("node/tls.crt", &chain.concat());
    assert!(dir.ok(check).contains("the intermediate CA CN=issuing"));
    let (_, renewal) = dir.json(check);
    let end = renewal["not_after"].as_str().unwrap();
    assert!(dir.ok("doctor node").contains(end));
}

#[test]
fn file_that_is_no_node_certificate_is_explained() {
    let Some(dir) = with_root() else { return };
    let options = "-CA root.crt -CAkey root.key -addext extendedKeyUsage=serverAuth,clientAuth";
    certify(&dir, "node/tls", options).unwrap();
    assert_doctor_finds(&dir, "exactly one URI name");

    let export = "pkcs12 -export -in root.crt -inkey root.key -passout pass: -out node/tls.crt";
    assert_eq!(openssl(&dir, export).unwrap().exit, Some(0));
    assert_doctor_finds(&dir, "PKCS#12");
}
