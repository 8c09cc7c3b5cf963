//! How a node reacts to being refused: by each close code, by TLS alerts, and by packets that an
//! on-path attacker can forge.

use quicraft_transport::close::CloseClass;
use quinn::Connection;
use rustls::CertificateError;

use super::forge::node_params;
use super::impostor::{Impostor, Manners, greet, hear, welcome};
use super::judge::{CLAIMED, Judge, all, id};
use super::packets::{Closing, Forger};
use crate::*;

/// The delay before redialling after a fatal close code (PROTOCOL.md, C2).
const PARKED: Duration = Duration::from_secs(300);

/// Returns a node and a peer with a valid certificate that will refuse it.
async fn setup(change: impl FnOnce(&mut Manners)) -> (Judge, Impostor) {
    let judge = Judge::new().await;
    let mut manners = Manners::showing(judge.ours.issue(&node_params(), &[]));
    change(&mut manners);
    let refusing = Impostor::new(&judge.cluster.switch, address(2), &manners);
    (judge, refusing)
}

fn close(connection: &Connection, code: CloseCode, text: &str) {
    connection.close(code.to_wire().into(), text.as_bytes());
}

/// Accepts a dial and refuses it after the `Hello`.
async fn refuse(refusing: &Impostor, code: CloseCode, text: &str) {
    let connection = refusing.accept().await.expect("TLS");
    let _streams = hear(&connection).await.expect("a hello");
    close(&connection, code, text);
    within(refusing.idle()).await;
}

/// Asserts that the node reports the peer's refusal in an event, a metric and its status.
async fn assert_reported(judge: &mut Judge, what: &str, code: CloseCode) {
    let (peer, found, class) = judge
        .event(what, |event| match event {
            Event::RefusedByPeer { peer, code, class } => Some((*peer, *code, *class)),
            _ => None,
        })
        .await;
    assert_eq!(
        (peer, found, class),
        (id(CLAIMED), code, code.class()),
        "{what}"
    );
    assert_eq!(judge.refusals("peer", code.label()), 1, "{what}: counted");
    if code != CloseCode::Superseded {
        judge.shows_refusal(what, true, code.label());
    }
}

/// Returns whether the node dials within `limit`.
async fn dials_within(refusing: &Impostor, limit: Duration) -> bool {
    timeout(limit, refusing.next()).await.is_ok()
}

/// Checks that a dialer refused with `code` reacts according to the code's class.
async fn is_refused(code: &'static CloseCode) {
    let (code, what) = (*code, code.label());
    let (mut judge, refusing) = setup(|_| ()).await;
    judge.expects(true);
    refuse(&refusing, code, "").await;
    assert_reported(&mut judge, what, code).await;
    match code.class() {
        CloseClass::Fatal => parks(&mut judge, &refusing, code).await,
        CloseClass::RetryAfter => {
            let reason = waits(&mut judge, what, SECOND, SECOND * 2).await;
            assert!(reason.contains(code.label()), "{reason}");
            assert!(dials_within(&refusing, SECOND * 2).await, "{what}");
        }
        CloseClass::Retry => {
            let reason = waits(&mut judge, what, Duration::ZERO, SECOND).await;
            assert!(reason.contains(code.label()), "{reason}");
            assert!(dials_within(&refusing, SECOND).await, "{what}");
        }
        class => panic!("{class:?} is not in the table"),
    }
}

/// Checks that the node reports a fatal refusal and stops dialling until `PARKED` has elapsed or
/// `unpark` is called.
async fn parks(judge: &mut Judge, refusing: &Impostor, code: CloseCode) {
    let what = code.label();
    let parked = judge.event(what, |event| match event {
        Event::Parked { code, .. } => Some(*code),
        Event::DialFailed { .. } => panic!("{what}: not parked"),
        _ => None,
    });
    assert_eq!(parked.await, code, "{what}");
    let since = Instant::now();
    match judge.node().link(CLAIMED).state {
        LinkState::Parked(reason) => assert!(reason.contains(what), "{reason}"),
        other => panic!("{what}: {other:?}"),
    }
    assert!(
        !dials_within(refusing, PARKED - SECOND).await,
        "{what}: dialled"
    );
    let again = within(refusing.accept()).await.expect("TLS");
    let waited = since.elapsed();
    assert!(waited <= PARKED + SECOND, "{what}: {waited:?}");
    let _streams = hear(&again).await.expect("a hello");
    close(&again, code, "");
    // The node backs off again. This time, an operator ends the backoff.
    judge
        .event(what, |event| {
            matches!(event, Event::Parked { .. }).then_some(())
        })
        .await;
    judge.node().transport.unpark(id(CLAIMED));
    assert!(dials_within(refusing, 100 * MS).await, "{what}: unparked");
}

