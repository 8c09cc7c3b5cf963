//! Tests of the admin routes: leaders, members, zones and addresses.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Front, GROUPS, Wires, check_error, json};

#[tokio::test]
async fn an_operator_sees_and_moves_leaders() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    let seen = json(one.get("/admin/status").await).await;
    assert_eq!(seen["uid"].as_str().map(str::len), Some(32));
    assert_eq!(seen["nodes"].as_array().map(Vec::len), Some(2));
    // The shard groups plus the `meta` group.
    assert_eq!(
        seen["groups"].as_array().map(|all| all.len() as u64),
        Some(GROUPS + 1)
    );
    for to in [1, 2, 1] {
        let body = json!({ "group": "kv/0", "to": to });
        let moved = one.post("/admin/transfer", body).await;
        assert_eq!(moved.status(), StatusCode::OK);
        assert_eq!(json(moved).await["to"].as_u64(), Some(to));
    }
    // Two voters cannot do without either one.
    let refused = one.post("/admin/drain", json!({ "node": 1 })).await;
    assert_eq!(refused.status(), StatusCode::CONFLICT);
    let forced = json!({ "node": 1, "force": true });
    let drained = one.post("/admin/drain", forced).await;
    assert_eq!(drained.status(), StatusCode::OK);
    let drained = json(drained).await;
    let leads = |node: u64| {
        let all = drained.as_array().unwrap().iter();
        all.filter(|group| group["leader"].as_u64() == Some(node))
            .count() as u64
    };
    assert_eq!((leads(1), leads(2)), (0, GROUPS + 1), "{drained}");
    let balanced = one.post("/admin/balance", Value::Null).await;
    assert_eq!(balanced.status(), StatusCode::OK);
    for (path, body, status) in [
        ("/admin/transfer", json!({ "group": "kv/9", "to": 1 }), 404),
        ("/admin/transfer", json!({ "group": "KV", "to": 1 }), 422),
        (
            "/admin/nodes",
            json!({ "node": 0, "raft": "h:1", "http": "h:2" }),
            400,
        ),
        (
            "/admin/nodes",
            json!({ "node": 3, "raft": "none", "http": "h:2" }),
            400,
        ),
        ("/admin/drain", json!({}), 422),
    ] {
        let refused = one.post(path, body).await;
        assert_eq!(refused.status().as_u16(), status, "{path}");
        check_error(refused, None, None).await;
    }
    let unknown = one.ask(Method::DELETE, "/admin/nodes/9", "").await;
    assert_eq!(unknown.status(), StatusCode::CONFLICT);
    check_error(unknown, None, None).await;
    // A node refuses `die-at` unless it was started with `--drill-changes`.
    let dying = one.client.delete(format!("{}/admin/nodes/2", one.url));
    let dying = dying.header("die-at", "before,note-leaving").send();
    let refused = dying.await.unwrap();
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    let error = json(refused).await["error"].to_string();
    assert!(error.contains("--drill-changes"), "{error}");
    let seen = json(one.get("/admin/status").await).await;
    assert_eq!(seen["nodes"][1]["standing"], "Member", "{seen}");
    Front::stop_both(one, two).await;
}

/// Checks that node 2, which has no shards, forwards writes and redirects reads to node 1.
async fn assert_forwards_and_redirects(one: &Front, two: &Front) {
    let path = "/kv/%C3%A4%2Fb?consistency=linearizable";
    let written = json(two.ask(Method::PUT, path, "value").await).await;
    assert_eq!(written["leader"], 1, "{written}");
    let sent_on = two.get(path).await;
    assert_eq!(sent_on.status(), StatusCode::TEMPORARY_REDIRECT);
    let location = sent_on.headers()["location"].to_str().unwrap();
    assert_eq!(location, format!("http://127.0.0.1:2{path}"));
    assert_eq!(one.get(path).await.bytes().await.unwrap(), "value");
    let deleted = json(two.ask(Method::DELETE, path, "").await).await;
    assert_eq!(deleted["existed"], true, "{deleted}");
}

