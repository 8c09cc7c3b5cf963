//! Tests that run real TLS handshakes over in-memory buffers.

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_certs::internal::ALPN;
use quicraft_certs::{
    Authority, ClusterName, CredentialStore, NodeId, PeerCertificate, Serial, ServerName,
    WallClock, client_config, server_config, server_name,
};
use rustls::client::{ResolvesClientCert, Resumption, TicketRequest};
use rustls::crypto::CryptoProvider;
use rustls::quic::{ClientConnection, Connection, ServerConnection, Version};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, Error, HandshakeKind, NamedGroup,
    ServerConfig, SignatureScheme,
};

use crate::odd::{CLUSTER, DAY, NOW, at};

fn cluster() -> ClusterName {
    ClusterName::new(CLUSTER).unwrap()
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

pub(crate) fn authority(clock: &WallClock) -> Authority {
    Authority::with_clock(cluster(), clock.clone()).unwrap()
}

pub(crate) fn store(authority: &Authority, id: u64) -> Arc<CredentialStore> {
    let issued = authority.issue(node(id)).unwrap();
    CredentialStore::new(issued.credentials(authority).unwrap())
}

/// The state of both ends after a handshake has completed or failed.
pub(crate) struct Handshake {
    client: Connection,
    server: Connection,
    client_error: Option<Error>,
    pub(crate) server_error: Option<Error>,
}

impl Handshake {
    pub(crate) fn run(
        client: ClientConfig,
        server: ServerConfig,
        name: ServerName<'static>,
    ) -> Self {
        let client = ClientConnection::new(Arc::new(client), Version::V1, name, vec![1]).unwrap();
        let server = ServerConnection::new(Arc::new(server), Version::V1, vec![2]).unwrap();
        let mut ends = Self {
            client: client.into(),
            server: server.into(),
            client_error: None,
            server_error: None,
        };
        loop {
            let sent = carry(&mut ends.client, &mut ends.server, &mut ends.server_error);
            let answered = carry(&mut ends.server, &mut ends.client, &mut ends.client_error);
            if !sent && !answered {
                return ends;
            }
        }
    }

    pub(crate) fn between(dialer: &Arc<CredentialStore>, acceptor: &Arc<CredentialStore>) -> Self {
        Self::run(
            client_config(dialer).unwrap(),
            server_config(acceptor).unwrap(),
            server_name(&cluster(), acceptor.identity().node()),
        )
    }

    #[track_caller]
    pub(crate) fn done(&self) -> &Self {
        assert_eq!((&self.client_error, &self.server_error), (&None, &None));
        assert!(!self.client.is_handshaking());
        assert!(!self.server.is_handshaking());
        self
    }

    fn seen_by_server(&self) -> PeerCertificate {
        PeerCertificate::from_chain(self.server.peer_certificates().unwrap()).unwrap()
    }

    fn seen_by_client(&self) -> PeerCertificate {
        PeerCertificate::from_chain(self.client.peer_certificates().unwrap()).unwrap()
    }
}

/// Delivers all pending handshake flights from one end to the other, and returns whether there were
/// any.
fn carry(from: &mut Connection, to: &mut Connection, error: &mut Option<Error>) -> bool {
    let mut any = false;
    loop {
        let mut flight = Vec::new();
        let change = from.write_hs(&mut flight);
        if flight.is_empty() && change.is_none() {
            return any;
        }
        any = true;
        if error.is_none() {
            *error = to.read_hs(&flight).err();
        }
    }
}

/// Protocol rules T2, T3: both ends authenticate each other over TLS 1.3.
#[test]
fn both_ends_authenticate_each_other() {
    let authority = authority(&WallClock::system());
    let (one, two) = (store(&authority, 1), store(&authority, 2));
    let ends = Handshake::between(&one, &two);
    ends.done();
    assert_eq!(ends.seen_by_client().identity(), &two.identity());
    assert_eq!(ends.seen_by_server().identity(), &one.identity());
    assert_eq!(
        ends.seen_by_server().key_hash(),
        one.current().certificate().key_hash()
    );
    assert_eq!(ends.client.alpn_protocol(), Some(ALPN));
    assert_eq!(ends.server.alpn_protocol(), Some(ALPN));
    assert_eq!(ALPN, b"quicraft/1");
    let version = Some(rustls::ProtocolVersion::TLSv1_3);
    assert_eq!(
        (
            ends.client.protocol_version(),
            ends.server.protocol_version()
        ),
        (version, version)
    );
    // The handshake also succeeds with the roles reversed.
    Handshake::between(&two, &one).done();
}

#[test]
fn handshake_succeeds_with_an_intermediate() {
    let root = authority(&WallClock::system());
    let below = root.intermediate().unwrap();
    Handshake::between(&store(&below, 1), &store(&root, 2)).done();
    Handshake::between(&store(&root, 2), &store(&below, 1)).done();
}

/// The acceptor's identity is checked after TLS, where a mismatch has its own close code.
/// Protocol rule T3: the URI identifies the acceptor.
#[test]
fn server_name_is_not_used_for_authentication() {
    let authority = authority(&WallClock::system());
    let (one, two) = (store(&authority, 1), store(&authority, 2));
    let ends = Handshake::run(
        client_config(&one).unwrap(),
        server_config(&two).unwrap(),
        server_name(&cluster(), node(9)),
    );
    ends.done();
    assert_eq!(ends.seen_by_client().identity().node(), node(2));
}

#[derive(Debug)]
struct FixedResolver(Option<Arc<CertifiedKey>>, Arc<Mutex<Vec<usize>>>);

impl ResolvesClientCert for FixedResolver {
    fn resolve(&self, hints: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.1.lock().unwrap().push(hints.len());
        self.0.clone()
    }

    fn has_certs(&self) -> bool {
        self.0.is_some()
    }
}

/// Pairs a node's certificate with an unrelated key, like an attacker who has copied the
/// certificate but not its key.
fn stolen(authority: &Authority, id: u64) -> Arc<CertifiedKey> {
    let certificate = store(authority, id).current().chain().to_vec();
    let key = rcgen::KeyPair::generate().unwrap().serialize_der();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key).into();
    let key = rustls::crypto::ring::sign::any_ecdsa_type(&key).unwrap();
    Arc::new(CertifiedKey::new(certificate, key))
}

