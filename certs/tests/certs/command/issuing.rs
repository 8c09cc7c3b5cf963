//! Tests for the contents of issued certificates and the files that are written.

use std::process::{Command, Stdio};

use quicraft_certs::internal::{CertificateFacts, NodeRequest};
use quicraft_certs::{CertificateDer, ClusterName, IssueOptions, NodeId, NodeIdentity};
use rustls_pki_types::pem::PemObject;

use super::workdir::{CA, DAY, Workdir, at, authority_of, command, now};

fn facts(dir: &Workdir, name: &str) -> CertificateFacts {
    let der = CertificateDer::from_pem_slice(dir.read(name).as_bytes()).unwrap();
    CertificateFacts::read(&der).unwrap()
}

/// Asserts that a newly issued certificate expires in `days` days.
#[track_caller]
fn ends_after(facts: &CertificateFacts, days: u64) {
    let left = facts.not_after - now();
    assert!(left <= days * DAY && left > days * DAY - 600, "{left}");
}

#[test]
fn init_and_issue_write_the_expected_files() {
    let dir = Workdir::with_node();
    assert_eq!(dir.names("certs"), ["ca.crt"]);
    assert_eq!(
        dir.names("safe"),
        [".gitignore", "ca.key", "ca.record.json", "ca.record.lock"]
    );
    assert_eq!(
        dir.names("one"),
        [".gitignore", "ca.crt", "node-1.crt", "node-1.key"]
    );
    #[cfg(unix)]
    {
        for key in ["safe/ca.key", "safe/ca.record.json", "one/node-1.key"] {
            assert_eq!(dir.mode(key), 0o600, "{key}");
        }
        for folder in ["safe", "certs", "one"] {
            assert_eq!(dir.mode(folder), 0o700, "{folder}");
        }
    }
    let ca = facts(&dir, "certs/ca.crt");
    ends_after(&ca, 3650);
    let authority = ca.authority.unwrap();
    assert_eq!(authority.path_length, Some(1));
    assert_eq!(authority.permitted_dns, ["prod.example"]);
    let node = facts(&dir, "one/node-1.crt");
    ends_after(&node, 90);
    assert!(
        now() - node.not_before >= 300,
        "clocks may differ by 5 minutes"
    );
    assert_eq!(node.uris, ["spiffe://prod.example/node/1"]);
    assert_eq!(node.dns_names, ["node-1.prod.example"]);
}

#[test]
fn days_and_dns_options_are_applied() {
    let dir = Workdir::empty();
    dir.ok("ca init --cluster prod.example --out certs --ca-key safe/ca.key --days 40");
    dir.ok(&format!(
        "node issue --cluster prod.example --id 1 {CA} --out one --days 3 --dns raft.prod.example"
    ));
    let node = facts(&dir, "one/node-1.crt");
    ends_after(&node, 3);
    assert_eq!(node.dns_names, ["node-1.prod.example", "raft.prod.example"]);
    // A renewal keeps the lifetime, also if it replaces the key.
    for options in ["--new-key --out other", "--overwrite"] {
        dir.ok(&format!("renew --cert one/node-1.crt {CA} {options}"));
    }
    for file in ["other/node-1.crt", "one/node-1.crt"] {
        ends_after(&facts(&dir, file), 3);
    }
    assert_eq!(facts(&dir, "one/node-1.crt").dns_names, node.dns_names);
    // A renewal keeps the DNS names, but not a lifetime that exceeds the CA's.
    let mut long = IssueOptions::default();
    long.not_after = Some(at(now() + 90 * DAY));
    long.extra_dns = vec!["raft.prod.example".to_owned()];
    let der = CertificateDer::from_pem_slice(dir.read("one/node-1.crt").as_bytes()).unwrap();
    let long = dir.authority().reissue(&der, &long).unwrap();
    dir.write("one/node-1.crt", long.certificate_pem());
    dir.warned(&format!("crl {CA} --import one"), "recorded certificate");
    dir.warned(
        &format!("renew --cert one/node-1.crt {CA} --overwrite"),
        "expires with its CA",
    );
    let renewed = facts(&dir, "one/node-1.crt");
    assert_eq!(renewed.dns_names, node.dns_names);
    assert_eq!(renewed.key_hash, node.key_hash);
    assert_eq!(renewed.not_after, facts(&dir, "certs/ca.crt").not_after);
    // A certificate cannot outlive its CA.
    dir.fails(
        &format!("renew --cert one/node-1.crt {CA} --overwrite --days 41"),
        1,
        "or less, or create a new CA with `quicraft-certs ca init`",
    );
    dir.ok(&format!(
        "renew --cert one/node-1.crt {CA} --overwrite --days 39"
    ));
}

