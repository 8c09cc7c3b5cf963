//! Changing credentials while links are up. A peer that is no longer trusted is disconnected within
//! a second, and a rotation fails no call.

use quicraft_certs::internal::{AuthorityOptions, CRL_NOTICE};
use quicraft_certs::{
    Authority, CredentialSettings, CredentialStore, Credentials, CrlStage, IssuedNode, Serial,
    UnixTime, WallClock,
};
use quicraft_transport::LinkStatus;

use crate::*;

/// Returns credentials for `issued` that trust `roots` and treat the serial numbers in `revoked` as
/// revoked.
fn trusting(issued: &IssuedNode, roots: &[&Authority], revoked: &[Serial]) -> Credentials {
    let bundle: String = roots.iter().map(|root| root.root_pem()).collect();
    let crls = roots
        .iter()
        .filter(|_| !revoked.is_empty())
        .map(|root| root.crl(revoked).unwrap());
    let crls: String = crls.collect();
    issued
        .credentials_with(&bundle, &crls, &CredentialSettings::default())
        .unwrap()
}

fn replace(node: &SimNode, credentials: Credentials) {
    let store = node.transport.credentials();
    store.replace(credentials).unwrap();
}

/// Waits until `node` has no link to `other`, and returns the time elapsed since `since`.
async fn gone(node: &SimNode, other: u64, since: Instant) -> Duration {
    node.link_down(other).await;
    since.elapsed()
}

/// Protocol rule C1: a revoked peer receives `REVOKED` and waits for new credentials.
#[tokio::test(start_paused = true)]
async fn a_revoked_peer_loses_its_link_and_returns_with_a_new_certificate() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 10 * MS)).await;
    let (one, two) = (cluster.node(1), cluster.node(2));
    let shown = two.transport.credentials().current();
    let serial = shown.certificate().serial().clone();
    let own = cluster.authority.issue(node_id(1)).unwrap();
    let mut told = two.transport.events();
    let start = Instant::now();
    replace(one, trusting(&own, &[&cluster.authority], &[serial]));
    assert!(gone(one, 2, start).await < SECOND);
    let parked = |link: &LinkStatus| matches!(link.state, LinkState::Parked(_));
    two.link_until(1, parked).await;
    assert_below(start.elapsed(), SECOND);
    let close = two.link(1).last_close.unwrap();
    assert_eq!(close.code, Some(CloseCode::Revoked));
    // The revoked node emits an event, so that the problem is visible there too.
    let mut parked = std::iter::from_fn(|| told.try_recv().ok());
    let expected = Event::Parked {
        peer: node_id(1),
        code: CloseCode::Revoked,
    };
    assert!(parked.any(|event| event == expected));
    // The node stays disconnected: TLS refuses it, and it is backing off.
    sleep(5 * SECOND).await;
    assert_eq!((one.link(2).links, two.link(1).links), (0, 0));
    let renewed = cluster.authority.issue(node_id(2)).unwrap();
    let start = Instant::now();
    replace(two, trusting(&renewed, &[&cluster.authority], &[]));
    two.link_up(1).await;
    assert_below(start.elapsed(), SECOND);
}

/// A peer with a node's key could start a handshake and delay its last message until the existing
/// links have been revalidated. It is still refused, and displaces no other connection.
/// Protocol rule A9: the conditions for admission must continue to hold.
#[tokio::test(start_paused = true)]
async fn pending_handshake_is_refused_after_trust_changes() {
    for code in [CloseCode::Revoked, CloseCode::Untrusted] {
        let mut cluster = SimCluster::start_unlinked(SimSpec::new(2, 0, 10 * MS)).await;
        cluster.crash(2).await;
        let stolen = cluster.credentials(2);
        let thief = Stranger::new(&cluster.switch, address(99), &stolen);
        let hello = RawHello::new(2, 1).encode();
        let (connection, mut send, mut recv) = thief.say(address(1), &hello).await;
        let mut welcome = [0; 8];
        recv.read_exact(&mut welcome).await.unwrap();
        let one = cluster.node(1);
        let old = &cluster.authority;
        if code == CloseCode::Revoked {
            let own = old.issue(node_id(1)).unwrap();
            let serial = stolen.current().certificate().serial().clone();
            replace(one, trusting(&own, &[old], &[serial]));
        } else {
            let new = Authority::new(old.cluster().clone()).unwrap();
            let own = new.issue(node_id(1)).unwrap();
            replace(one, trusting(&own, &[&new], &[]));
        }
        // Wait until existing links are revalidated, but not long enough for the handshake to time
        // out.
        sleep(SECOND).await;
        send.write_all(&confirm(1)).await.unwrap();
        let closed = CloseCode::from_wire(Stranger::closed(&connection).await);
        assert_eq!(closed, Some(code));
        assert_eq!(one.link(2).links_total, 0, "{code}");
    }
}

