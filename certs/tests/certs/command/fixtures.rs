//! Opens the files that each release of the command wrote. `tests/fixtures/README.md` describes them.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::workdir::{CA, DAY, Workdir, now};

const VERSIONS: [&str; 7] = [
    "0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4", "0.1.5", "0.1.6",
];
const RECORD: &str = "safe/ca.record.json";

fn read(version: &str, name: &str) -> String {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/ca");
    fs::read_to_string(fixtures.join(version).join(name)).unwrap()
}

fn inspect(dir: &Workdir, name: &str) -> Value {
    let (_, shown) = dir.json(&format!("inspect {name}"));
    shown["entries"][0].clone()
}

/// The fixtures have no keys, so a new CA takes over the record. The recorded certificates are made
/// current, because a CRL leaves out those that have expired.
fn take_over(dir: &Workdir, mut record: Value) {
    dir.ok("ca init --cluster kv.example --out certs --ca-key safe/ca.key");
    let new: Value = serde_json::from_str(&dir.read(RECORD)).unwrap();
    record["authority"] = new["authority"].clone();
    for certificate in record["certificates"].as_array_mut().unwrap() {
        certificate["not_before"] = json!(now() - DAY);
        certificate["not_after"] = json!(now() + DAY);
    }
    dir.write(RECORD, &record.to_string());
}

#[test]
fn record_of_each_release_revokes_the_certificate_that_it_issued() {
    for version in VERSIONS {
        let dir = Workdir::empty();
        dir.write("old/ca.crt", &read(version, "ca.crt"));
        dir.write("old/node-2.crt", &read(version, "node-2.crt"));
        assert_eq!(inspect(&dir, "old/ca.crt")["kind"], "authority");
        let serial = inspect(&dir, "old/node-2.crt")["serial"].clone();

        let record: Value = serde_json::from_str(&read(version, "ca.record.json")).unwrap();
        let crl_number = record["crl_number"].as_u64().unwrap();
        take_over(&dir, record);
        dir.ok(&format!("revoke --id 2 {CA}"));
        let crl = inspect(&dir, "certs/crl.pem");
        assert_eq!(crl["revoked"], json!([serial]), "{version}");
        assert_eq!(crl["number"], crl_number + 1, "{version}");
    }
}

/// The record as `ca adopt` of 0.1.5 writes it, if the CRL lists one certificate.
const ADOPTED_RECORD_OF_0_1_5: &str = r#"{
  "version": 1,
  "cluster": "kv.example",
  "authority": "e363310901df36abb34948d700862ac481e37bd848353c8d9d21fac767e4bb81",
  "crl_number": 1,
  "certificates": [
    {
      "serial": "79FE51B3E9F601442D1AAA3617BF64D3",
      "node": 0,
      "not_before": 0,
      "not_after": 0,
      "key_hash": "",
      "revoked": 1798943092
    }
  ]
}"#;

#[test]
fn record_that_0_1_5_made_from_a_crl_counts_as_incomplete() {
    let dir = Workdir::empty();
    take_over(&dir, serde_json::from_str(ADOPTED_RECORD_OF_0_1_5).unwrap());
    dir.ok(&format!(
        "node issue --cluster kv.example --id 2 {CA} --out two"
    ));
    dir.warned(&format!("revoke --id 2 {CA}"), "has lost certificates");
}