#[test]
fn several_nodes_can_share_the_ca_directory() {
    let dir = Workdir::with_ca();
    for node in [1, 2] {
        dir.ok(&format!(
            "node issue --cluster prod.example --id {node} {CA} --out certs"
        ));
    }
    assert_eq!(
        dir.names("certs"),
        [
            "ca.crt",
            "node-1.crt",
            "node-1.key",
            "node-2.crt",
            "node-2.key"
        ]
    );
    dir.ok("doctor certs");
}

#[test]
fn signing_uses_only_the_key_from_a_request() {
    let dir = Workdir::with_ca();
    // A compromised node might request an unconstrained CA certificate.
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["*.prod.example".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::CodeSigning];
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "root of all");
    let request = params.serialize_request(&key).unwrap();
    dir.write("wish.csr", &request.pem().unwrap());
    dir.ok(&format!(
        "node sign --csr wish.csr --cluster prod.example --id 5 {CA} --out five"
    ));
    let node = facts(&dir, "five/node-5.crt");
    assert_eq!(node.authority, None);
    assert_eq!(node.subject, "CN=node-5");
    assert_eq!(node.uris, ["spiffe://prod.example/node/5"]);
    assert_eq!(node.dns_names, ["node-5.prod.example"]);
    assert_eq!(
        node.usages,
        ["Digital Signature", "serverAuth", "clientAuth"]
    );
    // The certificate has the key from the request.
    dir.write("five/node-5.key", &key.serialize_pem());
    #[cfg(unix)]
    dir.set_mode("five/node-5.key", 0o600);
    dir.ok("verify --cert five/node-5.crt --key five/node-5.key --ca certs --id 5");
}

#[test]
fn a_request_must_be_signed_by_its_own_key() {
    let dir = Workdir::with_ca();
    let identity = NodeIdentity::new(
        ClusterName::new("prod.example").unwrap(),
        NodeId::new(1).unwrap(),
    );
    let [one, two] = [(); 2].map(|()| NodeRequest::new(&identity).unwrap());
    let der = |request: &NodeRequest| {
        rustls_pki_types::CertificateSigningRequestDer::from_pem_slice(
            request.request_pem().as_bytes(),
        )
        .unwrap()
        .to_vec()
    };
    // The request ends with its signature. Corrupt it with bytes from another request.
    let (mut forged, other) = (der(&one), der(&two));
    let place = forged.len() - 8;
    forged[place..].copy_from_slice(&other[other.len() - 8..]);
    dir.write(
        "forged.csr",
        &quicraft_certs::internal::pem_text("CERTIFICATE REQUEST", &forged),
    );
    dir.fails(
        &format!("node sign --csr forged.csr --cluster prod.example --id 1 {CA} --out one"),
        1,
        "not signed by the key",
    );
    // The unmodified request is signed.
    dir.write("one.csr", one.request_pem());
    dir.ok(&format!(
        "node sign --csr one.csr --cluster prod.example --id 1 {CA} --out one"
    ));
}

#[test]
fn p384_and_ed25519_keys_are_certified() {
    let dir = Workdir::with_ca();
    for (id, kind) in [
        (1, &rcgen::PKCS_ECDSA_P384_SHA384),
        (2, &rcgen::PKCS_ED25519),
    ] {
        let key = rcgen::KeyPair::generate_for(kind).unwrap();
        let name = format!("own-{id}.key");
        dir.write(&name, &key.serialize_pem());
        #[cfg(unix)]
        dir.set_mode(&name, 0o600);
        dir.ok(&format!(
            "node csr --cluster prod.example --id {id} --key {name} --out n"
        ));
        dir.ok(&format!(
            "node sign --csr n/node-{id}.csr --cluster prod.example --id {id} {CA} --out n"
        ));
        dir.ok(&format!(
            "verify --cert n/node-{id}.crt --key {name} --ca n --id {id}"
        ));
        // Renewal also works, using only the certificate.
        dir.ok(&format!("renew --cert n/node-{id}.crt {CA} --overwrite"));
        dir.ok(&format!(
            "verify --cert n/node-{id}.crt --key {name} --ca n"
        ));
    }
}

#[test]
fn second_certificate_for_a_node_causes_a_warning() {
    let dir = Workdir::with_node();
    dir.warned(
        &format!("node issue --cluster prod.example --id 1 {CA} --out other"),
        "another valid certificate",
    );
}

