//! Tests that each problem with the credential files produces a specific error.

use std::fs;
use std::path::PathBuf;

use quicraft_certs::internal::{CrlOptions, Revocation};
use quicraft_certs::{
    Authority, AuthorityFault, CertificateRefusal as Refusal, ClusterName, CredentialError as Bad,
    CredentialFiles, CredentialPem, CredentialSettings, Credentials, InvalidTrust, NodeId,
    PeerRole, Serial, TrustLimits, Usage, WallClock,
};
use rcgen::{
    ExtendedKeyUsagePurpose as Eku, GeneralSubtree, KeyPair, KeyUsagePurpose, NameConstraints,
};
use tempfile::TempDir;

use crate::odd::*;

fn settings() -> CredentialSettings {
    let mut settings = CredentialSettings::default();
    settings.clock = WallClock::manual(at(NOW));
    settings
}

/// A directory of valid credential files, which tests corrupt one at a time.
struct Fixture {
    dir: TempDir,
    authority: Authority,
    files: CredentialFiles,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterName::new(CLUSTER).unwrap();
        let clock = WallClock::manual(at(NOW));
        let authority = Authority::with_clock(cluster, clock).unwrap();
        let issued = authority.issue(NodeId::new(7).unwrap()).unwrap();
        let files = issued.write(dir.path()).unwrap();
        Self {
            dir,
            authority,
            files,
        }
    }

    fn put(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    fn load(&self) -> Result<Credentials, Bad> {
        Credentials::load(&self.files, &settings())
    }

    /// Returns the error from loading, after asserting that its message names `file`.
    #[track_caller]
    fn error(&self, file: &str) -> Bad {
        let error = self.load().unwrap_err();
        assert!(error.to_string().contains(file), "{error}");
        error
    }
}

#[test]
fn valid_files_are_loaded() {
    let fixture = Fixture::new();
    let credentials = fixture.load().unwrap();
    assert_eq!(credentials.identity().uri(), URI);
    assert_eq!(credentials.chain().len(), 1);
    assert_eq!(credentials.trust().authorities(), 1);
    assert_eq!(credentials.trust().crls(), 0);
    assert_eq!(credentials.trust().cluster().as_str(), CLUSTER);
}

#[test]
fn missing_or_non_regular_file_is_refused() {
    let mut fixture = Fixture::new();
    fixture.files.ca = fixture.dir.path().join("nowhere.crt");
    assert!(matches!(fixture.error("nowhere.crt"), Bad::Read { .. }));
    fixture.files.ca = fixture.dir.path().to_path_buf();
    let name = fixture.dir.path().display().to_string();
    assert!(matches!(fixture.error(&name), Bad::NotAFile { .. }));
}

#[test]
fn file_over_the_size_limit_is_refused() {
    let fixture = Fixture::new();
    let key = fs::read_to_string(&fixture.files.key).unwrap();
    let limit = 64 * 1024;
    let fill = |bytes: usize| format!("{}{key}", "#".repeat(bytes - key.len() - 1) + "\n");
    fs::write(&fixture.files.key, fill(limit)).unwrap();
    fixture.load().unwrap();
    fs::write(&fixture.files.key, fill(limit + 1)).unwrap();
    let error = fixture.error("node-7.key");
    assert!(
        matches!(error, Bad::FileTooLarge { limit: 65_536, .. }),
        "{error:?}"
    );
}

#[cfg(unix)]
#[test]
fn key_accessible_to_other_users_is_refused_unless_allowed() {
    use std::os::unix::fs::PermissionsExt;

    let mut fixture = Fixture::new();
    for mode in [0o640, 0o604, 0o620, 0o602, 0o601, 0o666] {
        fs::set_permissions(&fixture.files.key, fs::Permissions::from_mode(mode)).unwrap();
        let error = fixture.error("node-7.key");
        assert!(error.to_string().contains("chmod 600"));
        assert!(matches!(error, Bad::ExposedKey { mode: found, .. } if found == mode));
    }
    fixture.files = fixture.files.clone().allow_insecure_key_permissions(true);
    fixture.load().unwrap();
    fixture.files = fixture.files.clone().allow_insecure_key_permissions(false);
    for mode in [0o600, 0o400] {
        fs::set_permissions(&fixture.files.key, fs::Permissions::from_mode(mode)).unwrap();
        fixture.load().unwrap();
    }
}