/// Returns two unlinked nodes and the manual wall clock that they use.
async fn by_clock() -> (SimCluster, WallClock) {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    let clock = WallClock::manual(now);
    let spec = SimSpec::new(2, 0, 10 * MS).by_clock(clock.clone());
    (SimCluster::start_unlinked(spec).await, clock)
}

/// Asserts that the link from `one` to node 2 is still up at Unix time `ends`, and closes within a
/// second once that time has passed.
async fn expires_at(one: &SimNode, clock: &WallClock, ends: u64) {
    clock.set(UnixTime::since_unix_epoch(Duration::from_secs(ends)));
    sleep(2 * SECOND).await;
    assert_eq!(one.link(2).links, 1, "the last second is valid");
    clock.advance(SECOND);
    let start = Instant::now();
    assert!(gone(one, 2, start).await < SECOND);
    let close = one.link(2).last_close.unwrap();
    assert_eq!(close.code, Some(CloseCode::CertificateExpired));
}

/// Protocol rule C1: `CERTIFICATE_EXPIRED`.
#[tokio::test(start_paused = true)]
async fn an_expired_peer_loses_its_link_within_a_second() {
    let (cluster, clock) = by_clock().await;
    cluster.linked().await;
    let one = cluster.node(1);
    let ends = one.link(2).certificate_ends.unwrap();
    expires_at(one, &clock, ends).await;
}

/// Returns a second CA for the cluster that expires in a day, long before the certificates that it
/// issues.
fn ending_authority(cluster: &SimCluster) -> Authority {
    let mut options = AuthorityOptions::default();
    options.clock = cluster.spec.clock.clone();
    let ends = options.clock.now().as_secs() + 86_400;
    options.not_after = Some(UnixTime::since_unix_epoch(Duration::from_secs(ends)));
    let name = cluster.authority.cluster().clone();
    Authority::with_options(name, options).unwrap()
}

/// Returns new credentials for `node`, issued by `issuer` and validated against the cluster's
/// clock.
fn issued_by(
    issuer: &Authority,
    node: u64,
    cluster: &SimCluster,
    roots: &[&Authority],
) -> Credentials {
    let bundle: String = roots.iter().map(|root| root.root_pem()).collect();
    let mut settings = CredentialSettings::default();
    settings.clock = cluster.spec.clock.clone();
    let issued = issuer.issue(node_id(node)).unwrap();
    issued.credentials_with(&bundle, "", &settings).unwrap()
}

/// The peer's own certificate is still valid for months.
/// Protocol rule A9: a CA in the chain has expired.
#[tokio::test(start_paused = true)]
async fn peer_with_an_expired_ca_loses_its_link_within_a_second() {
    let (cluster, clock) = by_clock().await;
    cluster.linked().await;
    let (one, old, ending) = (
        cluster.node(1),
        &cluster.authority,
        ending_authority(&cluster),
    );
    let roots = [old, &ending];
    replace(one, issued_by(old, 1, &cluster, &roots));
    let shown = issued_by(&ending, 2, &cluster, &roots);
    let serial = shown.certificate().serial().clone();
    replace(cluster.node(2), shown);
    one.link_until(2, |link| {
        let certificate = link.certificate.as_ref();
        certificate.is_some_and(|certificate| *certificate.serial() == serial)
    })
    .await;
    expires_at(one, &clock, ending.not_after()).await;
}