/// Asserts that the node schedules a retry between `from` and `to`, and returns the failure reason
/// shown in its status.
async fn waits(judge: &mut Judge, what: &str, from: Duration, to: Duration) -> String {
    let (reason, retry_in) = judge
        .event(what, |event| match event {
            Event::DialFailed {
                reason, retry_in, ..
            } => Some((reason.clone(), *retry_in)),
            Event::Parked { .. } => panic!("{what}: parked"),
            _ => None,
        })
        .await;
    assert!((from..=to).contains(&retry_in), "{what}: {retry_in:?}");
    assert_eq!(
        judge.node().link(CLAIMED).last_problem.as_ref(),
        Some(&reason),
        "{what}"
    );
    reason
}

/// Protocol rules C2, C4: each close code, sent to a dialer in response to its `Hello`.
#[tokio::test(start_paused = true)]
async fn a_dialer_acts_on_the_class_of_its_refusal() {
    all(CloseCode::ALL.iter().map(is_refused)).await;
}

/// Checks that an acceptor refused after its `Welcome` reports the refusal but does not change
/// state. Retrying is up to the dialer, and the acceptor's own dials would be refused separately.
async fn accepts_and_is_refused(code: &'static CloseCode) {
    let (code, what) = (*code, code.label());
    let (mut judge, refusing) = setup(|_| ()).await;
    judge.expects(false);
    judge.settled().await;
    let connection = refusing.dial(Judge::address()).await.expect("TLS");
    let (_send, mut recv) = greet(&connection, &RawHello::new(CLAIMED, 1).encode()).await;
    welcome(&mut recv).await;
    close(&connection, code, "");
    assert_reported(&mut judge, what, code).await;
    assert_eq!(judge.node().link(CLAIMED).state, LinkState::Idle, "{what}");
    judge.has_no_link(what);
}

/// Protocol rule C2: each close code, sent to an acceptor in response to its `Welcome`.
#[tokio::test(start_paused = true)]
async fn refused_acceptor_reports_the_refusal() {
    all(CloseCode::ALL.iter().map(accepts_and_is_refused)).await;
}

/// Protocol rules C2, C4: the peer chooses the retry delay, within bounds.
#[tokio::test(start_paused = true)]
async fn dialer_honours_the_requested_retry_delay() {
    for (text, wait) in [
        ("retry_after_ms=5000", 5 * SECOND),
        ("retry_after_ms=30000", 30 * SECOND),
        ("retry_after_ms=30001", 30 * SECOND),
        ("retry_after_ms=99999999999999999999", SECOND),
    ] {
        let (mut judge, refusing) = setup(|_| ()).await;
        judge.expects(true);
        refuse(&refusing, CloseCode::Busy, text).await;
        waits(&mut judge, text, wait, wait + SECOND).await;
    }
}

/// A peer cannot inject control characters or long text into the local status or log.
#[tokio::test(start_paused = true)]
async fn close_reason_from_a_peer_is_escaped_and_truncated() {
    let (mut judge, refusing) = setup(|_| ()).await;
    judge.expects(true);
    let connection = refusing.accept().await.expect("TLS");
    let _streams = hear(&connection).await.expect("a hello");
    let text = format!("\u{1b}[31m\nadmitted {}", "x".repeat(500));
    connection.close(4_711_u32.into(), text.as_bytes());
    let reason = judge.dial_failed("a text").await;
    assert!(
        reason.contains("4711") && reason.contains("admitted"),
        "{reason}"
    );
    assert!(
        !reason.contains(char::is_control) && reason.len() < 250,
        "{reason}"
    );
}

/// Checks the reaction to an acceptor that rejects the node's certificate. Such an alert could be
/// forged.
async fn is_refused_in_tls(error: &'static CertificateError) {
    let what = format!("{error:?}");
    let refuse_with = Some(error.clone());
    let (mut judge, refusing) = setup(|manners| manners.refuses = refuse_with).await;
    judge.expects(true);
    refusing.accept().await.expect_err("the peer refuses");
    judge.dial_failed(&what).await;
    assert_eq!(
        judge.node().link(CLAIMED).last_refusal,
        None,
        "{what}: the refusal is not authenticated"
    );
    // The node retries by itself.
    assert!(dials_within(&refusing, 2 * SECOND).await, "{what}");
}

/// The errors with which a verifier can reject a certificate.
const ERRORS: &[CertificateError] = &[
    CertificateError::BadEncoding,
    CertificateError::Expired,
    CertificateError::NotValidYet,
    CertificateError::Revoked,
    CertificateError::UnhandledCriticalExtension,
    CertificateError::UnknownIssuer,
    CertificateError::UnknownRevocationStatus,
    CertificateError::BadSignature,
    CertificateError::InvalidPurpose,
    CertificateError::ApplicationVerificationFailure,
];

/// Protocol rule C3: every kind of alert that a verifier can cause.
#[tokio::test(start_paused = true)]
async fn tls_alert_is_not_treated_as_fatal() {
    all(ERRORS.iter().map(is_refused_in_tls)).await;
}

