//! Tests how a refusal reaches the dialer when both ends run on several threads.

use std::cell::Cell;

use quicraft_transport::Event;
use quicraft_transport::close::CloseCode;
use tracing::subscriber::{DefaultGuard, set_default};

use super::*;

/// Gives this thread a slow log. While the acceptor logs a refusal, another thread can then send
/// whatever the acceptor has queued so far.
fn log_slowly() {
    thread_local!(static GUARD: Cell<Option<DefaultGuard>> = const { Cell::new(None) });
    let subscriber = tracing_subscriber::fmt().with_writer(|| {
        std::thread::park_timeout(Duration::from_millis(5));
        io::sink()
    });
    GUARD.set(Some(set_default(subscriber.finish())));
}

/// Dials `acceptor` as the unknown node `node`, and returns the close code that the dialer sees.
async fn refusal(authority: &Authority, acceptor: &Transport, node: u64) -> CloseCode {
    let dialer = start(authority, node);
    let mut events = dialer.events();
    introduce(&dialer, acceptor);
    let _need = dialer.handle().peer(acceptor.node_id()).keep_link();
    loop {
        match events.recv().await.unwrap() {
            Event::RefusedByPeer { code, .. } | Event::Refused { code, .. } => return code,
            _ => {}
        }
    }
}

/// Protocol rule C4: the dialer must see the close code, not the end of the handshake stream.
#[test]
fn dialer_always_receives_the_close_code() {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let builder = builder.worker_threads(4).on_thread_start(log_slowly);
    builder.enable_all().build().unwrap().block_on(async {
        let authority = authority();
        // The node with the smaller ID dials without a delay.
        let acceptor = start(&authority, 300);
        for node in 1..300 {
            let code = timeout(LIMIT, refusal(&authority, &acceptor, node)).await;
            assert_eq!(code.unwrap(), CloseCode::NotMember, "dial {node}");
        }
    });
}