/// Protocol rule T2: a dialer must present a certificate.
#[test]
fn dialer_without_a_certificate_is_refused_and_gets_no_ca_hints() {
    let authority = authority(&WallClock::system());
    let (one, two) = (store(&authority, 1), store(&authority, 2));
    let hints = Arc::new(Mutex::new(Vec::new()));
    let mut client = client_config(&one).unwrap();
    client.client_auth_cert_resolver = Arc::new(FixedResolver(None, Arc::clone(&hints)));
    // rustls only calls a resolver that reports having certificates.
    let ends = Handshake::run(
        client,
        server_config(&two).unwrap(),
        server_name(&cluster(), node(2)),
    );
    assert_eq!(ends.server_error, Some(Error::NoCertificatesPresented));
    assert_eq!(
        ends.server.alert(),
        Some(AlertDescription::CertificateRequired)
    );

    let mut client = client_config(&one).unwrap();
    let own = Some(stolen(&authority, 1));
    client.client_auth_cert_resolver = Arc::new(FixedResolver(own, Arc::clone(&hints)));
    drop(Handshake::run(
        client,
        server_config(&two).unwrap(),
        server_name(&cluster(), node(2)),
    ));
    assert_eq!(hints.lock().unwrap().last(), Some(&0));
}

/// The handshake uses the strongest key exchange of the provider that this crate was built with.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "checks that no default provider was installed"
)]
fn key_exchange_matches_the_crypto_provider() {
    let authority = authority(&WallClock::system());
    let ends = Handshake::between(&store(&authority, 1), &store(&authority, 2));
    let group = ends.done().client.negotiated_key_exchange_group();
    let expected = if cfg!(feature = "aws-lc-rs") {
        NamedGroup::X25519MLKEM768
    } else {
        NamedGroup::X25519
    };
    assert_eq!(group.map(|group| group.name()), Some(expected));
    assert_eq!(ends.client.handshake_kind(), Some(HandshakeKind::Full));
    assert!(CryptoProvider::get_default().is_none());
}

/// `SSLKEYLOGFILE` must be ignored unless the `dangerous-key-log` feature is enabled. Environment
/// variables are process-wide, so the handshake runs in a child process.
#[test]
fn key_log_is_written_only_with_the_feature_enabled() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys");
    let test = "handshake::both_ends_authenticate_each_other";
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test])
        .env("SSLKEYLOGFILE", &file)
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{stdout}"
    );
    let secrets = std::fs::read_to_string(&file).unwrap_or_default();
    assert_eq!(!secrets.is_empty(), cfg!(feature = "dangerous-key-log"));
}

/// Protocol rule T2: session tickets, resumption and 0-RTT are disabled.
#[test]
fn nothing_is_resumed() {
    let authority = authority(&WallClock::system());
    let (one, two) = (store(&authority, 1), store(&authority, 2));
    let server = server_config(&two).unwrap();
    // This holds even for a dialer that enables resumption and requests tickets.
    let mut eager = client_config(&one).unwrap();
    eager.resumption = Resumption::in_memory_sessions(8);
    eager.enable_early_data = true;
    eager.send_ticket_request = Some(TicketRequest {
        new_session_count: 4,
        resumption_count: 4,
    });
    for client in [client_config(&one).unwrap(), eager] {
        for _ in 0..2 {
            let name = server_name(&cluster(), node(2));
            let ends = Handshake::run(client.clone(), server.clone(), name);
            ends.done();
            let Connection::Client(client) = &ends.client else {
                panic!("expected the client connection")
            };
            assert_eq!(client.tls13_tickets_received(), 0);
            assert!(!client.is_early_data_accepted());
            assert!(ends.client.zero_rtt_keys().is_none());
            assert_eq!(ends.client.handshake_kind(), Some(HandshakeKind::Full));
            assert_eq!(ends.server.handshake_kind(), Some(HandshakeKind::Full));
        }
    }
    assert_eq!(server.max_early_data_size, 0);
    assert!(!client_config(&one).unwrap().enable_early_data);
    assert!(!server.ticketer.enabled());
    assert!(!server.session_storage.can_cache());
    assert_eq!(
        (server.send_tls13_tickets, server.max_tls13_tickets),
        (0, 0)
    );
}