/// Protocol rule C3: one peer uses a different ALPN protocol, and another refuses all connections.
#[tokio::test(start_paused = true)]
async fn alpn_mismatch_and_connection_refusal_are_not_fatal() {
    let (mut judge, refusing) = setup(|manners| manners.alpn = vec![b"quicraft/9".to_vec()]).await;
    judge.expects(true);
    refusing.accept().await.expect_err("another protocol");
    judge.dial_failed("another ALPN").await;
    let (mut judge, refusing) = setup(|_| ()).await;
    judge.expects(true);
    refusing.incoming().await.refuse();
    // The refusal says nothing about this node, so it retries soon.
    waits(&mut judge, "refused", Duration::ZERO, SECOND).await;
    assert!(dials_within(&refusing, SECOND).await);
}

/// Checks the reaction to an on-path attacker that responds to the Initial packet in the peer's
/// place. Anyone can derive the keys for Initial packets.
async fn is_forged(closing: Closing) {
    let what = format!("{closing:?}");
    let mut judge = Judge::new().await;
    let forger = Forger::new(&judge.cluster.switch, address(2));
    judge.expects(true);
    forger.answer(closing).await;
    let reason = judge.dial_failed(&what).await;
    assert!(reason.starts_with("closed by the peer"), "{what}: {reason}");
    let link = judge.node().link(CLAIMED);
    assert_eq!(link.last_refusal, None, "{what}: it was not the peer");
    assert!(
        timeout(2 * SECOND, forger.seen()).await.is_ok(),
        "{what}: dialled again"
    );
}

/// Protocol rule C3: no forged Initial packet is treated as fatal, even if it carries a close code.
#[tokio::test(start_paused = true)]
async fn forged_initial_packet_is_not_treated_as_fatal() {
    let codes = CloseCode::ALL.iter();
    let codes = codes.map(|code| Closing::Application(code.to_wire()));
    // The transport error codes of RFC 9000, section 20.1, and some TLS alerts.
    let alerts = [40, 42, 44, 48, 49, 80, 116, 120].map(|alert| 0x100 + alert);
    let errors = (0..=0x10).chain(alerts).map(Closing::Transport);
    all(codes.chain(errors).map(is_forged)).await;
}

/// Protocol rule C3: the same holds for a forged packet that arrives after TLS but before the
/// Initial keys are discarded. An on-path attacker can deliver it together with the acceptor's last
/// TLS packet.
#[tokio::test(start_paused = true)]
async fn forged_packet_after_tls_is_not_treated_as_fatal() {
    let mut reasons = Vec::new();
    for datagrams in 1..=6 {
        let what = format!("after {datagrams} datagrams");
        let mut judge = Judge::new().await;
        let good = Manners::showing(judge.ours.issue(&node_params(), &[]));
        let switch = &judge.cluster.switch;
        let acceptor = Impostor::new(switch, address(3), &good);
        let forger = Forger::new(switch, address(2));
        let removed = Closing::Application(CloseCode::Removed.to_wire());
        let between = tokio::spawn(forger.stand_between(address(3), datagrams, removed));
        let accepting = tokio::spawn(async move {
            // The acceptor never responds to the `Hello`, so every dial eventually fails.
            let accepted = acceptor.accept().await;
            within(acceptor.idle()).await;
            accepted.is_ok()
        });
        judge.expects(true);
        reasons.push(judge.dial_failed(&what).await);
        between.abort();
        accepting.abort();
    }
    let seen = |part: &str| reasons.iter().any(|reason| reason.contains(part));
    assert!(seen("REMOVED"), "inside TLS: {reasons:?}");
    assert!(seen("before TLS was confirmed"), "after TLS: {reasons:?}");
    assert!(seen("HELLO_TIMEOUT"), "too late: {reasons:?}");
}

/// Checks that the node reports the alert from a dialer that rejects its certificate.
async fn accepts_and_is_refused_in_tls(error: &'static CertificateError) {
    let what = format!("{error:?}");
    let refuse_with = Some(error.clone());
    let (mut judge, refusing) = setup(|manners| manners.refuses = refuse_with).await;
    judge.expects(false);
    judge.settled().await;
    refusing
        .dial(Judge::address())
        .await
        .expect_err("the peer refuses");
    let reason = judge.handshake_failed(&what).await;
    assert!(reason.starts_with("closed by the peer"), "{what}: {reason}");
    assert_eq!(judge.node().link(CLAIMED).state, LinkState::Idle, "{what}");
    judge.has_no_link(&what);
}

/// Protocol rule C3: the same alerts, sent by a dialer.
#[tokio::test(start_paused = true)]
async fn an_alert_of_a_dialer_changes_nothing() {
    all(ERRORS.iter().map(accepts_and_is_refused_in_tls)).await;
}
