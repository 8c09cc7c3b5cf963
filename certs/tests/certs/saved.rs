//! Tests for PEM files as editors and tools save them. Input is either parsed completely or refused
//! with a line number, and no CA, CRL or certificate is ever silently skipped.

use quicraft_certs::internal::{InvalidPem, read_pem};
use quicraft_certs::{
    Authority, CertificateDer, ClusterName, CredentialError, CredentialPem, CredentialSettings,
    Credentials, InvalidTrust, NodeId, WallClock,
};
use rustls_pki_types::pem::{PemObject, SectionKind};

use crate::odd::*;

/// A node's PEM inputs, with two CAs and a CRL for each.
struct Texts {
    ca: String,
    cert: String,
    key: String,
    crl: String,
}

impl Texts {
    fn new() -> Self {
        let authority = || {
            let cluster = ClusterName::new(CLUSTER).unwrap();
            Authority::with_clock(cluster, WallClock::manual(at(NOW))).unwrap()
        };
        let (old, new) = (authority(), authority());
        let node = new.issue(NodeId::new(7).unwrap()).unwrap();
        let lists = [&old, &new].map(|ca| ca.crl(&[]).unwrap());
        Self {
            ca: format!("{}{}", old.root_pem(), new.root_pem()),
            cert: node.certificate_pem().to_owned(),
            key: node.key_pem().to_owned(),
            crl: lists.concat(),
        }
    }
}

fn load(ca: &[u8], cert: &[u8], key: &[u8], crl: &[u8]) -> Result<Credentials, CredentialError> {
    let mut settings = CredentialSettings::default();
    settings.clock = WallClock::manual(at(NOW));
    let pem = CredentialPem::new(ca, cert, key).with_crl(crl);
    Credentials::from_pem(&pem, &settings)
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

/// Returns `text` in each of the forms that editors, shells and other tools produce.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let lines = |start: &str, end: &str| -> Vec<u8> {
        let lines = text.lines().map(|line| format!("{start}{line}{end}"));
        lines.collect::<String>().into_bytes()
    };
    let marked = format!("\u{feff}{text}");
    let joined = text.replace("-----\n-----", "----------");
    let commented = text.replace("-----BEGIN", "\n# the next -----BEGIN\n\n-----BEGIN");
    vec![
        ("as it is", text.into()),
        ("byte order mark", marked.clone().into()),
        (
            "byte order mark in each concatenated file",
            text.replace("-----BEGIN", "\u{feff}-----BEGIN").into(),
        ),
        ("UTF-16 of Windows", utf16(&marked, u16::to_le_bytes)),
        ("UTF-16, big-endian", utf16(&marked, u16::to_be_bytes)),
        ("CRLF", lines("", "\r\n")),
        ("CR alone", lines("", "\r")),
        ("indented in YAML", lines("    ", "\n")),
        (
            "indented with tabs and more blanks",
            lines("\t\u{a0}", " \n"),
        ),
        ("blank lines", lines("", "\n\n")),
        ("joined without a newline", joined.trim_end().into()),
        ("in one line", lines("", " ")),
        ("with comments", commented.into()),
        (
            "with a comment in an older code page",
            [b"Schl\xfcssel\n", text.as_bytes()].concat(),
        ),
        ("with a trailing NUL", format!("{text}\0").into()),
    ]
}

#[test]
fn credentials_load_completely_in_every_encoding_and_layout() {
    let texts = Texts::new();
    let [ca, cert, key, crl] =
        [&texts.ca, &texts.cert, &texts.key, &texts.crl].map(|text| saved(text));
    for (((ca, cert), key), crl) in ca.into_iter().zip(cert).zip(key).zip(crl) {
        let form = ca.0;
        let loaded = load(&ca.1, &cert.1, &key.1, &crl.1);
        let loaded = loaded.unwrap_or_else(|error| panic!("{form}: {error}"));
        assert_eq!(loaded.trust().authorities(), 2, "{form}");
        assert_eq!(loaded.trust().crls(), 2, "{form}");
        assert_eq!(loaded.identity().uri(), URI, "{form}");
    }
}

#[test]
fn authority_loads_in_every_encoding_and_layout() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(ClusterName::new(CLUSTER).unwrap()).unwrap();
    let [certificate, key] = ["ca.crt", "ca.key"].map(|name| folder.path().join(name));
    let certificates = saved(authority.root_pem());
    for ((form, text), (_, secret)) in certificates.into_iter().zip(saved(authority.key_pem())) {
        std::fs::write(&certificate, text).unwrap();
        std::fs::write(&key, secret).unwrap();
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
        }
        let read = Authority::load(&certificate, &key);
        let read = read.unwrap_or_else(|error| panic!("{form}: {error}"));
        assert_eq!(read.key_pem(), authority.key_pem(), "{form}");
    }
}

