//! Tests of the routes for keys, status and health.

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use futures_util::FutureExt as _;
use openraft::RaftMetrics;
use quicraft_examples::kv::TypeConfig;
use quicraft_examples::kv::http::router;
use quicraft_examples::kv::shard::group_of;
use quicraft_examples::kv::store::limits::{KEY_BYTES, VALUE_BYTES};
use quicraft_manager::GroupOperations as _;
use reqwest::header::RETRY_AFTER;
use reqwest::{Method, StatusCode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower_service::Service as _;

use super::{Front, GROUPS, OnePeer, REQUESTS, WAIT, Wires, check_error, json, settle};
use crate::support::{CLUSTER, LONG};

/// HTTP/2 lets many requests share one connection.
#[tokio::test]
async fn http_2_with_prior_knowledge_is_supported() {
    let front = Front::start(&[], 30_000).await.with_leaders().await;
    let stream = TcpStream::connect(front.url.strip_prefix("http://").unwrap());
    let (sender, connection) = h2::client::handshake(stream.await.unwrap()).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut sender = sender.ready().await.unwrap();
    let request = Request::put(format!("{}/kv/a", front.url));
    let (answer, mut body) = sender
        .send_request(request.body(()).unwrap(), false)
        .unwrap();
    body.send_data("one".into(), true).unwrap();
    assert_eq!(answer.await.unwrap().status(), StatusCode::OK);
    let read = front.get("/kv/a").await;
    assert_eq!(read.bytes().await.unwrap(), "one");
    drop((sender, body));
    connection.await.unwrap().unwrap();
    front.stop().await;
}

#[tokio::test]
async fn keys_are_put_read_and_deleted() {
    let front = Front::start(&[], 30_000).await.with_leaders().await;
    let group = group_of("ä/b".as_bytes(), GROUPS);
    let path = "/kv/%C3%A4%2Fb";
    let missing = front.get(path).await;
    assert_eq!(missing.status(), StatusCode::NOT_FOUND);
    check_error(missing, Some(group), None).await;

    let written = json(front.ask(Method::PUT, path, "one").await).await;
    assert_eq!(
        (written["existed"].as_bool(), written["group"].as_u64()),
        (Some(false), Some(group))
    );
    let again = json(front.ask(Method::PUT, path, vec![0, 255]).await).await;
    assert_eq!(again["existed"].as_bool(), Some(true));
    assert!(again["index"].as_u64() > written["index"].as_u64());
    for query in ["", "?consistency=local", "?consistency=linearizable"] {
        let read = front.get(&format!("{path}{query}")).await;
        assert_eq!(read.status(), StatusCode::OK);
        assert_eq!(read.headers()["content-type"], "application/octet-stream");
        assert_eq!(read.bytes().await.unwrap().as_ref(), [0, 255]);
    }
    let deleted = json(front.ask(Method::DELETE, path, "").await).await;
    assert_eq!(deleted["existed"].as_bool(), Some(true));
    assert_eq!(front.get(path).await.status(), StatusCode::NOT_FOUND);
    let deleted = json(front.ask(Method::DELETE, path, "").await).await;
    assert_eq!(deleted["existed"].as_bool(), Some(false));
    front.stop().await;
}

#[tokio::test]
async fn limits_hold_at_the_limit_and_one_past_it() {
    let front = Front::start(&[], 30_000).await.with_leaders().await;
    let put = async |path: &str, length: usize| front.ask(Method::PUT, path, vec![7; length]).await;
    assert_eq!(put("/kv/k", VALUE_BYTES).await.status(), StatusCode::OK);
    let too_large = put("/kv/k", VALUE_BYTES + 1).await;
    assert_eq!(too_large.status(), StatusCode::PAYLOAD_TOO_LARGE);
    check_error(too_large, Some(group_of(b"k", GROUPS)), None).await;
    assert_eq!(put("/kv/empty", 0).await.status(), StatusCode::OK);
    let key = |length| format!("/kv/{}", "k".repeat(length));
    assert_eq!(put(&key(KEY_BYTES), 1).await.status(), StatusCode::OK);
    let too_long = put(&key(KEY_BYTES + 1), 1).await;
    assert_eq!(too_long.status(), StatusCode::BAD_REQUEST);
    check_error(too_long, None, None).await;

    for (method, path, status) in [
        (Method::GET, "/kv/%FF", StatusCode::BAD_REQUEST),
        (
            Method::GET,
            "/kv/k?consistency=none",
            StatusCode::BAD_REQUEST,
        ),
        (Method::GET, "/kv/k?local", StatusCode::BAD_REQUEST),
        (Method::GET, "/kv/", StatusCode::NOT_FOUND),
        (Method::GET, "/elsewhere", StatusCode::NOT_FOUND),
        (Method::POST, "/kv/k", StatusCode::METHOD_NOT_ALLOWED),
        (Method::PUT, "/status", StatusCode::METHOD_NOT_ALLOWED),
        (
            Method::GET,
            "/peers/9/forget",
            StatusCode::METHOD_NOT_ALLOWED,
        ),
        (Method::POST, "/peers/nine/forget", StatusCode::BAD_REQUEST),
        (Method::POST, "/peers/8/forget", StatusCode::NOT_FOUND),
    ] {
        let response = front.ask(method, path, "").await;
        assert_eq!(response.status(), status, "{path}");
        check_error(response, None, None).await;
    }
    front.stop().await;
}

/// Groups open one at a time, and the node reports ready only after the last one.
#[tokio::test]
async fn a_node_that_is_ready_serves_every_key() {
    let front = Front::start(&[], 30_000).await;
    front.ready().await;
    for group in 0..GROUPS {
        let mut keys = (0..).map(|number: u64| number.to_string());
        let key = keys.find(|key| group_of(key.as_bytes(), GROUPS) == group);
        let answer = front.get(&format!("/kv/{}", key.unwrap())).await;
        assert_eq!(answer.status(), StatusCode::NOT_FOUND, "group {group}");
    }
    front.stop().await;
}

#[tokio::test]
async fn status_and_health_reflect_the_nodes_state() {
    let front = Front::start(&[], 30_000).await.with_leaders().await;
    let health = front.get("/healthz").await;
    assert_eq!(health.status(), StatusCode::OK);
    assert_eq!(
        json(health).await["groups_with_leader"].as_u64(),
        Some(GROUPS)
    );

    front.ready().await;

    let before = json(front.get("/status").await).await;
    assert_eq!(
        (before["node"].as_u64(), before["cluster"].as_str()),
        (Some(1), Some(CLUSTER))
    );
    assert_eq!(before["links"][0]["peer"].as_u64(), Some(9));
    let index = json(front.ask(Method::PUT, "/kv/k", "v").await).await["index"].as_u64();
    let after = json(front.get("/status").await).await;
    let changed = group_of(b"k", GROUPS);
    for group in 0..GROUPS {
        let at = usize::try_from(group).unwrap();
        let (before, after) = (&before["groups"][at], &after["groups"][at]);
        assert_eq!(after["group"].as_u64(), Some(group));
        assert_eq!(
            (after["state"].as_str(), after["leader"].as_u64()),
            (Some("leader"), Some(1))
        );
        assert_eq!(after["digest"].as_str().unwrap().len(), 64);
        assert_eq!(
            before["digest"] != after["digest"],
            group == changed,
            "group {group}"
        );
        if group == changed {
            assert_eq!(after["applied"].as_u64(), index);
        }
    }
    let host = Arc::clone(&front.host);
    host.refuse_requests();
    for path in ["/healthz", "/readyz", "/kv/k"] {
        let stopping = front.get(path).await;
        assert_eq!(stopping.status(), StatusCode::SERVICE_UNAVAILABLE, "{path}");
        assert_eq!(stopping.headers()[RETRY_AFTER], "1");
    }
    front.stop().await;
}

#[tokio::test]
async fn requests_get_retry_after_until_the_cluster_forms() {
    let front = Front::start(&[2, 3], 50).await;
    for (method, path) in [
        (Method::GET, "/kv/k"),
        (Method::GET, "/readyz"),
        // Even a local read fails, because the key's group is unknown.
        (Method::GET, "/kv/k?consistency=local"),
        (Method::PUT, "/kv/k"),
        (Method::DELETE, "/kv/k"),
    ] {
        let response = front.ask(method, path, "").await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "{path}");
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        check_error(response, None, None).await;
    }
    front.stop().await;
}

