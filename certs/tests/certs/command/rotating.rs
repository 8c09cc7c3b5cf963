//! Tests for bundling several CAs during a rotation.

use super::workdir::{CA, DAY, NEW_CA, Workdir, at, now};

fn two_cas() -> Workdir {
    let dir = Workdir::with_ca();
    dir.ok("ca init --cluster prod.example --out certs2 --ca-key safe/ca2.key");
    dir.ok("ca init --cluster test.example --out test --ca-key safe/test.key");
    dir
}

#[test]
fn bundle_contains_each_ca_once() {
    let dir = two_cas();
    dir.ok("bundle --ca certs/ca.crt --ca certs2/ca.crt --out both");
    assert_eq!(dir.names("both"), ["ca.crt"]);
    let (_, outcome) = dir.json("bundle --ca both/ca.crt --ca certs/ca.crt --out again");
    assert_eq!(outcome["authorities"], 2);
    assert_eq!(dir.read("both/ca.crt"), dir.read("again/ca.crt"));
    assert_eq!(
        dir.read("both/ca.crt").replace("\r\n", "\n"),
        format!("{}{}", dir.read("certs/ca.crt"), dir.read("certs2/ca.crt")).replace("\r\n", "\n")
    );
    // Bundling in place works, because all input is read before anything is written.
    dir.ok("bundle --ca both/ca.crt --out both --overwrite");
    assert_eq!(dir.read("both/ca.crt"), dir.read("again/ca.crt"));
    // Issuing a certificate into the directory leaves its bundle unchanged.
    dir.ok(&format!(
        "node issue --cluster prod.example --id 1 {CA} --out both"
    ));
    assert_eq!(dir.read("both/ca.crt"), dir.read("again/ca.crt"));
    dir.ok("doctor both");
}

#[test]
fn bundle_refuses_invalid_input() {
    let dir = two_cas();
    dir.fails(
        "bundle --ca certs/ca.crt --ca test/ca.crt --out x",
        1,
        "belongs to cluster test.example, not prod.example",
    );
    dir.fails(
        "bundle --ca certs/ca.crt --cluster test.example --out x",
        1,
        "belongs to cluster prod.example, not test.example",
    );
    dir.ok(&format!(
        "node issue --cluster prod.example --id 1 {CA} --out one"
    ));
    dir.fails("bundle --ca one/node-1.crt --out x", 1, "not a CA");
    dir.fails("bundle --ca safe/ca.key --out x", 1, "no certificate");
    dir.fails(
        "bundle --ca certs/ca.crt --crl certs/ca.crt --out x",
        1,
        "no CRL",
    );
    // If any CRL is given, every CA needs one.
    dir.ok(&format!("crl {CA}"));
    dir.fails(
        "bundle --ca certs/ca.crt --ca certs2/ca.crt --crl certs/crl.pem --out x",
        1,
        "quicraft-certs crl",
    );
    // Check a CRL that none of the CAs signed, and one that is past its grace period.
    dir.ok("crl --ca certs2 --ca-key safe/ca2.key");
    dir.fails(
        "bundle --ca certs/ca.crt --crl certs/crl.pem --crl certs2/crl.pem --out x",
        1,
        "signed by none of the CAs",
    );
    let (authority, day_ago) = (dir.authority(), now() - DAY);
    let list = |next: u64| {
        authority
            .crl_with(&[], at(day_ago - 9 * DAY), at(next))
            .unwrap()
    };
    dir.write("old.pem", &list(day_ago - 60));
    dir.fails(
        "bundle --ca certs/ca.crt --crl old.pem --out x",
        1,
        "regenerate it",
    );
    assert!(!dir.path("x").exists());
    dir.write("old.pem", &list(day_ago + 60));
    dir.warned(
        "bundle --ca certs/ca.crt --crl old.pem --out y",
        "regenerate it",
    );
    // A key in the same file as a certificate is not copied.
    dir.write(
        "mixed.pem",
        &format!("{}{}", dir.read("certs/ca.crt"), dir.read("safe/ca.key")),
    );
    dir.ok("bundle --ca mixed.pem --out x");
    assert!(!dir.read("x/ca.crt").contains("PRIVATE"));
}

/// A node that uses CRLs refuses every CA that has none.
#[test]
fn bundle_without_crls_fails_if_a_crl_file_exists() {
    let dir = Workdir::in_rotation();
    let before = dir.read("one/ca.crt");
    dir.fails(
        "bundle --ca certs-new/ca.crt --out one --overwrite",
        1,
        "one/crl.pem exists, and nodes that use it refuse every CA that has no CRL in it; add \
         one --crl for each CA",
    );
    assert_eq!(dir.read("one/ca.crt"), before);
    std::fs::remove_file(dir.path("one/crl.pem")).unwrap();
    dir.ok("bundle --ca certs-new/ca.crt --out one --overwrite");
}

#[test]
fn certificate_is_not_replaced_if_the_directory_lacks_its_crl() {
    let dir = Workdir::in_rotation();
    dir.ok("node csr --cluster prod.example --id 1 --key one/node-1.key --out request");
    let issue = format!("node issue --cluster prod.example --id 1 {NEW_CA} --out one --overwrite");
    let sign = issue.replace("issue", "sign --csr request/node-1.csr");
    let renew = format!("renew --cert one/node-1.crt {CA} --overwrite");
    let files = [
        "one/node-1.crt",
        "one/node-1.key",
        "safe/ca.record.json",
        "safe/ca-new.record.json",
    ];
    let contents = || files.map(|name| dir.read(name));
    let before = contents();
    // Simulate one CA's CRL being copied over the combined file.
    for (list, commands) in [
        ("certs/crl.pem", vec![&issue, &sign]),
        ("certs-new/crl.pem", vec![&renew]),
    ] {
        dir.copy(list, "one/crl.pem");
        for words in commands {
            dir.fails(words, 1, "one/crl.pem has no CRL for this CA");
            dir.fails(
                words,
                1,
                "`quicraft-certs bundle` with one --crl for each CA",
            );
        }
    }
    assert_eq!(contents(), before);
    dir.bring_both_lists();
    for words in [&renew, &issue] {
        dir.ok(words);
    }
    dir.ok("doctor one");
}

#[test]
fn crl_output_explains_how_to_handle_several_cas() {
    let dir = Workdir::in_rotation();
    for words in [format!("crl {CA}"), format!("revoke --id 1 {CA}")] {
        let outcome = dir.ok(&words);
        assert!(
            outcome.contains("`quicraft-certs bundle` with one --crl for each CA"),
            "{outcome}"
        );
    }
    dir.fails(
        &format!("crl {CA} --out one/crl.pem"),
        1,
        "`quicraft-certs bundle` with one --crl for each CA",
    );
}