#[test]
fn damaged_section_is_refused_with_its_line_number() {
    let ca = Texts::new().ca;
    let second = ca.rfind("-----BEGIN").unwrap();
    let line = ca[..second].lines().count() + 1;
    // Replaces the second begin marker with `text`.
    let at_second = |text: &str| format!("{}{text}{}", &ca[..second], &ca[second + 27..]);
    let cases = [
        (
            "----BEGIN CERTIFICATE-----",
            InvalidPem::BrokenMarker { line },
        ),
        ("—BEGIN CERTIFICATE—", InvalidPem::BrokenMarker { line }),
        (
            "-----begin certificate-----",
            InvalidPem::BrokenMarker { line },
        ),
        (
            "-----BEGIN CERTIFICATE---",
            InvalidPem::BrokenMarker { line },
        ),
        (
            "ca: -----BEGIN CERTIFICATE-----",
            InvalidPem::TextBeforeMarker { line },
        ),
        (
            "\"-----BEGIN CERTIFICATE-----",
            InvalidPem::TextBeforeMarker { line },
        ),
        (
            "-----BEGIN TRUSTED CERTIFICATE-----",
            InvalidPem::UnknownLabel {
                line,
                label: r#""TRUSTED CERTIFICATE""#.to_owned(),
            },
        ),
        (
            "-----BEGIN CERTIFICATE-----\\n",
            InvalidPem::Character { line, found: '\\' },
        ),
        (
            "-----BEGIN CERTIFICATE-----\n# old",
            InvalidPem::Character {
                line: line + 1,
                found: '#',
            },
        ),
        (
            "-----BEGIN CERTIFICATE-----\n-----BEGIN CERTIFICATE-----",
            InvalidPem::NotEnded {
                line,
                label: r#""CERTIFICATE""#.to_owned(),
            },
        ),
    ];
    for (marker, expected) in cases {
        let text = at_second(marker);
        let found = read_pem::<CertificateDer<'_>>(text.as_bytes());
        assert_eq!(found, Err(expected), "{marker}");
    }
}

#[test]
fn truncated_mixed_or_binary_input_is_refused() {
    let ca = Texts::new().ca;
    let second = ca.rfind("-----BEGIN").unwrap();
    let line = ca[..second].lines().count() + 1;
    let cut_off = &ca[..ca.len() - 40];
    assert_eq!(
        read_pem::<CertificateDer<'_>>(cut_off.as_bytes()),
        Err(InvalidPem::NotEnded {
            line,
            label: r#""CERTIFICATE""#.to_owned()
        })
    );
    // Removing a begin marker leaves an unmatched end marker.
    let end = ca[..second].lines().count();
    assert_eq!(
        read_pem::<CertificateDer<'_>>(ca.replace("-----BEGIN CERTIFICATE-----", "").as_bytes()),
        Err(InvalidPem::BrokenMarker { line: end })
    );
    let marked = format!("\u{feff}{ca}");
    let little_endian = utf16(&marked, u16::to_le_bytes);
    let big_endian = utf16(&marked, u16::to_be_bytes);
    for unreadable in [
        utf16(&ca, u16::to_le_bytes),
        utf16(&ca, u16::to_be_bytes),
        [ca.as_bytes(), &little_endian].concat(),
        [&little_endian, ca.as_bytes()].concat(),
        [little_endian, big_endian].concat(),
    ] {
        assert_eq!(
            read_pem::<CertificateDer<'_>>(&unreadable),
            Err(InvalidPem::MixedEncodings)
        );
    }
    let binary = CertificateDer::from_pem_slice(ca.as_bytes()).unwrap();
    assert_eq!(
        read_pem::<CertificateDer<'_>>(&binary),
        Err(InvalidPem::Binary)
    );
}

#[test]
fn commented_out_ca_is_ignored() {
    let texts = Texts::new();
    let second = texts.ca.rfind("-----BEGIN").unwrap();
    let (old, new) = texts.ca.split_at(second);
    for mark in ["#", "# ", ";", "// "] {
        let old: String = old.lines().map(|line| format!("{mark}{line}\n")).collect();
        let ca = format!("{old}{new}");
        let loaded = load(
            ca.as_bytes(),
            texts.cert.as_bytes(),
            texts.key.as_bytes(),
            b"",
        );
        assert_eq!(loaded.unwrap().trust().authorities(), 1, "{mark:?}");
    }
}

#[test]
fn parameter_sections_and_legacy_labels_are_accepted() {
    let texts = Texts::new();
    let parameters =
        "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
    let key = format!("{parameters}{}", texts.key);
    let cert = texts.cert.replace("CERTIFICATE", "X509 CERTIFICATE");
    load(texts.ca.as_bytes(), cert.as_bytes(), key.as_bytes(), b"").unwrap();
    let request =
        "-----BEGIN NEW CERTIFICATE REQUEST-----\nAAAA\n-----END NEW CERTIFICATE REQUEST-----";
    assert_eq!(
        read_pem(request.as_bytes()),
        Ok(vec![(SectionKind::Csr, vec![0, 0, 0])])
    );
}

/// These are shortened openssl keys. Only their first lines are needed to detect encryption.
#[test]
fn encrypted_key_is_reported_as_encrypted() {
    let texts = Texts::new();
    for key in [
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
        "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,0123\n\n\
         AAAA\n-----END EC PRIVATE KEY-----\n",
    ] {
        for (form, key) in saved(key) {
            // The legacy format's headers require line breaks.
            if form == "in one line" {
                continue;
            }
            let refused = load(texts.ca.as_bytes(), texts.cert.as_bytes(), &key, b"");
            assert!(
                matches!(refused, Err(CredentialError::EncryptedKey { .. })),
                "{form}: {refused:?}"
            );
        }
    }
}

#[test]
fn malformed_crl_is_not_reported_as_a_malformed_bundle() {
    let texts = Texts::new();
    let crl = texts.crl.replacen("-----END", "--END", 1);
    let refused = load(
        texts.ca.as_bytes(),
        texts.cert.as_bytes(),
        texts.key.as_bytes(),
        crl.as_bytes(),
    );
    let Err(CredentialError::Trust { file, problem }) = refused else {
        panic!("{refused:?}");
    };
    assert_eq!(file, "the CRL (in memory)");
    assert!(
        matches!(&problem, InvalidTrust::CrlPem { detail } if detail.contains("line 1")),
        "{problem}"
    );
}