#[tokio::test]
async fn any_node_serves_any_request() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    for group in 0..GROUPS {
        let path = path_in_group(group);
        for (writer, reader) in [(&one, &two), (&two, &one)] {
            let written = writer.ask(Method::PUT, &path, writer.url.clone()).await;
            assert_eq!(written.status(), StatusCode::OK);
            assert_eq!(json(written).await["group"].as_u64(), Some(group));
            let read = reader.get(&path).await;
            assert_eq!(read.status(), StatusCode::OK);
            assert_eq!(read.text().await.unwrap(), writer.url);
            let deleted = reader.ask(Method::DELETE, &path, "").await;
            assert_eq!(json(deleted).await["existed"].as_bool(), Some(true));
            assert_eq!(writer.get(&path).await.status(), StatusCode::NOT_FOUND);
        }
    }
    Front::stop_both(one, two).await;
}

#[tokio::test]
async fn the_deadline_header_limits_a_request() {
    let wires = Wires::new(2);
    let (front, two) = Front::two(&wires, 3_000, 600_000).await;
    two.stop().await;
    let ask = async |deadline: &str| {
        let request = front.client.put(format!("{}/kv/k", front.url));
        let answer = request.header("x-deadline-ms", deadline).send().await;
        answer.unwrap()
    };
    // Without a majority, the request waits until its deadline.
    assert!(ask("20").await.status().is_server_error());
    for wrong in ["0", "600001", "soon"] {
        let bad = ask(wrong).await;
        assert_eq!(bad.status(), StatusCode::BAD_REQUEST, "{wrong}");
        check_error(bad, None, None).await;
    }
    front.stop().await;
}