/// Protocol rule A9: a handshake that started before the CA expired is refused when it would become
/// the link.
#[tokio::test(start_paused = true)]
async fn pending_handshake_is_refused_after_its_ca_expires() {
    let (mut cluster, clock) = by_clock().await;
    cluster.crash(2).await;
    let (one, old, ending) = (
        cluster.node(1),
        &cluster.authority,
        ending_authority(&cluster),
    );
    let roots = [old, &ending];
    replace(one, issued_by(old, 1, &cluster, &roots));
    let credentials = CredentialStore::new(issued_by(&ending, 2, &cluster, &roots));
    let late = Stranger::new(&cluster.switch, address(99), &credentials);
    let hello = RawHello::new(2, 1).encode();
    let (connection, mut send, mut recv) = late.say(address(1), &hello).await;
    let mut welcome = [0; 8];
    recv.read_exact(&mut welcome).await.unwrap();
    clock.advance(2 * 86_400 * SECOND);
    // Wait until existing links are revalidated, but not long enough for the handshake to time out.
    sleep(SECOND).await;
    send.write_all(&confirm(1)).await.unwrap();
    let closed = CloseCode::from_wire(Stranger::closed(&connection).await);
    assert_eq!(closed, Some(CloseCode::CertificateExpired));
    assert_eq!(one.link(2).links_total, 0);
}

/// An event is emitted when a CRL is about to expire, when it expires, and when new connections
/// start being refused. Existing links stay up.
/// Protocol rule A9: a stale CRL closes no link.
#[tokio::test(start_paused = true)]
async fn expiring_crl_emits_events_and_closes_no_link() {
    let (cluster, clock) = by_clock().await;
    cluster.linked().await;
    let one = cluster.node(1);
    let own = cluster.authority.issue(node_id(1)).unwrap();
    let root = &cluster.authority;
    let with_crl = |next_update: u64| {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let list = root.crl_with(&[], clock.now(), at(next_update));
        let list = list.unwrap();
        let mut settings = CredentialSettings::default();
        settings.clock = clock.clone();
        own.credentials_with(root.root_pem(), &list, &settings)
            .unwrap()
    };
    let ends = clock.now().as_secs() + 7 * 86_400;
    let mut events = one.transport.events();
    replace(one, with_crl(ends));
    let mut stages = async || {
        sleep(SECOND).await;
        let told = std::iter::from_fn(|| events.try_recv().ok());
        let told = told.filter_map(|event| match event {
            Event::CrlDue {
                next_update, stage, ..
            } => Some((next_update, stage)),
            _ => None,
        });
        told.collect::<Vec<_>>()
    };
    let notice = ends - CRL_NOTICE.as_secs();
    let grace = CredentialSettings::default().limits.crl_grace.as_secs();
    let table = [
        (notice - 1, None),
        (notice, Some(CrlStage::Near)),
        (ends - 1, None),
        (ends, Some(CrlStage::Stale)),
        (ends + grace - 1, None),
        (ends + grace, Some(CrlStage::Refusing)),
    ];
    for (now, stage) in table {
        clock.set(UnixTime::since_unix_epoch(Duration::from_secs(now)));
        let expected: Vec<_> = stage.map(|stage| (ends, stage)).into_iter().collect();
        assert_eq!(stages().await, expected, "at {now}");
        assert_eq!(stages().await, [], "once");
    }
    let linked = one.link(2).links_total;
    one.transport.renew_link(node_id(2));
    sleep(SECOND).await;
    let link = one.link(2);
    assert_eq!((link.links, link.links_total), (1, linked), "no new link");
    replace(one, with_crl(ends + 30 * 86_400));
    one.transport.renew_link(node_id(2));
    one.link_until(2, |link| link.links_total > linked).await;
    assert_eq!(stages().await, []);
}

