//! Walks through the full certificate lifecycle of a small cluster, using only the command.

use quicraft_certs::{CredentialFiles, CredentialSettings, Credentials};

use super::workdir::{CA, Workdir};

/// Loads credentials from a directory as a node would.
fn load(dir: &Workdir, folder: &str, node: u64) -> Credentials {
    let path = |name: &str| dir.path(folder).join(name);
    let mut files = CredentialFiles::new(
        path("ca.crt"),
        path(&format!("node-{node}.crt")),
        path(&format!("node-{node}.key")),
    );
    if path("crl.pem").exists() {
        files = files.with_crl(path("crl.pem"));
    }
    Credentials::load(&files, &CredentialSettings::default()).unwrap()
}

#[test]
fn cluster_can_issue_revoke_renew_and_rotate_its_ca() {
    let dir = Workdir::with_ca();
    // Two nodes generate their own keys, and the third gets its key from the CA.
    for node in [1, 2] {
        dir.ok(&format!(
            "node csr --cluster prod.example --id {node} --out n{node}"
        ));
        dir.ok(&format!(
            "node sign --csr n{node}/node-{node}.csr --cluster prod.example --id {node} {CA} --out n{node}"
        ));
    }
    dir.ok(&format!(
        "node issue --cluster prod.example --id 3 {CA} --out n3"
    ));
    for node in [1, 2, 3] {
        let files = format!("--cert n{node}/node-{node}.crt --key n{node}/node-{node}.key");
        dir.ok(&format!(
            "verify {files} --ca certs --cluster prod.example --id {node}"
        ));
        let shown = dir.ok(&format!("inspect n{node}/node-{node}.crt"));
        assert!(shown.starts_with(&format!("certificate of node {node} of prod.example\n")));
        dir.ok(&format!(
            "doctor n{node} --cluster prod.example --id {node}"
        ));
        assert_eq!(
            load(&dir, &format!("n{node}"), node)
                .identity()
                .node()
                .get(),
            node
        );
    }

    // Node 2 is lost. The other nodes receive the CRL and refuse its certificate.
    dir.ok(&format!("revoke --id 2 {CA}"));
    std::fs::copy(dir.path("certs/crl.pem"), dir.path("n1/crl.pem")).unwrap();
    let refused = dir.run("verify --cert n2/node-2.crt --ca n1");
    assert_eq!(refused.exit, Some(1));
    assert!(refused.out.contains("revoked"), "{refused:?}");
    dir.ok("verify --cert n3/node-3.crt --ca n1");
    dir.ok("doctor n1");
    dir.ok(&format!("crl {CA}"));
    let (_, list) = dir.json("inspect certs/crl.pem");
    assert_eq!(list["entries"][0]["number"], 2);
    assert_eq!(list["entries"][0]["revoked"].as_array().unwrap().len(), 1);

    // Node 1 is renewed with its existing key, and node 3 with a new one.
    let before = (load(&dir, "n1", 1), load(&dir, "n3", 3));
    dir.ok(&format!("renew --cert n1/node-1.crt {CA} --overwrite"));
    dir.ok(&format!(
        "renew --cert n3/node-3.crt {CA} --new-key --overwrite"
    ));
    let after = (load(&dir, "n1", 1), load(&dir, "n3", 3));
    assert_eq!(
        before.0.certificate().key_hash(),
        after.0.certificate().key_hash()
    );
    assert_ne!(
        before.0.certificate().serial(),
        after.0.certificate().serial()
    );
    assert_ne!(
        before.1.certificate().key_hash(),
        after.1.certificate().key_hash()
    );
    change_the_ca(&dir);
}

/// Rotates the CA: the node first trusts both CAs, then gets a new certificate, then drops the old
/// CA.
fn change_the_ca(dir: &Workdir) {
    dir.ok("ca init --cluster prod.example --out certs2 --ca-key safe/ca2.key");
    let ca2 = "--ca certs2 --ca-key safe/ca2.key";
    dir.ok(&format!("crl {ca2}"));
    dir.ok("bundle --ca certs/ca.crt --ca certs2/ca.crt --crl certs/crl.pem --crl certs2/crl.pem --out both");
    for name in ["ca.crt", "crl.pem"] {
        std::fs::copy(dir.path("both").join(name), dir.path("n1").join(name)).unwrap();
    }
    dir.ok("doctor n1");
    dir.ok("node csr --cluster prod.example --id 1 --key n1/node-1.key --out n1 --overwrite");
    dir.ok(&format!(
        "node sign --csr n1/node-1.csr --cluster prod.example --id 1 {ca2} --out n1 --overwrite"
    ));
    assert_eq!(load(dir, "n1", 1).trust().authorities(), 2);
    dir.ok("doctor n1");
    dir.ok("bundle --ca certs2/ca.crt --crl certs2/crl.pem --out n1 --overwrite");
    assert_eq!(load(dir, "n1", 1).trust().authorities(), 1);
    let refused = dir.run("verify --cert n3/node-3.crt --ca n1");
    assert_eq!(refused.exit, Some(1), "{refused:?}");
}