/// Waits for group 0 to have a leader, and returns the leader's ID and node.
async fn led<'a>(one: &'a Front, two: &'a Front) -> (u64, &'a Front) {
    let raft = one.host.groups()[&0].raft().clone();
    let known = |m: &RaftMetrics<TypeConfig>| m.current_leader.is_some();
    let metrics = raft.wait(WAIT).metrics(known, "a leader").await.unwrap();
    match metrics.current_leader {
        Some(1) => (1, one),
        _ => (2, two),
    }
}

/// Returns the path of a key that belongs to `group`.
fn path_in_group(group: u64) -> String {
    let key = (0..)
        .map(|i| format!("k{i}"))
        .find(|k| group_of(k.as_bytes(), GROUPS) == group);
    format!("/kv/{}", key.unwrap())
}

#[tokio::test]
async fn a_write_without_a_majority_has_an_unknown_outcome() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 500).await;
    let (leader, front) = led(&one, &two).await;
    settle(&front.host.groups()[&0]).await;
    wires.cut(1);
    for method in [Method::PUT, Method::DELETE] {
        let response = front.ask(method.clone(), &path_in_group(0), "v").await;
        assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT, "{method}");
        check_error(response, Some(0), Some(leader)).await;
    }
    // A read has no side effects, so it is always safe to retry.
    let read = front.get(&path_in_group(0)).await;
    assert_eq!(read.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(read.headers()[RETRY_AFTER], "1");
    check_error(read, Some(0), Some(leader)).await;
    let local = format!("{}?consistency=local", path_in_group(0));
    let local = front.get(&local).await.status();
    assert_eq!(local, StatusCode::NOT_FOUND, "a local read needs no leader");
    Front::stop_both(one, two).await;
}