#[test]
fn ca_created_with_the_library_can_be_adopted() {
    let dir = Workdir::empty();
    let authority = authority_of(now());
    dir.put_authority(&authority);
    let issue = format!("node issue --cluster prod.example --id 1 {CA} --out one");
    dir.fails(&issue, 1, "ca adopt");
    let lost = authority.issue(NodeId::new(9).unwrap()).unwrap();
    dir.write(
        "certs/crl.pem",
        &authority.crl(std::slice::from_ref(lost.serial())).unwrap(),
    );
    let number = |dir: &Workdir| {
        let (_, list) = dir.json("inspect certs/crl.pem");
        list["entries"][0]["number"].as_u64().unwrap()
    };
    let former = number(&dir);
    dir.warned(&format!("ca adopt {CA}"), "--cert");
    dir.fails(&format!("ca adopt {CA}"), 1, "exists");
    dir.ok(&issue);
    // Earlier revocations are kept, and the CRL numbers continue to increase.
    dir.ok(&format!("crl {CA}"));
    assert_eq!(number(&dir), former + 1);
    dir.write("nine.crt", lost.certificate_pem());
    let refused = dir.run("verify --cert nine.crt --ca certs");
    assert_eq!(refused.exit, Some(1), "{refused:?}");
}

/// A record without the revocations would cause the next CRL to lose them.
#[test]
fn failed_adoption_leaves_no_record() {
    let dir = Workdir::with_node();
    dir.ok(&format!("revoke --id 1 {CA}"));
    std::fs::remove_file(dir.path("safe/ca.record.json")).unwrap();
    let lock = std::fs::File::open(dir.path("safe/ca.record.lock")).unwrap();
    fs4::FileExt::lock(&lock).unwrap();
    let adopt = format!("ca adopt {CA}");
    dir.fails(&adopt, 1, "try again when it has finished");
    assert_eq!(
        dir.names("safe"),
        [".gitignore", "ca.key", "ca.record.lock"]
    );
    drop(lock);
    dir.warned(&adopt, "--cert");
    dir.ok(&format!("crl {CA}"));
    let refused = dir.run("verify --cert one/node-1.crt --ca certs");
    assert_eq!(refused.exit, Some(1), "{refused:?}");
}

#[test]
fn command_fails_while_the_ca_is_locked() {
    let dir = Workdir::with_ca();
    let issue = format!("node issue --cluster prod.example --id 1 {CA} --out one");
    dir.ok(&format!("crl {CA}"));
    let lock = std::fs::File::open(dir.path("safe/ca.record.lock")).unwrap();
    fs4::FileExt::lock(&lock).unwrap();
    dir.fails(&issue, 1, "try again when it has finished");
    assert!(!dir.path("one").exists());
    // Closing the file is not enough, because a process that another test is spawning shares it.
    fs4::FileExt::unlock(&lock).unwrap();
    dir.ok(&issue);
}

#[test]
fn concurrent_commands_record_every_certificate() {
    let dir = Workdir::with_ca();
    let running: Vec<_> = (1..=4)
        .map(|node| {
            Command::new(command())
                .args(
                    format!("node issue --cluster prod.example --id {node} {CA} --out n")
                        .split(' '),
                )
                .current_dir(dir.root())
                .stderr(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap()
        })
        .collect();
    let mut issued = 0;
    for child in running {
        let output = child.wait_with_output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        match output.status.code() {
            Some(0) => issued += 1,
            // A command that finds the record or directory in use fails without issuing anything.
            code => assert_eq!(code, Some(1), "{said}"),
        }
    }
    assert!(issued > 0);
    let record: serde_json::Value = serde_json::from_str(&dir.read("safe/ca.record.json")).unwrap();
    let recorded = record["certificates"].as_array().unwrap().len();
    assert!(recorded >= issued, "{recorded} {issued}");
    let certificates = dir.names("n");
    let certificates = certificates
        .iter()
        .filter(|name| name.starts_with("node-") && name.ends_with(".crt"));
    assert_eq!(certificates.count(), issued);
}

/// Applications may use other file names, and would not load a `node-N.crt` written next to them.
#[test]
fn certificate_with_a_custom_file_name_is_not_renewed_in_place() {
    let dir = Workdir::with_node();
    std::fs::rename(dir.path("one/node-1.crt"), dir.path("one/svid.crt")).unwrap();
    let renew = format!("renew --cert one/svid.crt {CA}");
    for options in ["", "--overwrite", "--overwrite --new-key"] {
        dir.fails(
            &format!("{renew} {options}"),
            1,
            "one/svid.crt is not named node-1.crt, so it cannot be renewed in place; choose an \
             output directory with --out",
        );
    }
    assert_eq!(
        dir.names("one"),
        [".gitignore", "ca.crt", "node-1.key", "svid.crt"]
    );
    dir.ok(&format!("{renew} --out new"));
    assert_eq!(dir.names("new"), ["ca.crt", "node-1.crt"]);
}