/// Protocol rule A9: the peer's key differs from the newly pinned key.
#[tokio::test(start_paused = true)]
async fn a_peer_with_another_key_than_the_pin_loses_its_link() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 10 * MS)).await;
    let one = cluster.node(1);
    let entry = one.transport.roster().get(node_id(2)).unwrap();
    let key = cluster.node(2).transport.credentials().current();
    let pinned = entry.clone().pinned(key.certificate().key_hash());
    one.transport.roster().insert(pinned).unwrap();
    sleep(SECOND).await;
    assert_eq!(one.link(2).links_total, 1, "the peer has the pinned key");
    let foreign = RosterEntry::new(node_id(2), entry.addresses).pinned([7; 32]);
    let start = Instant::now();
    one.transport.roster().insert(foreign).unwrap();
    assert!(gone(one, 2, start).await < SECOND);
    let close = one.link(2).last_close.unwrap();
    assert_eq!(close.code, Some(CloseCode::KeyNotPinned));
}

/// Makes a call from `from` to `to` every 20 ms, and asserts that none fails.
async fn calls(from: &SimNode, to: u64, count: u32) {
    let calls = (0..count).map(|number| async move {
        sleep(number * 20 * MS).await;
        let lane = [CallLane::Control, CallLane::Call][number as usize % 2];
        let body = Bytes::from(format!("{} to {to}: {number}", from.id));
        // Half of the calls are still running when the next ones start.
        let method = u16::from(number % 4 > 1) * 50;
        let answer = from.call(to, lane, ECHO, method, body.clone(), LIMIT).await;
        assert_eq!(answer.unwrap(), body);
    });
    join_all(calls).await;
}

/// Rotates the leaf certificates, then the CA with an overlap period, while all nodes call each
/// other.
#[tokio::test(start_paused = true)]
async fn a_rotation_loses_no_call() {
    let cluster = SimCluster::start(SimSpec::new(3, 0, 10 * MS)).await;
    let serving: Vec<_> = cluster
        .nodes()
        .map(|node| node.transport.register(ECHO, Arc::new(Sink::new(1))))
        .collect();
    let before: Vec<_> = cluster.nodes().map(link_ids).collect();
    let rotating = async {
        let old = &cluster.authority;
        sleep(SECOND).await;
        rotate(&cluster, old, &[old]).await;
        let leaf: Vec<_> = cluster.nodes().map(link_ids).collect();
        assert!(
            before
                .iter()
                .zip(&leaf)
                .all(|(before, after)| before != after)
        );
        let new = Authority::new(old.cluster().clone()).unwrap();
        rotate(&cluster, old, &[old, &new]).await;
        rotate(&cluster, &new, &[old, &new]).await;
        rotate(&cluster, &new, &[&new]).await;
    };
    let pairs = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
    let calling = pairs.map(|(from, to)| calls(cluster.node(from), to, 2_500));
    tokio::join!(rotating, join_all(calling));
    for node in cluster.nodes() {
        for link in node.transport.status() {
            assert_eq!((link.links, link.links_max), (1, 1), "{link:?}");
        }
    }
    drop(serving);
}

/// Gives every node a certificate from `issuer` and the trust anchors `roots`, then waits until
/// every link has been renewed.
async fn rotate(cluster: &SimCluster, issuer: &Authority, roots: &[&Authority]) {
    let before: Vec<_> = cluster.nodes().map(link_ids).collect();
    for node in cluster.nodes() {
        let issued = issuer.issue(node_id(node.id)).unwrap();
        replace(node, trusting(&issued, roots, &[]));
    }
    let renewed = async {
        for (node, before) in cluster.nodes().zip(before) {
            for (peer, old) in before {
                node.link_until(peer, |link| link.link_id.is_some_and(|id| Some(id) != old))
                    .await;
            }
        }
        // Give both ends of each link time to renew it.
        sleep(6 * SECOND).await;
    };
    within(renewed).await;
}

fn link_ids(node: &SimNode) -> Vec<(u64, Option<u128>)> {
    let status = node.transport.status();
    let links = status.iter().map(|link| (link.peer.get(), link.link_id));
    links.collect()
}