#[tokio::test]
async fn one_request_too_many_is_refused() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    let (_, front) = led(&one, &two).await;
    let group = front.host.groups()[&0].clone();
    let (path, before) = (path_in_group(0), settle(&group).await);
    wires.cut(1);
    // Use up all permits with requests that hang for lack of a majority.
    let hanging: Vec<_> = (0..REQUESTS)
        .map(|_| {
            front
                .client
                .put(format!("{}{path}", front.url))
                .body("v")
                .send()
        })
        .map(tokio::spawn)
        .collect();
    let all = Some(before + REQUESTS as u64);
    let raft = group.raft();
    raft.wait(WAIT)
        .log_index_at_least(all, "all requests are appended")
        .await
        .unwrap();
    let refused = front.ask(Method::PUT, &path, "v").await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(refused.headers()[RETRY_AFTER], "1");
    check_error(refused, None, None).await;
    assert_eq!(
        front.get("/healthz").await.status(),
        StatusCode::OK,
        "health is always served"
    );
    for one in hanging {
        one.abort();
    }
    Front::stop_both(one, two).await;
}

/// The request is not polled between its confirmation and its lookup, as on a busy machine.
#[tokio::test]
async fn a_confirmed_read_is_redirected_if_its_replica_is_erased_first() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 120_000).await;
    let written = one.ask(Method::PUT, "/kv/key", "value").await;
    assert_eq!(written.status(), StatusCode::OK);
    let group = two.host.group(group_of(b"key", GROUPS)).unwrap();
    let deadline = tokio::time::Instant::now() + LONG;
    while group.transfer(2, deadline).await.is_err() {
        assert!(tokio::time::Instant::now() < deadline);
    }
    assert_eq!(two.get("/kv/key").await.status(), StatusCode::OK);

    let mut service = router(Arc::clone(&two.host), Box::new(OnePeer));
    let request = Request::get("/kv/key").body(Body::empty()).unwrap();
    let mut slow = pin!(service.call(request));
    assert!(slow.as_mut().now_or_never().is_none());
    // The leader confirms reads in order, so this confirms the first read too.
    assert_eq!(two.get("/kv/key").await.status(), StatusCode::OK);
    let body = serde_json::json!({ "node": 2, "role": "none" });
    assert_eq!(
        one.post("/admin/place", body).await.status(),
        StatusCode::OK
    );
    let erased = two.get("/kv/key?consistency=local").await;
    assert_eq!(erased.status(), StatusCode::NOT_FOUND);

    assert_eq!(slow.await.unwrap().status(), StatusCode::TEMPORARY_REDIRECT);
    Front::stop_both(one, two).await;
}

/// A request with only two of its five body bytes. The rest is never sent.
const HALF: &[u8] = b"PUT /kv/k HTTP/1.1\r\nhost: kv\r\ncontent-length: 5\r\n\r\nva";

#[tokio::test]
async fn an_unfinished_upload_times_out_and_releases_its_permit() {
    let front = Front::start(&[], 200).await.with_leaders().await;
    let address = front.url.strip_prefix("http://").unwrap();
    let mut vanished = Vec::new();
    for _ in 0..REQUESTS {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(HALF).await.unwrap();
        vanished.push(client);
    }
    for mut client in vanished {
        let mut answer = String::new();
        let told = client.read_to_string(&mut answer);
        timeout(LONG, told).await.unwrap().unwrap();
        assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    }
    let read = front.get("/kv/k?consistency=local").await;
    assert_eq!(read.status(), StatusCode::NOT_FOUND, "a permit is free");
    front.stop().await;
}
