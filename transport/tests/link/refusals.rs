//! Tests how a refusal reaches the dialer when both ends run on several threads.

use quicraft_transport::Event;
use quicraft_transport::close::CloseCode;

use super::*;

/// Protocol rule C4: the dialer must see the close code, not the end of the handshake stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn dialer_always_receives_the_close_code() {
    let authority = Authority::new(ClusterName::new("refusals.example").unwrap()).unwrap();
    // The node with the smaller ID dials without a delay.
    let acceptor = start(&authority, 200);
    for node in 1..200 {
        let dialer = start(&authority, node);
        let mut events = dialer.events();
        introduce(&dialer, &acceptor);
        let _need = dialer.handle().peer(acceptor.node_id()).keep_link();
        let refused = async {
            loop {
                match events.recv().await.unwrap() {
                    Event::RefusedByPeer { code, .. } => return code,
                    Event::Refused { code, detail, .. } => panic!("dial {node}: {code}: {detail}"),
                    _ => {}
                }
            }
        };
        let code = timeout(LIMIT, refused).await.unwrap();
        assert_eq!(code, CloseCode::NotMember);
    }
}
