//! Every task that a transport spawns ends with that transport.

use tokio::runtime::Handle;

use crate::*;

fn alive() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

/// Both transports are dropped while they have a link, an append session and a snapshot transfer.
#[tokio::test(start_paused = true)]
async fn dropping_the_transport_ends_all_its_tasks() {
    // The switch has its own task.
    let before = alive() + 1;
    let mut cluster = SimCluster::start(SimSpec::new(2, 0, 10 * MS)).await;
    let (one, two) = (cluster.take(1), cluster.take(2));
    let serving = two
        .transport
        .register(ECHO, std::sync::Arc::new(Sink::new(1_000_000)))
        .unwrap();
    let peer = one.peer(2);
    let (mut sender, mut receiver) = peer.append_stream(ECHO, 0, LIMIT);
    sender.send("a request".into()).await.unwrap();
    receiver.next().await.unwrap().unwrap();
    let transfer = send_zeros(peer.clone(), ECHO, 50_000_000, LIMIT);
    let cut = timeout(SECOND, transfer).await;
    assert!(cut.is_err(), "the transfer should still be in flight");
    assert!(alive() > before + 4, "{} tasks", alive());
    drop((one, two));
    until!(alive() <= before);
    // Leftover handles keep the data directories locked. Dropping them releases the locks.
    drop((serving, sender, receiver, peer));
    cluster.restart(1).await;
    cluster.restart(2).await;
    cluster.linked().await;
}

/// A shutdown lets an in-flight call finish, notifies the peers immediately, and joins all tasks.
/// Protocol rule L4: going away.
#[tokio::test(start_paused = true)]
async fn graceful_shutdown_notifies_the_peers() {
    let mut cluster = SimCluster::start(SimSpec::new(3, 0, 10 * MS)).await;
    let leaving = cluster.take(3);
    let echo = std::sync::Arc::new(Sink::new(1));
    let serving = cluster.node(1).transport.register(ECHO, echo).unwrap();
    let watchers: Vec<_> = cluster
        .nodes()
        .map(|node| node.transport.events())
        .collect();
    let peer = leaving.peer(1);
    let in_flight = peer.call(
        CallLane::Call,
        Request::new(ECHO, 500, "x".into()),
        Instant::now() + LIMIT,
    );
    let start = Instant::now();
    let (answer, report) = tokio::join!(in_flight, async {
        // The call was polled first, so it is already in flight.
        leaving.transport.shutdown(Duration::from_secs(5)).await
    });
    answer.expect("a call in flight may end");
    assert_below(start.elapsed(), SECOND);
    assert!(report.tasks_ended, "{report:?}");
    assert_eq!((report.links_closed, report.calls_cut), (2, 0));
    drop(serving);
    for (node, mut events) in cluster.nodes().zip(watchers) {
        let mut seen = Vec::new();
        while let Ok(event) = events.try_recv() {
            match event {
                Event::GoingAway { peer } => seen.push((peer.get(), None)),
                Event::LinkDown { peer, code, .. } => seen.push((peer.get(), code)),
                _ => {}
            }
        }
        let shutdown = Some(quicraft_transport::close::CloseCode::Shutdown);
        assert_eq!(seen, [(3, None), (3, shutdown)], "node {}", node.id);
        assert_ne!(node.link(3).state, LinkState::Up);
        let refused = node
            .call(3, CallLane::Control, ECHO, 0, "x", 5_000 * MS)
            .await;
        assert!(refused.is_err());
    }
}
