//! Tests dials through a NAT that has a stale entry for the listening port.

use tokio::net::UdpSocket;

use super::*;

/// Relays datagrams between `server` and its clients, except those from `stale`.
async fn relay(socket: UdpSocket, server: SocketAddr, stale: SocketAddr) {
    let (mut buffer, mut client) = (vec![0; 65_536], None);
    while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
        let to = match from {
            _ if from == stale => None,
            _ if from == server => client,
            _ => {
                client = Some(from);
                Some(server)
            }
        };
        if let Some(to) = to {
            drop(socket.send_to(&buffer[..length], to).await);
        }
    }
}

#[tokio::test]
async fn node_connects_from_a_spare_port_and_releases_it() {
    let authority = authority();
    let (one, two) = (start(&authority, 1), start(&authority, 2));
    let _serving = two.register(GROUP, Arc::new(Echo)).unwrap();
    let nat = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    let translated = vec![nat.local_addr().unwrap().into()];
    let [stale, server] = [&one, &two].map(|node| node.local_addr().unwrap());
    tokio::spawn(relay(nat, server, stale));
    let entries = [(&two, 1, Vec::new()), (&one, 2, translated)];
    for (node, peer, addresses) in entries {
        let entry = RosterEntry::new(id(peer), addresses);
        node.roster().insert(entry).unwrap();
    }
    up(&one, 2).await;
    let response = call(&one, 2, CallLane::Call, 0, Bytes::from("hello")).await;
    assert_eq!(response.unwrap(), "hello");
    let report = one.shutdown(LIMIT).await;
    assert!(report.tasks_ended, "{report:?}");
}
