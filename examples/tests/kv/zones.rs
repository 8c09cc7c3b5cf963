//! Tests of the admin routes for zones and addresses, with a real HTTP client.

use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::front::{Front, json};
use crate::network::Wires;

async fn post(front: &Front, path: &str, body: Value) -> (StatusCode, Value) {
    let request = front.client.post(format!("{}{path}", front.url));
    let response = request.json(&body).send().await.unwrap();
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
        .map(|it| json!([it["group"], it["leader"]]))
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
