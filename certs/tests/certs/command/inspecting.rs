//! Tests for `inspect`, `verify`, `needs-renewal` and `fingerprint`, and for `--json` output.

use quicraft_certs::NodeId;

use super::workdir::{CA, DAY, Workdir, authority_of, issued, now};

#[track_caller]
fn refused(dir: &Workdir, words: &str, rule: &str, text: &str) {
    let (exit, object) = dir.json(words);
    assert_eq!(exit, 1, "{words}: {object}");
    assert_eq!(object["ok"], false, "{words}");
    assert_eq!(object["rule"], rule, "{words}: {object}");
    let refusal = object["refusal"].as_str().unwrap();
    assert!(refusal.contains(text), "{words}: {refusal}");
}

#[test]
fn verify_reports_the_violated_rule() {
    let dir = Workdir::with_node();
    let verify = "verify --cert one/node-1.crt --ca certs";
    dir.ok(verify);
    refused(
        &dir,
        &format!("{verify} --id 2"),
        "wrong_node",
        "belongs to node 1, not 2",
    );
    refused(
        &dir,
        &format!("{verify} --cluster test.example"),
        "wrong_cluster",
        "prod.example",
    );
    dir.ok("node csr --cluster prod.example --id 2 --out two");
    refused(
        &dir,
        &format!("{verify} --key two/node-2.key"),
        "key_mismatch",
        "not its key",
    );
    refused(
        &dir,
        "verify --cert certs/ca.crt --ca certs",
        "leaf_is_authority",
        "CA",
    );

    let authority = dir.authority();
    dir.write(
        "late.crt",
        issued(&authority, now() - 200, now() - 100).certificate_pem(),
    );
    refused(
        &dir,
        "verify --cert late.crt --ca certs",
        "expired",
        " s ago",
    );
    dir.write(
        "early.crt",
        issued(&authority, now() + DAY, now() + 9 * DAY).certificate_pem(),
    );
    refused(
        &dir,
        "verify --cert early.crt --ca certs",
        "not_yet_valid",
        "clock",
    );
    let foreign = authority_of(now());
    dir.write(
        "other.crt",
        issued(&foreign, now() - 10, now() + DAY).certificate_pem(),
    );
    refused(
        &dir,
        "verify --cert other.crt --ca certs",
        "unknown_issuer",
        "CA bundle",
    );
}

#[test]
fn verify_checks_the_crl() {
    let dir = Workdir::with_node();
    let verify = "verify --cert one/node-1.crt --ca certs";
    let (authority, foreign) = (dir.authority(), authority_of(now()));
    dir.ok(&format!("revoke --id 1 {CA}"));
    refused(&dir, verify, "revoked", "new key");
    refused(&dir, &format!("{verify}/ca.crt"), "revoked", "new key");
    dir.ok("verify --cert one/node-1.crt --ca one/ca.crt");
    // An empty CRL file indicates an incomplete write and must not disable revocation checks.
    dir.write("empty.pem", "");
    dir.fails(
        &format!("{verify} --crl empty.pem"),
        1,
        "empty.pem: the CRL",
    );
    dir.write("foreign.pem", &foreign.crl(&[]).unwrap());
    refused(
        &dir,
        &format!("{verify} --crl foreign.pem"),
        "unknown_revocation_status",
        "one CRL for every CA",
    );
    let old = authority
        .crl_with(
            &[],
            super::workdir::at(now() - 9 * DAY),
            super::workdir::at(now() - 2 * DAY),
        )
        .unwrap();
    dir.write("old.pem", &old);
    refused(
        &dir,
        &format!("{verify} --crl old.pem"),
        "stale_crl",
        "fetch the current CRL",
    );
    // Unusable input is reported as an error rather than as a refused certificate.
    dir.fails("verify --cert none.crt --ca certs", 1, "none.crt");
    dir.fails("verify --cert one/node-1.crt --ca none", 1, "none");
    dir.fails(
        "verify --cert one/node-1.crt --ca one/node-1.crt",
        1,
        "not a CA",
    );
}

#[test]
fn verify_prints_a_readable_result() {
    let dir = Workdir::with_node();
    assert_eq!(
        dir.ok("verify --cert one/node-1.crt --ca certs"),
        "revocation is not checked, because no CRL was given\n\
         one/node-1.crt is accepted: node 1 of prod.example\n"
    );
    let outcome = dir.run("verify --cert one/node-1.crt --ca certs --id 3");
    assert_eq!((outcome.exit, outcome.err.as_str()), (Some(1), ""));
    assert!(
        outcome
            .out
            .ends_with("one/node-1.crt is refused: it belongs to node 1, not 3\n")
    );
}