/// Protocol rule A3: with `pin_first_key`, only the first key that a peer presents is accepted.
#[tokio::test(start_paused = true)]
async fn the_first_key_of_a_peer_is_pinned() {
    let mut spec = SimSpec::new(2, 0, 10 * MS);
    spec.transport.pin_first_key = true;
    let cluster = SimCluster::start(spec).await;
    let (one, two) = (cluster.node(1), cluster.node(2));
    let key = two.transport.credentials().current();
    let pin = |node: &SimNode| node.transport.roster().get(node_id(2)).unwrap().pin;
    assert_eq!(pin(one), Some(key.certificate().key_hash()));
    // The same node ID with a different key is refused until the operator pins the new key.
    let other = cluster.authority.issue(node_id(2)).unwrap();
    let credentials = trusting(&other, &[&cluster.authority], &[]);
    let hash = credentials.certificate().key_hash();
    let mut events = one.transport.events();
    replace(two, credentials);
    two.transport.renew_link(node_id(1));
    assert_eq!(
        next_refusal(&mut events).await,
        (2, CloseCode::KeyNotPinned)
    );
    let entry = one.transport.roster().get(node_id(2)).unwrap();
    let inserted = one.transport.roster().insert(entry.pinned(hash));
    inserted.unwrap();
    two.transport.unpark(node_id(1));
    let renewed = |link: &LinkStatus| link.state == LinkState::Up && link.links_total > 1;
    one.link_until(2, renewed).await;
}

/// Writing new credential files rotates the credentials. Invalid files leave the current ones in
/// place.
#[tokio::test(start_paused = true)]
async fn credentials_follow_their_files() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 10 * MS)).await;
    let two = cluster.node(2);
    let directory = tempfile::tempdir().unwrap();
    let issue = || cluster.authority.issue(node_id(2)).unwrap();
    let first = directory.path().join("first");
    let files = issue().write(&first).unwrap();
    let mut events = two.transport.events();
    let settings = CredentialSettings::default();
    two.transport.follow_credentials(files.clone(), settings);
    let mut told = async || loop {
        if let Event::CredentialsRead { problem } = events.recv().await.unwrap() {
            return problem;
        }
    };
    // The files differ from the node's initial credentials, so they are loaded, but only once.
    assert_eq!(within(told()).await, None);
    let before = two.transport.credentials().generation();
    assert_eq!(before, 2);
    sleep(5 * SECOND).await;
    std::fs::write(&files.cert, "no certificate").unwrap();
    let problem = within(told()).await;
    assert!(problem.expect("a problem").contains("node-2.crt"));
    assert_eq!(two.transport.credentials().generation(), before);
    let renewed = issue().write(&directory.path().join("second")).unwrap();
    std::fs::copy(&renewed.key, &files.key).unwrap();
    std::fs::copy(&renewed.cert, &files.cert).unwrap();
    assert_eq!(within(told()).await, None);
    assert_eq!(two.transport.credentials().generation(), before + 1);
}

/// Protocol rule C1: replacing the CRL file is enough to revoke a peer.
#[tokio::test(start_paused = true)]
async fn a_peer_revoked_in_the_crl_file_loses_its_link_within_a_second() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 10 * MS)).await;
    let (one, two) = (cluster.node(1), cluster.node(2));
    let directory = tempfile::tempdir().unwrap();
    let crl = directory.path().join("crl.pem");
    let revoke = |serials: &[Serial]| {
        let text = cluster.authority.crl(serials).unwrap();
        std::fs::write(&crl, text).unwrap();
    };
    revoke(&[]);
    let issued = cluster.authority.issue(node_id(1)).unwrap();
    let files = issued.write(directory.path()).unwrap();
    let settings = CredentialSettings::default();
    one.transport
        .follow_credentials(files.with_crl(&crl), settings);
    sleep(5 * SECOND).await;
    assert_eq!(one.link(2).state, LinkState::Up);
    let revoked = two.transport.credentials().current();
    revoke(&[revoked.certificate().serial().clone()]);
    assert!(gone(one, 2, Instant::now()).await < SECOND);
}