/// No peer accepts its forwarded requests, so it must not look for a leader until the client's
/// deadline.
#[tokio::test]
async fn a_removed_node_refuses_writes_immediately() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    let removed = one.ask(Method::DELETE, "/admin/nodes/2", "").await;
    assert_eq!(removed.status(), StatusCode::OK);
    let refused = two.ask(Method::PUT, "/kv/key", "value").await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    let error = json(refused).await["error"].to_string();
    assert!(error.contains("does not run on this node"), "{error}");
    Front::stop_both(one, two).await;
}

#[tokio::test]
async fn a_node_leaves_all_groups_and_comes_back() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    let place = |role| one.post("/admin/place", json!({ "node": 2, "role": role }));
    for role in ["none", "learner", "voter"] {
        let placed = place(role).await;
        assert_eq!(placed.status(), StatusCode::OK, "{role}");
        let changed = json(placed).await["changed"].as_u64();
        assert_eq!(changed, Some(GROUPS), "{role}");
        if role == "none" {
            assert_forwards_and_redirects(&one, &two).await;
        }
    }
    let refused = place("leader").await;
    assert_eq!(refused.status(), StatusCode::UNPROCESSABLE_ENTITY);
    check_error(refused, None, None).await;
    Front::stop_both(one, two).await;
}

#[tokio::test]
async fn an_operator_makes_a_node_forget_a_peer() {
    let front = Front::start(&[], 30_000).await;
    let forgotten = front.ask(Method::POST, "/peers/9/forget", "").await;
    assert_eq!(forgotten.status(), StatusCode::OK);
    assert_eq!(json(forgotten).await, json!({ "forgotten": 9 }));
    front.stop().await;
}

async fn post(front: &Front, path: &str, body: Value) -> (StatusCode, Value) {
    let response = front.post(path, body).await;
    (response.status(), json(response).await)
}

#[tokio::test]
async fn an_operator_sets_zones_and_leaders_follow_the_policy() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    for (path, body, status) in [
        ("/admin/zone", json!({ "node": 1, "zone": "a" }), 200),
        ("/admin/zone", json!({ "node": 2, "zone": "b" }), 200),
        ("/admin/zone", json!({ "node": 2 }), 422),
        ("/admin/zone", json!({ "node": 2, "zone": "a b" }), 422),
        ("/admin/zone", json!({ "node": 9, "zone": "a" }), 409),
        ("/admin/zone-policy", json!({ "leader_zones": ["b"] }), 200),
        (
            "/admin/zone-policy",
            json!({ "leader_zones": ["a"], "groups": ["kv/1"], "spread": false }),
            200,
        ),
        (
            "/admin/zone-policy",
            json!({ "leader_zones": [], "groups": ["kv/9"] }),
            409,
        ),
    ] {
        let (found, response) = post(&one, path, body.clone()).await;
        assert_eq!(found.as_u16(), status, "{body}: {response}");
    }
    let (_, balanced) = post(&one, "/admin/balance", Value::Null).await;
    let leaders = balanced.as_array().unwrap().iter();
    let leaders: Value = leaders
        .map(|result| json!([result["group"], result["leader"]]))
        .collect();
    assert_eq!(leaders, json!([["kv/0", 2], ["kv/1", 1], ["meta", 2]]));
    let status = json(one.get("/admin/status").await).await;
    assert_eq!(status["nodes"][1]["zone"], "b");
    let policy = json!({ "leader_zones": ["a"], "spread": false });
    assert_eq!(status["groups"][1]["zone_policy"], policy);
    assert_eq!(status["at_risk"]["kv/0"], json!(["a", "b"]));
    Front::stop_both(one, two).await;
}

#[tokio::test]
async fn adding_a_member_at_another_address_names_the_route_that_changes_it() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    let raft = wires.address(2).replace("127.0.0.1", "localhost");
    let body = json!({ "node": 2, "raft": raft, "http": "n2:2" });
    let (status, refused) = post(&one, "/admin/nodes", body).await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert!(refused["error"].to_string().contains("/admin/address"));
    let (status, _) = post(&one, "/admin/address", json!({ "node": 2, "raft": raft })).await;
    assert_eq!(status, StatusCode::OK);
    let status = json(one.get("/admin/status").await).await;
    assert_eq!(status["nodes"][1]["addresses"], json!([raft]));
    Front::stop_both(one, two).await;
}