#[test]
fn needs_renewal_reports_through_its_exit_code() {
    let dir = Workdir::with_node();
    let asked = |words: &str| dir.json(&format!("needs-renewal {words}"));
    assert_eq!(asked("--cert one/node-1.crt").0, 1);
    assert_eq!(asked("--cert one/node-1.crt --within 89").0, 1);
    assert_eq!(asked("--cert one/node-1.crt --within 90").0, 0);
    let authority = dir.authority();
    let after = |name: &str, life: (u64, u64)| {
        dir.write(name, issued(&authority, life.0, life.1).certificate_pem());
    };
    // Stay a minute away from the two-thirds mark, so that a slow test still passes.
    after("almost.crt", (now() - 540, now() + 360));
    after("due.crt", (now() - 660, now() + 240));
    after("past.crt", (now() - 900, now() - 10));
    assert_eq!(asked("--cert almost.crt").0, 1);
    let (exit, due) = asked("--cert due.crt");
    assert_eq!(
        (exit, &due["needs_renewal"], &due["expired"]),
        (0, &true.into(), &false.into())
    );
    let (exit, past) = asked("--cert past.crt");
    assert_eq!(
        (exit, &past["ok"], &past["expired"]),
        (0, &true.into(), &true.into())
    );
    for wrong in [
        "--cert none.crt",
        "--cert one/node-1.key",
        "--cert due.crt --within x",
        "",
    ] {
        let (exit, object) = asked(wrong);
        assert_eq!((exit, &object["ok"]), (2, &false.into()), "{wrong}");
    }
}

/// A script would interpret exit code 1 as "not yet", even if the certificate is due.
#[cfg(target_os = "linux")]
#[test]
fn needs_renewal_exits_2_if_output_cannot_be_written() {
    let dir = Workdir::with_node();
    for within in ["1", "90"] {
        let full = std::fs::File::options()
            .write(true)
            .open("/dev/full")
            .unwrap();
        let status = std::process::Command::new(super::workdir::command())
            .args(["needs-renewal", "--cert", "one/node-1.crt"])
            .args(["--within", within])
            .current_dir(dir.root())
            .stdout(full)
            .status()
            .unwrap();
        assert_eq!(status.code(), Some(2), "{within}");
    }
}

#[test]
fn fingerprint_depends_only_on_the_public_key() {
    let dir = Workdir::with_ca();
    dir.ok("node csr --cluster prod.example --id 1 --out one");
    dir.ok(&format!(
        "node sign --csr one/node-1.csr --cluster prod.example --id 1 {CA} --out one"
    ));
    let hashes =
        ["crt", "key", "csr"].map(|kind| dir.ok(&format!("fingerprint one/node-1.{kind}")));
    assert_eq!(hashes[0].len(), 65, "64 hex digits and a newline");
    assert_eq!(hashes[0], hashes[1]);
    assert_eq!(hashes[0], hashes[2]);
    let (_, shown) = dir.json("inspect one/node-1.crt");
    assert_eq!(shown["entries"][0]["key_hash"], hashes[0].trim_end());
    // The fingerprint is unchanged by a renewal that keeps the key.
    dir.ok(&format!("renew --cert one/node-1.crt {CA} --out new"));
    assert_eq!(dir.ok("fingerprint new/node-1.crt"), hashes[0]);
    dir.ok(&format!("crl {CA}"));
    dir.fails("fingerprint certs/crl.pem", 1, "contains no key");
    dir.write("text", "hello");
    dir.fails("fingerprint text", 1, "contains no recognized PEM section");
}