/// The dialer does not resume a session, even if the acceptor issues tickets.
#[test]
fn a_dialer_keeps_no_ticket() {
    let authority = authority(&WallClock::system());
    let (one, two) = (store(&authority, 1), store(&authority, 2));
    let mut server = server_config(&two).unwrap();
    server.send_tls13_tickets = 2;
    server.session_storage = rustls::server::ServerSessionMemoryCache::new(8);
    let client = client_config(&one).unwrap();
    for _ in 0..2 {
        let name = server_name(&cluster(), node(2));
        let ends = Handshake::run(client.clone(), server.clone(), name);
        ends.done();
        assert_eq!(ends.client.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[test]
fn a_replaced_certificate_is_used_by_the_next_handshake() {
    let authority = authority(&WallClock::system());
    let (one, two) = (store(&authority, 1), store(&authority, 2));
    let (client, server) = (client_config(&one).unwrap(), server_config(&two).unwrap());
    let run = || {
        let name = server_name(&cluster(), node(2));
        let ends = Handshake::run(client.clone(), server.clone(), name);
        ends.done();
        let serials: [Serial; 2] = [
            ends.seen_by_server().serial().clone(),
            ends.seen_by_client().serial().clone(),
        ];
        serials
    };
    let serial = |store: &CredentialStore| store.current().certificate().serial().clone();
    let before = [serial(&one), serial(&two)];
    assert_eq!(run(), before);
    for (store, id) in [(&one, 1), (&two, 2)] {
        let renewed = authority.issue(node(id)).unwrap();
        store
            .replace(renewed.credentials(&authority).unwrap())
            .unwrap();
    }
    let after = [serial(&one), serial(&two)];
    assert_ne!(before, after);
    assert_eq!(run(), after);
}

/// The nodes first trust both CAs, then get new certificates, and finally drop the old CA.
#[test]
fn handshakes_succeed_throughout_a_ca_rotation() {
    let clock = WallClock::system();
    let (old, new) = (authority(&clock), authority(&clock));
    let (one, two) = (store(&old, 1), store(&old, 2));
    let both = format!("{}{}", old.root_pem(), new.root_pem());
    let step = |store: &CredentialStore, from: &Authority, ca: &str, id| {
        let issued = from.issue(node(id)).unwrap();
        let credentials = issued
            .credentials_with(ca, "", &Default::default())
            .unwrap();
        store.replace(credentials).unwrap();
        Handshake::between(&one, &two).done();
        Handshake::between(&two, &one).done();
    };
    step(&one, &old, &both, 1);
    step(&two, &old, &both, 2);
    step(&one, &new, &both, 1);
    step(&two, &new, &both, 2);
    step(&one, &new, new.root_pem(), 1);
    step(&two, &new, new.root_pem(), 2);
    let left_behind = store(&old, 3);
    let ends = Handshake::between(&left_behind, &one);
    assert!(ends.client_error.or(ends.server_error).is_some());
}

/// The verifiers use the store's clock and its current CAs and CRLs.
#[test]
fn expiry_and_revocation_apply_to_the_next_handshake() {
    let clock = WallClock::manual(at(NOW));
    let authority = authority(&clock);
    let (one, two) = (store(&authority, 1), store(&authority, 2));
    Handshake::between(&one, &two).done();

    let revoked = one.current().certificate().serial().clone();
    let mut settings = quicraft_certs::CredentialSettings::default();
    settings.clock = clock.clone();
    let crl = authority.crl(&[revoked]).unwrap();
    let own = authority.issue(node(2)).unwrap();
    let own = own
        .credentials_with(authority.root_pem(), &crl, &settings)
        .unwrap();
    two.replace(own).unwrap();
    let ends = Handshake::between(&one, &two);
    let error = Error::InvalidCertificate(CertificateError::Revoked);
    assert_eq!(ends.server_error, Some(error));

    clock.advance(Duration::from_secs(90 * DAY + 1));
    let ends = Handshake::between(&two, &one);
    let error = Error::InvalidCertificate(CertificateError::Expired);
    assert_eq!(ends.client_error, Some(error));
}