#[test]
fn invalid_key_files_are_refused() {
    let fixture = Fixture::new();
    let good = fs::read_to_string(&fixture.files.key).unwrap();
    let spoil = |text: &str| fs::write(&fixture.files.key, text).unwrap();
    spoil("");
    assert!(matches!(fixture.error("node-7.key"), Bad::NoKey { .. }));
    spoil(&good.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"));
    assert!(matches!(
        fixture.error("node-7.key"),
        Bad::EncryptedKey { .. }
    ));
    spoil(&format!("{good}{good}"));
    assert!(matches!(
        fixture.error("node-7.key"),
        Bad::ManyKeys { found: 2, .. }
    ));
    spoil(&good.replace("-----END", "----END"));
    assert!(matches!(fixture.error("node-7.key"), Bad::BadPem { .. }));
    spoil("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n");
    assert!(matches!(fixture.error("node-7.key"), Bad::BadKey { .. }));
    spoil(&KeyPair::generate().unwrap().serialize_pem());
    let error = fixture.error("node-7.key");
    assert!(matches!(error, Bad::KeyMismatch { .. }));
    assert!(error.to_string().contains("node-7.crt"));
    spoil(&good);
    fixture.load().unwrap();
}

#[test]
fn invalid_certificate_files_are_refused() {
    let fixture = Fixture::new();
    let good = fs::read_to_string(&fixture.files.cert).unwrap();
    let spoil = |text: &str| fs::write(&fixture.files.cert, text).unwrap();
    spoil("");
    assert!(matches!(
        fixture.error("node-7.crt"),
        Bad::NoCertificate { .. }
    ));
    spoil(&good.replace("-----END", "----END"));
    assert!(matches!(fixture.error("node-7.crt"), Bad::BadPem { .. }));
    spoil("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    let error = fixture.error("node-7.crt");
    assert!(
        matches!(
            &error,
            Bad::Refused {
                refusal: Refusal::BadEncoding { .. },
                ..
            }
        ),
        "{error:?}"
    );
    // Use the CA's certificate in place of the node's.
    spoil(fixture.authority.root_pem());
    let error = fixture.error("node-7.crt");
    assert!(
        matches!(
            &error,
            Bad::Refused {
                refusal: Refusal::LeafIsAuthority,
                ..
            }
        ),
        "{error:?}"
    );
}

#[test]
fn invalid_ca_bundles_are_refused() {
    let fixture = Fixture::new();
    let good = fixture.authority.root_pem();
    let node = fs::read_to_string(&fixture.files.cert).unwrap();
    let spoil = |text: &str| fs::write(&fixture.files.ca, text).unwrap();
    let problem = || match fixture.error("ca.crt") {
        Bad::Trust { problem, .. } => problem,
        other => panic!("{other:?}"),
    };
    spoil("");
    assert_eq!(problem(), InvalidTrust::NoAuthority);
    spoil(&good.replace("-----END", "----END"));
    assert!(matches!(problem(), InvalidTrust::CaPem { .. }));
    // Trusting a node's certificate as a CA would let that node impersonate any other.
    spoil(&format!("{good}{node}"));
    assert!(matches!(
        problem(),
        InvalidTrust::Authority {
            entry: 2,
            fault: AuthorityFault::NotAnAuthority { .. }
        }
    ));
    let mut silent = ca_params("silent");
    silent.key_usages = vec![KeyUsagePurpose::CrlSign];
    spoil(&Ca::root(silent).pem());
    assert!(matches!(
        problem(),
        InvalidTrust::Authority {
            entry: 1,
            fault: AuthorityFault::MayNotSign { .. }
        }
    ));
    spoil("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    assert!(matches!(
        problem(),
        InvalidTrust::Authority {
            entry: 1,
            fault: AuthorityFault::Malformed { .. }
        }
    ));
    // The bundle contains only a CA that did not issue the node's certificate.
    spoil(&Ca::root(ca_params("other")).pem());
    let error = fixture.error("node-7.crt");
    assert!(
        matches!(
            &error,
            Bad::Refused {
                refusal: Refusal::UnknownIssuer,
                ..
            }
        ),
        "{error:?}"
    );
    spoil(&format!("{}{good}", Ca::root(ca_params("other")).pem()));
    assert_eq!(fixture.load().unwrap().trust().authorities(), 2);
}

/// rcgen cannot write URI constraints, so the extension is encoded manually with one permitted URI.
#[test]
fn ca_with_a_uri_constraint_is_refused() {
    let mut params = ca_params("ca");
    let mut subtree = vec![0x30, 14, 0xa0, 12, 0x30, 10, 0x86, 8];
    subtree.extend_from_slice(b".example");
    params.custom_extensions = vec![rcgen::CustomExtension::from_oid_content(
        &[2, 5, 29, 30],
        subtree,
    )];
    let ca = Ca::root(params);
    let (certificate, key) = ca.issue_pem(&node_params());
    let ca_pem = ca.pem();
    let pem = CredentialPem::new(ca_pem.as_bytes(), certificate.as_bytes(), key.as_bytes());
    let error = Credentials::from_pem(&pem, &settings()).unwrap_err();
    assert!(
        matches!(
            &error,
            Bad::Trust {
                problem: InvalidTrust::Authority {
                    fault: AuthorityFault::UriConstraint { .. },
                    ..
                },
                ..
            }
        ),
        "{error:?}"
    );
}

/// The path verifier refuses every chain that leads to such a CA, so loading fails even if the
/// bundle also contains valid CAs.
#[test]
fn ca_with_a_directory_name_constraint_is_refused() {
    let fixture = Fixture::new();
    let subtrees = vec![GeneralSubtree::DirectoryName(named("node-7"))];
    let constraints = |permitted_subtrees, excluded_subtrees| NameConstraints {
        permitted_subtrees,
        excluded_subtrees,
    };
    for constraints in [
        constraints(subtrees.clone(), vec![]),
        constraints(vec![], subtrees),
    ] {
        let mut params = ca_params("constrained");
        params.name_constraints = Some(constraints);
        let ca = Ca::root(params);
        fs::write(
            &fixture.files.ca,
            format!("{}{}", fixture.authority.root_pem(), ca.pem()),
        )
        .unwrap();
        let error = fixture.error("ca.crt");
        assert!(
            matches!(
                &error,
                Bad::Trust {
                    problem: InvalidTrust::Authority {
                        entry: 2,
                        fault: AuthorityFault::DirectoryConstraint { .. },
                    },
                    ..
                }
            ),
            "{error:?}"
        );
    }
}

#[test]
fn crl_file_is_loaded_and_validated() {
    let mut fixture = Fixture::new();
    let good = fixture.authority.crl(&[]).unwrap();
    fixture.files = fixture
        .files
        .clone()
        .with_crl(fixture.put("crl.pem", &good));
    assert_eq!(fixture.load().unwrap().trust().crls(), 1);
    for text in ["", "nothing"] {
        fixture.put("crl.pem", text);
        let error = fixture.error("crl.pem");
        assert!(
            matches!(
                &error,
                Bad::Trust {
                    problem: InvalidTrust::NoCrl,
                    ..
                }
            ),
            "{error:?}"
        );
    }
    fixture.put(
        "crl.pem",
        "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n",
    );
    assert!(matches!(
        fixture.error("crl.pem"),
        Bad::Trust {
            problem: InvalidTrust::Crl { entry: 1, .. },
            ..
        }
    ));
    // A CRL that does not cover the node's own chain would cause every peer to be refused.
    fixture.put(
        "crl.pem",
        &Ca::root(ca_params("other")).crl(&[], NOW, NOW + DAY),
    );
    assert!(matches!(
        fixture.error("node-7.crt"),
        Bad::Refused {
            refusal: Refusal::UnknownRevocationStatus,
            ..
        }
    ));
}

/// Returns a CRL that was issued at `NOW`, with the given number and one-byte serial numbers.
fn numbered(fixture: &Fixture, number: u64, serials: &[u8]) -> String {
    let revoke = |&byte: &u8| Revocation::new(Serial::from_der(&[byte]), at(NOW));
    let mut options = CrlOptions::default();
    options.number = Some(number);
    let revoked: Vec<_> = serials.iter().map(revoke).collect();
    fixture.authority.crl_of(&revoked, &options).unwrap()
}

#[test]
fn crl_that_appears_later_is_used_and_may_not_disappear() {
    for name in ["node-7", "tls"] {
        let fixture = Fixture::new();
        for (file, end) in [(&fixture.files.cert, "crt"), (&fixture.files.key, "key")] {
            fs::rename(file, fixture.dir.path().join(format!("{name}.{end}"))).unwrap();
        }
        let files = CredentialFiles::in_directory(fixture.dir.path()).unwrap();
        let (without, stamp) = (
            Credentials::load(&files, &settings()).unwrap(),
            files.stamp(),
        );
        assert_eq!(without.trust().crls(), 0);
        let crl = fixture.put("crl.pem", &numbered(&fixture, 1, &[]));
        assert_ne!(files.stamp(), stamp);
        let with = without.reload(&files, &settings()).unwrap();
        assert_eq!(with.trust().crls(), 1);
        fs::remove_file(&crl).unwrap();
        let error = with.reload(&files, &settings()).unwrap_err();
        assert!(matches!(error, Bad::CrlRemoved { .. }), "{error}");
        #[cfg(unix)]
        {
            std::os::unix::fs::symlink("missing.pem", &crl).unwrap();
            let error = Credentials::load(&files, &settings()).unwrap_err();
            assert!(matches!(error, Bad::Read { .. }), "{error}");
        }
    }
}

#[test]
fn only_a_crl_with_a_higher_number_may_drop_a_revocation() {
    let fixture = Fixture::new();
    let files = fixture.files.clone();
    fixture.put("crl.pem", &numbered(&fixture, 5, &[1, 2]));
    let current = Credentials::load(&files, &settings()).unwrap();
    let reload = |number, serials: &[u8]| {
        fixture.put("crl.pem", &numbered(&fixture, number, serials));
        current.reload(&files, &settings())
    };
    for (number, serials) in [(4, &[1][..]), (5, &[1, 3, 4])] {
        let error = reload(number, serials).unwrap_err();
        assert!(
            matches!(error, Bad::CrlOutdated { count: 1, .. }),
            "{error}"
        );
    }
    reload(4, &[1, 2, 3]).unwrap();
    reload(6, &[]).unwrap();
}

#[test]
fn number_orders_the_crls_of_one_second() {
    let fixture = Fixture::new();
    let (first, second) = (numbered(&fixture, 1, &[]), numbered(&fixture, 2, &[9]));
    let files = fixture.files.clone();
    for text in [format!("{first}{second}"), format!("{second}{first}")] {
        fixture.put("crl.pem", &text);
        let credentials = Credentials::load(&files, &settings()).unwrap();
        let counts = credentials.trust().crl_summaries().map(|crl| crl.revoked);
        assert_eq!(counts.collect::<Vec<_>>(), [1]);
    }
}

#[test]
fn stale_crl_is_accepted_within_the_grace_period() {
    let mut fixture = Fixture::new();
    let grace = TrustLimits::default().crl_grace.as_secs();
    let crl = |next_update| {
        fixture
            .authority
            .crl_with(&[], at(NOW - 30 * DAY), at(next_update))
            .unwrap()
    };
    let (within, past) = (crl(NOW - grace + 1), crl(NOW - grace));
    fixture.files = fixture
        .files
        .clone()
        .with_crl(fixture.put("crl.pem", &within));
    let credentials = fixture.load().unwrap();
    let stale = credentials.trust().crl_staleness(at(NOW)).unwrap();
    assert!(!stale.refusing);
    fixture.put("crl.pem", &past);
    let error = fixture.error("node-7.crt");
    assert!(
        error.to_string().contains("fetch the current CRL"),
        "{error}"
    );
}

#[test]
fn own_certificate_must_be_valid_in_both_roles() {
    let ca = Ca::root(ca_params("ca"));
    let load = |params: &rcgen::CertificateParams| {
        let (certificate, key) = ca.issue_pem(params);
        let ca = ca.pem();
        let pem = CredentialPem::new(ca.as_bytes(), certificate.as_bytes(), key.as_bytes());
        Credentials::from_pem(&pem, &settings())
    };
    load(&node_params()).unwrap();
    for (usage, missing) in [
        (Eku::ServerAuth, Usage::ClientAuth),
        (Eku::ClientAuth, Usage::ServerAuth),
    ] {
        let error = load(&spoiled(|params| params.extended_key_usages = vec![usage])).unwrap_err();
        let Bad::Refused { refusal, .. } = &error else {
            panic!("{error:?}")
        };
        assert_eq!(refusal, &Refusal::MissingUsage { usage: missing });
        assert!(
            error.to_string().contains("both extended key usages"),
            "{error}"
        );
    }
    let late = spoiled(|params| params.not_after = date(NOW - 1));
    let error = load(&late).unwrap_err();
    assert!(matches!(
        &error,
        Bad::Refused {
            refusal: Refusal::Expired { .. },
            role: PeerRole::Acceptor,
            ..
        }
    ));
    assert!(error.to_string().contains("clock"), "{error}");
    let mut constrained = ca_params("constrained");
    constrained.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("other.example".to_owned())],
        excluded_subtrees: vec![],
    });
    let constrained = Ca::root(constrained);
    let (certificate, key) = constrained.issue_pem(&node_params());
    let ca_pem = constrained.pem();
    let pem = CredentialPem::new(ca_pem.as_bytes(), certificate.as_bytes(), key.as_bytes());
    assert!(matches!(
        Credentials::from_pem(&pem, &settings()),
        Err(Bad::Refused {
            refusal: Refusal::ConstraintViolated { .. },
            ..
        })
    ));
}