#[test]
fn inspect_lists_every_section_and_hides_private_keys() {
    let dir = Workdir::with_ca();
    dir.ok("node csr --cluster prod.example --id 1 --out one");
    dir.ok(&format!(
        "node sign --csr one/node-1.csr --cluster prod.example --id 1 {CA} --out one"
    ));
    dir.ok(&format!("revoke --id 1 {CA}"));
    let all: String = [
        "one/node-1.crt",
        "certs/ca.crt",
        "one/node-1.csr",
        "certs/crl.pem",
        "one/node-1.key",
    ]
    .map(|name| dir.read(name))
    .concat();
    dir.write("all.pem", &all);
    let (exit, shown) = dir.json("inspect all.pem");
    assert_eq!(exit, 0);
    let entries = shown["entries"].as_array().unwrap();
    let kinds: Vec<&str> = entries
        .iter()
        .map(|entry| entry["kind"].as_str().unwrap())
        .collect();
    assert_eq!(
        kinds,
        ["certificate", "authority", "request", "crl", "private key"]
    );
    assert_eq!(entries[0]["identity"], "spiffe://prod.example/node/1");
    assert_eq!(entries[1]["permitted_dns"][0], "prod.example");
    assert_eq!(entries[2]["claimed"], "spiffe://prod.example/node/1");
    assert_eq!(entries[3]["revoked"][0], entries[0]["serial"]);
    // The output contains no part of the private key.
    let outcome = dir.ok("inspect all.pem");
    assert!(outcome.contains("private key: not shown"));
    let key = dir.read("one/node-1.key");
    let body = key.lines().nth(1).unwrap();
    assert!(!outcome.contains(body) && !shown.to_string().contains(body));
    dir.write("torn.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n");
    dir.fails("inspect torn.pem", 1, "torn.pem");
    dir.fails("inspect certs", 1, "certs is not a regular file");
}

#[test]
fn certificate_without_a_node_identity_is_reported() {
    let dir = Workdir::empty();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["node-1.prod.example".to_owned()]).unwrap();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "evil\u{1b}[2J\nname");
    dir.write("web.crt", &params.self_signed(&key).unwrap().pem());
    let outcome = dir.ok("inspect web.crt");
    assert!(
        outcome.starts_with("not a node certificate: the certificate has no URI name\n"),
        "{outcome}"
    );
    assert!(
        !outcome.contains('\u{1b}'),
        "control characters in a name must be escaped: {outcome:?}"
    );
    dir.ok("ca init --cluster prod.example --out certs --ca-key safe/ca.key");
    refused(
        &dir,
        "verify --cert web.crt --ca certs",
        "no_uri",
        "spiffe://<cluster>/node/<id>",
    );
}

#[test]
fn inspect_escapes_name_constraints() {
    let dir = Workdir::empty();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    // The second name has the maximum length of a cluster name.
    let names = ["evil\u{1b}[2J\nname".to_owned(), "a".repeat(180)];
    let subtrees = names.clone().map(rcgen::GeneralSubtree::DnsName);
    params.name_constraints = Some(rcgen::NameConstraints {
        permitted_subtrees: subtrees.into(),
        excluded_subtrees: Vec::new(),
    });
    dir.write("ca.crt", &params.self_signed(&key).unwrap().pem());
    let outcome = dir.ok("inspect ca.crt");
    let bound = format!(r"constrained to evil\u{{1b}}[2J\nname, {}", names[1]);
    assert!(outcome.contains(&bound), "{outcome:?}");
}

#[test]
fn every_command_supports_json_output() {
    let dir = Workdir::empty();
    let id = NodeId::new(1).unwrap();
    for (words, field) in [
        (
            "ca init --cluster prod.example --out certs --ca-key safe/ca.key".to_owned(),
            "not_after",
        ),
        (
            format!("node issue --cluster prod.example --id {id} {CA} --out one"),
            "serial",
        ),
        (
            "node csr --cluster prod.example --id 2 --out two".to_owned(),
            "key_hash",
        ),
        (
            format!("node sign --csr two/node-2.csr --cluster prod.example --id 2 {CA} --out two"),
            "identity",
        ),
        (
            format!("renew --cert one/node-1.crt {CA} --out new"),
            "former_serial",
        ),
        (format!("revoke --cert one/node-1.crt {CA}"), "serials"),
        (format!("crl {CA}"), "next_update"),
        (
            "bundle --ca certs/ca.crt --crl certs/crl.pem --out both".to_owned(),
            "authorities",
        ),
        ("inspect one/node-1.crt".to_owned(), "entries"),
        ("verify --cert two/node-2.crt --ca both".to_owned(), "crl"),
        ("fingerprint one/node-1.crt".to_owned(), "key_hash"),
        ("doctor two".to_owned(), "findings"),
    ] {
        let (exit, object) = dir.json(&words);
        assert_eq!(
            (exit, &object["ok"]),
            (0, &true.into()),
            "{words}: {object}"
        );
        assert!(!object[field].is_null(), "{words}: {object}");
        assert!(
            words.starts_with(object["command"].as_str().unwrap()),
            "{words}: {object}"
        );
        assert!(object["warnings"].is_array(), "{words}");
        let said = object.to_string();
        assert!(!said.contains("PRIVATE KEY"), "{words}: {said}");
    }
}
