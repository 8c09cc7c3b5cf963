//! The node under test (node 1), with a manual clock and assertions on the refusals that it
//! records.

use std::net::SocketAddr;

use quicraft_certs::{CredentialSettings, IssuedNode, PeerRole, UnixTime, WallClock};
use quicraft_tests::metrics::Recorded;
use quicraft_transport::close::CloseClass;

use super::forge::{Ca, NOW};
use super::impostor::Refused;
use crate::*;

/// The node ID that the faulty peer claims. It is in the roster.
pub(super) const CLAIMED: u64 = 2;

/// The longest retry delay after a forgeable failure or a local refusal.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Judge {
    pub(super) cluster: SimCluster,
    pub(super) clock: WallClock,
    /// The cluster's CA, for signing forged certificates.
    pub(super) ours: Ca,
    own: IssuedNode,
    events: broadcast::Receiver<Event>,
    recorded: Recorded,
}

pub(super) fn id(node: u64) -> NodeId {
    node_id(node)
}

pub(super) fn at(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

impl Judge {
    pub(super) async fn new() -> Self {
        let recorded = Recorded::restart();
        let clock = WallClock::manual(at(NOW));
        let spec = SimSpec {
            persisted: false,
            ..SimSpec::new(1, 0, 10 * MS).by_clock(clock.clone())
        };
        let cluster = SimCluster::start_unlinked(spec).await;
        let transport = &cluster.node(1).transport;
        Self {
            events: transport.events(),
            ours: Ca::of(&cluster.authority),
            own: cluster.authority.issue(id(1)).unwrap(),
            cluster,
            clock,
            recorded,
        }
    }

    pub(super) fn node(&self) -> &SimNode {
        self.cluster.node(1)
    }

    /// Returns the number of refusals for `reason`. `by` is either `us` or `peer`.
    pub(super) fn refusals(&self, by: &str, reason: &str) -> u64 {
        let series = format!("quicraft_refusals_total{{by={by},reason={reason}}}");
        self.recorded.last(&series) as u64
    }

    pub(super) fn address() -> SocketAddr {
        address(1)
    }

    /// Makes the node trust `others` in addition to the cluster's CA, and installs `crls`.
    pub(super) fn trusts(&self, others: &[&Ca], crls: &str) {
        self.trusts_to_depth(others, crls, 1);
    }

    /// Like `trusts`, but allows up to `depth` intermediates.
    pub(super) fn trusts_to_depth(&self, others: &[&Ca], crls: &str, depth: usize) {
        let bundle: String = std::iter::once(&self.ours)
            .chain(others.iter().copied())
            .map(|ca| ca.pem.as_str())
            .collect();
        let mut settings = CredentialSettings::default();
        settings.clock = self.clock.clone();
        settings.limits.max_intermediates = depth;
        let credentials = self.own.credentials_with(&bundle, crls, &settings);
        let store = self.node().transport.credentials();
        let replaced = store.replace(credentials.unwrap());
        replaced.unwrap();
    }

    pub(super) fn roster(&self) -> &Roster {
        self.node().transport.roster()
    }

    /// Waits until the node has processed the roster entry, so that its status includes the peer.
    pub(super) async fn settled(&self) {
        self.node()
            .link_until(CLAIMED, |link| link.state == LinkState::Idle)
            .await;
    }

    /// Adds the claimed node to the roster, keeping any pinned key. If `dials` is set, the node
    /// dials it eagerly.
    pub(super) fn expects(&self, dials: bool) {
        let roster = self.roster();
        let mut entry = RosterEntry::new(id(CLAIMED), vec![address(2).into()]);
        entry.pin = roster.get(id(CLAIMED)).and_then(|known| known.pin);
        let entry = if dials { entry } else { entry.by_need() };
        roster.insert(entry).unwrap();
    }

    /// Pins `key_hash` for the claimed node, without dialling it.
    pub(super) fn pins(&self, key_hash: [u8; 32]) {
        let entry = RosterEntry::new(id(CLAIMED), vec![address(2).into()]);
        let entry = entry.by_need().pinned(key_hash);
        self.roster().insert(entry).unwrap();
    }

    /// Asserts that a certificate was refused during TLS with the expected address, role and
    /// reason. Returns the detailed message.
    pub(super) async fn refused_certificate(
        &mut self,
        what: &str,
        expected: PeerRole,
        label: &'static str,
    ) -> String {
        let (from, role, reason, detail) = self
            .event(what, |event| match event {
                Event::CertificateRefused {
                    address,
                    role,
                    reason,
                    detail,
                } => Some((*address, *role, *reason, detail.clone())),
                _ => None,
            })
            .await;
        let found = (from, role, reason);
        assert_eq!(found, (address(2), expected, label), "{what}: {detail}");
        assert_eq!(self.refusals("us", label), 1, "{what}: counted");
        detail
    }

    /// Waits for an incoming handshake to fail, and returns the reason.
    pub(super) async fn handshake_failed(&mut self, what: &str) -> String {
        self.event(what, |event| match event {
            Event::HandshakeFailed { reason, .. } => Some(reason.clone()),
            _ => None,
        })
        .await
    }

    /// Asserts that the peer was refused with `expected` after TLS.
    pub(super) async fn refused(&mut self, what: &str, expected: CloseCode) {
        let (from, code, detail) = self
            .event(what, |event| match event {
                Event::Refused {
                    address,
                    code,
                    detail,
                    ..
                } => Some((*address, *code, detail.clone())),
                _ => None,
            })
            .await;
        assert_eq!((from, code), (address(2), expected), "{what}: {detail}");
        assert!(!detail.is_empty(), "{what}");
        let counted = self.refusals("us", expected.label());
        assert_eq!(counted, 1, "{what}: counted");
    }

    /// Asserts that the status of the claimed node shows this refusal.
    pub(super) fn shows_refusal(&self, what: &str, by_peer: bool, reason: &str) {
        let refusal = self.node().link(CLAIMED).last_refusal;
        let refusal = refusal.unwrap_or_else(|| panic!("{what}: the status shows no refusal"));
        assert_eq!(
            (refusal.by_peer, refusal.reason),
            (by_peer, reason),
            "{what}"
        );
        assert_eq!(refusal.detail.is_empty(), by_peer, "{what}: {refusal:?}");
    }

    /// Consumes events until `wanted` returns `Some`, and returns that value.
    pub(super) async fn event<T>(
        &mut self,
        what: &str,
        wanted: impl FnMut(&Event) -> Option<T>,
    ) -> T {
        println!("{what}: waiting for an event");
        next_event(&mut self.events, wanted).await
    }

    /// Waits for a dial to fail, and returns the reason. Asserts that the status shows the same
    /// reason, that the retry delay is bounded, and that the failure is not treated as fatal.
    pub(super) async fn dial_failed(&mut self, what: &str) -> String {
        let (reason, retry_in) = self
            .event(what, |event| match event {
                Event::DialFailed {
                    reason, retry_in, ..
                } => Some((reason.clone(), *retry_in)),
                Event::Parked { .. } => panic!("{what}: treated as fatal"),
                _ => None,
            })
            .await;
        assert!(retry_in <= WAIT_MAX, "{what}: {retry_in:?}");
        let link = self.node().link(CLAIMED);
        assert_eq!(link.state, LinkState::Down(reason.clone()), "{what}");
        assert_eq!(link.last_problem.as_ref(), Some(&reason), "{what}");
        reason
    }

    /// Asserts that no link was ever established.
    pub(super) fn has_no_link(&self, what: &str) {
        for link in self.node().transport.status() {
            assert_eq!((link.links, link.links_total), (0, 0), "{what}: {link:?}");
        }
    }
}

/// Asserts that the reason sent to a refused peer reveals no details: it is a fixed word or a retry
/// delay.
pub(super) fn assert_coarse(what: &str, text: &str) {
    if let Some(wait) = text.strip_prefix("retry_after_ms=") {
        let wait: u64 = wait.parse().expect("milliseconds");
        assert!(wait <= 30_000, "{what}: {text}");
        return;
    }
    let word = text.strip_prefix("invalid peer certificate: ");
    let word = word.unwrap_or(text);
    let letters = |word: &str| word.chars().all(|letter| letter.is_ascii_alphabetic());
    let known = [
        "",
        "peer sent no certificates",
        "peer doesn't support any known protocol",
    ];
    assert!(letters(word) || known.contains(&word), "{what}: {text:?}");
}

/// Returns the refusal that a peer should see for `code`, including the reason text.
pub(super) fn told(code: CloseCode) -> Refused {
    let text = match code.class() {
        CloseClass::RetryAfter => "retry_after_ms=1000",
        _ => "",
    };
    Refused::Code(u64::from(code.to_wire()), text.to_owned())
}

/// Runs all cases sequentially, and fails at the end if any of them failed.
pub(super) async fn all<R>(rows: impl Iterator<Item = R>)
where
    R: Future<Output = ()> + Send + 'static,
{
    let mut failed = 0;
    for row in rows {
        // A failing case has already printed its panic message.
        failed += u32::from(tokio::spawn(row).await.is_err());
    }
    assert_eq!(failed, 0, "rows have failed");
}