#[test]
fn unexpected_node_or_cluster_is_refused() {
    let fixture = Fixture::new();
    let mut settings = settings();
    settings.expected_node = NodeId::new(7).ok();
    settings.expected_cluster = ClusterName::new(CLUSTER).ok();
    Credentials::load(&fixture.files, &settings).unwrap();
    settings.expected_node = NodeId::new(8).ok();
    let error = Credentials::load(&fixture.files, &settings).unwrap_err();
    assert!(matches!(error, Bad::OtherNode { .. }), "{error:?}");
    settings.expected_cluster = ClusterName::new("other.example").ok();
    let error = Credentials::load(&fixture.files, &settings).unwrap_err();
    assert!(matches!(error, Bad::OtherCluster { .. }), "{error:?}");
}

#[test]
fn max_intermediates_over_the_limit_is_refused() {
    let fixture = Fixture::new();
    let mut settings = settings();
    settings.limits.max_intermediates = TrustLimits::MAX_INTERMEDIATES;
    Credentials::load(&fixture.files, &settings).unwrap();
    settings.limits.max_intermediates += 1;
    let error = Credentials::load(&fixture.files, &settings).unwrap_err();
    assert!(matches!(
        error,
        Bad::Trust {
            problem: InvalidTrust::MaxIntermediates { value: 7 },
            ..
        }
    ));
    assert_eq!(TrustLimits::default().max_intermediates, 6);
}

#[cfg(unix)]
#[test]
fn stamp_changes_when_a_file_is_replaced_by_one_of_equal_size_and_time() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.crt");
    let files = CredentialFiles::new(&path, &path, &path);
    let fixed_time = fs::metadata(directory.path()).unwrap().modified().unwrap();
    let publish = |text: &str| {
        let staged = directory.path().join("staged");
        fs::write(&staged, text).unwrap();
        let file = fs::File::options().write(true).open(&staged).unwrap();
        file.set_modified(fixed_time).unwrap();
        fs::rename(staged, &path).unwrap();
        files.stamp()
    };
    let old = publish("old");
    assert_eq!(files.stamp(), old);
    assert_ne!(publish("new"), old);
}
