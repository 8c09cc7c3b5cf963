//! Tests of the status page, the endpoints that it polls, and the origin checks.

use reqwest::header::{CONTENT_SECURITY_POLICY, HOST, ORIGIN};
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::{Front, GROUPS, Wires, check_error, json};
use crate::support::wait_for;

impl Front {
    /// Sends a request with one extra header, as a browser would on behalf of a page.
    async fn ask_from(&self, method: Method, path: &str, header: (&str, &str)) -> StatusCode {
        let request = self.client.request(method, format!("{}{path}", self.url));
        let answer = request.header(header.0, header.1).send().await.unwrap();
        let status = answer.status();
        if status == StatusCode::FORBIDDEN || status == StatusCode::MISDIRECTED_REQUEST {
            check_error(answer, None, None).await;
        }
        status
    }
}

#[tokio::test]
async fn the_page_is_self_contained_and_foreign_origins_are_refused() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 3_000, 30_000).await;
    let mut policies = Vec::new();
    for _ in 0..2 {
        let answer = one.get("/").await;
        assert_eq!(answer.status(), StatusCode::OK);
        let policy = answer.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap();
        let (_, nonce) = policy.split_once("script-src 'nonce-").unwrap();
        let (nonce, _) = nonce.split_once('\'').unwrap();
        let nonce = format!("nonce=\"{nonce}\"");
        policies.push(policy.to_owned());
        let page = answer.text().await.unwrap();
        assert_eq!(page.matches(&nonce).count(), 2, "one style, one script");
        for elsewhere in ["src=", "@import", "url(", "//cdn", "innerHTML"] {
            assert!(!page.contains(elsewhere), "{elsewhere}");
        }
    }
    assert_ne!(policies[0], policies[1]);

    let port = one.url.rsplit_once(':').unwrap().1;
    let own = format!("http://127.0.0.1:{port}");
    let named = format!("elsewhere.example:{port}");
    let origin = ORIGIN.as_str();
    for (path, method) in [
        ("/admin/balance", Method::POST),
        ("/peers/9/forget", Method::POST),
        ("/kv/k", Method::PUT),
        // Even an unsupported method is refused for its origin.
        ("/kv/k", Method::POST),
        ("/admin/nodes/2", Method::DELETE),
    ] {
        for page in ["http://elsewhere.example", "http://127.0.0.1:1", "null"] {
            let refused = one.ask_from(method.clone(), path, (origin, page)).await;
            assert_eq!(refused, StatusCode::FORBIDDEN, "{path} from {page}");
        }
    }
    let allowed = one.ask_from(Method::POST, "/peers/9/forget", (origin, &own));
    assert_eq!(allowed.await, StatusCode::OK);
    for (path, status) in [
        ("/", StatusCode::MISDIRECTED_REQUEST),
        ("/admin/overview", StatusCode::MISDIRECTED_REQUEST),
        ("/admin/status", StatusCode::MISDIRECTED_REQUEST),
        // Load balancers and monitoring use these paths under their own host names.
        ("/status", StatusCode::OK),
        ("/healthz", StatusCode::OK),
    ] {
        let asked = one.ask_from(Method::GET, path, (HOST.as_str(), &named));
        assert_eq!(asked.await, status, "{path}");
    }
    Front::stop_both(one, two).await;
}

#[tokio::test]
async fn the_overview_and_events_report_a_partition() {
    let wires = Wires::new(2);
    let (one, two) = Front::two(&wires, 1_000, 30_000).await;
    let led = |seen: &Value| {
        let mut groups = seen["groups"].as_array().unwrap().iter();
        groups.all(|group| group["leader"].is_u64())
    };
    let seen = wait_for("a leader in every group", async || {
        let seen = json(one.get("/admin/overview").await).await;
        if led(&seen) {
            Ok(seen)
        } else {
            Err(seen.to_string())
        }
    });
    let seen = seen.await;
    assert_eq!((&seen["node"], &seen["formed"]), (&1.into(), &true.into()));
    let names = seen["groups"].as_array().unwrap().iter();
    let names: Vec<_> = names.map(|group| group["name"].as_str().unwrap()).collect();
    assert_eq!(names.len() as u64, GROUPS + 1);
    assert!(seen["release"]["own"].is_u64(), "{seen}");
    // Groups are sorted by ID, which puts `meta` last.
    assert_eq!((names[0], names[names.len() - 1]), ("kv/0", "meta"));
    let roles = seen["groups"][0]["members"].as_array().unwrap().iter();
    let mut roles: Vec<_> = roles
        .map(|member| member["role"].as_str().unwrap())
        .collect();
    roles.sort_unstable();
    assert_eq!(roles, ["leader", "voter"]);

    let events = async |path: &str| json(one.get(path).await).await;
    let first = events("/admin/events").await;
    assert!(first["last"].as_u64() > Some(0), "{first}");
    assert_eq!(first["events"][0]["number"], 1);
    let behind = format!("/admin/events?after={}", first["last"]);

    wires.cut(2);
    let silent = wait_for("an unresponsive node", async || {
        let seen = json(one.get("/admin/overview").await).await;
        let concern = seen["concerns"][0]["what"].as_str();
        match concern {
            Some(what) if what.starts_with("Node 2 is not responding") => Ok(seen),
            _ => Err(seen.to_string()),
        }
    });
    assert!(silent.await["nodes"][1]["silent"].is_string());
    let after = events(&behind).await;
    let told = after["events"].as_array().unwrap().iter();
    let mut told = told.filter(|event| event["number"].as_u64() > first["last"].as_u64());
    assert!(
        told.any(|event| event["what"]
            .as_str()
            .unwrap()
            .starts_with("no link to node 2")),
        "{after}"
    );
    wires.reconnect(2);
    let wrong = one.get("/admin/events?after=then").await;
    assert_eq!(wrong.status(), StatusCode::BAD_REQUEST);
    Front::stop_both(one, two).await;
}
