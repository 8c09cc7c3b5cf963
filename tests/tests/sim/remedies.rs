//! Follows the operator procedures in SECURITY.md exactly as written.

use quicraft_certs::{Authority, CredentialSettings, CredentialStore, IssuedNode, Serial};
use quicraft_tests::directory::copied;
use quicraft_transport::internal::limits::ANCESTORS_MAX;
use quicraft_transport::{Incarnation, LinkStatus};
use tempfile::TempDir;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The node that has the problem. Node 1 is its peer.
const NODE: u64 = 2;

/// Starts a process as [`NODE`] in `directory`, with node 1 in its roster and its epoch advanced by
/// `starts` starts.
fn process(
    cluster: &SimCluster,
    credentials: &Arc<CredentialStore>,
    directory: &TempDir,
    starts: u64,
    at: std::net::SocketAddr,
) -> Transport {
    let incarnation = (0..starts).fold(Incarnation::unordered(), |before, _| {
        // The previous incarnation holds the directory lock.
        drop(before);
        Incarnation::persisted(directory.path()).expect("an incarnation")
    });
    let roster = Roster::closed();
    let one = RosterEntry::new(node_id(1), vec![cluster.address(1).into()]);
    roster.insert(one).unwrap();
    Transport::builder(Arc::clone(credentials))
        .incarnation(incarnation)
        .config(cluster.spec.transport.clone())
        .roster(roster)
        .abstract_socket(cluster.switch.socket(at), cluster.switch.runtime())
        .start()
        .unwrap()
}

async fn refused(node: &SimNode, code: CloseCode) {
    let refused = node.event(|event| {
        matches!(event, Event::Refused { peer, code: said, .. }
            if peer.get() == NODE && *said == code)
    });
    refused.await;
}

/// Waits until node 1 has a link to the incarnation `run`.
async fn linked(one: &SimNode, run: &Transport) {
    let boot = Some(run.boot());
    one.link_until(NODE, |link| {
        link.state == LinkState::Up && link.boot == boot
    })
    .await;
}

/// A disk restored from a backup has an older epoch.
/// Protocol rules A4, A10: the node is refused until an operator intervenes.
#[tokio::test(start_paused = true)]
async fn a_node_from_a_backup_is_refused_until_its_peers_forget_its_epochs() {
    let spec = SimSpec::new(2, 0, ROUND_TRIP);
    let mut cluster = SimCluster::start(spec).await;
    cluster.crash(NODE).await;
    cluster.restart(NODE).await;
    cluster.linked().await;
    assert_eq!(cluster.node(1).link(NODE).epoch, Some(2));
    cluster.crash(NODE).await;

    let at = cluster.address(NODE);
    let directory = TempDir::new().unwrap();
    let restored = process(&cluster, &cluster.credentials(NODE), &directory, 1, at);
    // Make the directory unwritable, so that the node cannot store that it is behind.
    let moved = directory.path().with_extension("moved");
    std::fs::rename(directory.path(), &moved).expect("the directory is moved");
    let one = cluster.node(1);
    refused(one, CloseCode::StaleIncarnation).await;
    sleep(60 * SECOND).await;
    assert_eq!(one.link(NODE).links, 0, "the node is still refused");
    one.transport.forget_peer(node_id(NODE));
    one.transport.unpark(node_id(NODE));
    sleep(60 * SECOND).await;
    assert_eq!(one.link(NODE).links, 0, "the restore has not been stored");

    std::fs::rename(&moved, directory.path()).expect("the directory is moved back");
    linked(one, &restored).await;
    assert_eq!(one.link(NODE).epoch, Some(1));
}

/// Returns credentials for `issued` with a CRL that revokes `revoked`.
fn with_crl(
    issued: &IssuedNode,
    authority: &Authority,
    revoked: &[Serial],
) -> quicraft_certs::Credentials {
    let list = authority.crl(revoked).unwrap();
    issued
        .credentials_with(authority.root_pem(), &list, &CredentialSettings::default())
        .unwrap()
}

/// An attacker with the key of a stopped node is admitted, and can lock the real node out by using
/// a high epoch. After the operator revokes the certificate and forgets the peer, the attacker is
/// disconnected within a second and the real node reconnects.
/// Protocol rules A4, A9: a stolen key.
#[tokio::test(start_paused = true)]
async fn revoking_a_stolen_key_lets_the_real_node_return() {
    let mut cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    cluster.crash(NODE).await;
    let stolen = cluster.credentials(NODE);
    // The attacker has also copied the node's directory, because an empty one would be refused.
    let directory = copied(&cluster.host(NODE).directory);
    let starts = ANCESTORS_MAX as u64;
    let thief = process(&cluster, &stolen, &directory, starts, address(66));
    let one = cluster.node(1);
    linked(one, &thief).await;
    cluster.restart(NODE).await;
    let one = cluster.node(1);
    refused(one, CloseCode::StaleIncarnation).await;
    let parked = |link: &LinkStatus| matches!(link.state, LinkState::Parked(_));
    cluster.node(NODE).link_until(1, parked).await;

    let authority = &cluster.authority;
    let stolen = stolen.current().certificate().serial().clone();
    let own = authority.issue(node_id(1)).unwrap();
    let start = Instant::now();
    let replaced = one.transport.credentials().replace(with_crl(
        &own,
        authority,
        std::slice::from_ref(&stolen),
    ));
    replaced.unwrap();
    one.link_down(NODE).await;
    assert_below(start.elapsed(), SECOND);
    let close = one.link(NODE).last_close.unwrap();
    assert_eq!(close.code, Some(CloseCode::Revoked));

    one.transport.forget_peer(node_id(NODE));
    let renewed = authority.issue(node_id(NODE)).unwrap();
    let renewed = with_crl(&renewed, authority, &[stolen]);
    let node = cluster.node(NODE);
    node.transport.credentials().replace(renewed).unwrap();
    linked(one, &node.transport).await;
    sleep(10 * MS).await;
    assert!(
        thief.peer(node_id(1)).status().links == 0,
        "the thief is out"
    );
}
