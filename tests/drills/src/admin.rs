//! Admin requests, sent to any node and retried on another if there is no response.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::{Backoff, Clients, describe};
use crate::die_at::DieAt;
use crate::error::ClusterError;
use crate::limits::{ATTEMPT, CHANGE, OPERATION};
use crate::nodes::Nodes;

/// The header that tells a `kv` node at which point of a change to abort.
const DIE_AT: &str = "die-at";

/// A request to the admin API.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    method: Method,
    path: String,
    body: Value,
    /// Indices of the nodes that must not receive the request.
    except: Vec<usize>,
    /// The point at which the receiving node should abort.
    die_at: Option<String>,
}

/// The outcome of one attempt.
pub(crate) enum Attempt {
    Done(Value),
    /// The request can be retried.
    Again(String),
    Refused(String),
}

impl Request {
    const fn new(method: Method, path: String, body: Value) -> Self {
        Self {
            method,
            path,
            body,
            except: Vec::new(),
            die_at: None,
        }
    }

    pub(crate) fn post(path: &str, body: Value) -> Self {
        Self::new(Method::POST, path.to_owned(), body)
    }

    /// Creates a request to add node `id` to the cluster.
    pub(crate) fn to_add(nodes: &Nodes, id: u64) -> Self {
        let (raft, http) = nodes.layout().addresses(id).unwrap_or_default();
        let body = json!({ "node": id, "raft": raft, "http": http });
        Self::post("/admin/nodes", body)
    }

    /// Creates a request to remove node `id` from the cluster.
    pub(crate) fn to_remove(id: u64) -> Self {
        Self::new(Method::DELETE, format!("/admin/nodes/{id}"), Value::Null)
    }

    /// Creates a request to move all leadership away from node `id`.
    pub(crate) fn to_drain(id: u64) -> Self {
        Self::post("/admin/drain", json!({ "node": id }))
    }

    /// Excludes the nodes at these indices, because the request concerns them or they are down.
    pub(crate) fn except(mut self, places: impl IntoIterator<Item = usize>) -> Self {
        self.except.extend(places);
        self
    }

    /// Makes the receiving node abort when the change reaches `at`.
    pub(crate) fn dying(mut self, at: &DieAt) -> Self {
        self.die_at = Some(at.to_string());
        self
    }

    /// Sends the request to each node in turn until it succeeds, is refused or times out.
    pub(crate) async fn ask(&self, clients: &Clients) -> Result<Value, ClusterError> {
        let started = Instant::now();
        let mut backoff = Backoff::new();
        let nodes = (0..clients.nodes()).filter(|node| !self.except.contains(node));
        let nodes: Vec<_> = nodes.collect();
        let mut last = "there is no other node".to_owned();
        for &node in nodes.iter().cycle() {
            match self.attempt(clients, node).await {
                Attempt::Done(answer) => return Ok(answer),
                Attempt::Again(why) => last = why,
                Attempt::Refused(answer) => {
                    let what = format!("{} {}", self.method, self.path);
                    return Err(ClusterError::Refused { what, answer });
                }
            }
            if started.elapsed() >= CHANGE {
                break;
            }
            backoff.wait().await;
        }
        Err(ClusterError::NotInTime {
            what: "an admin request to complete",
            limit: CHANGE,
            missing: format!("{} {} ({last})", self.method, self.path),
        })
    }

    /// Sends the request once to the node at index `node`.
    pub(crate) async fn attempt(&self, clients: &Clients, node: usize) -> Attempt {
        let url = format!("{}{}", clients.url(node), self.path);
        let asked = clients.http.request(self.method.clone(), url);
        let asked = match &self.die_at {
            Some(at) => asked.header(DIE_AT, at),
            None => asked,
        };
        let asked = asked
            .header("x-deadline-ms", OPERATION.as_millis().to_string())
            .timeout(OPERATION + ATTEMPT)
            .json(&self.body);
        let answer = match asked.send().await {
            Ok(answer) => answer,
            Err(error) => return Attempt::Again(describe(error)),
        };
        let status = answer.status();
        if status == StatusCode::OK {
            return match answer.json().await {
                Ok(body) => Attempt::Done(body),
                Err(error) => Attempt::Again(describe(error)),
            };
        }
        let text = format!("HTTP {status}: {}", answer.text().await.unwrap_or_default());
        if status == StatusCode::SERVICE_UNAVAILABLE {
            Attempt::Again(text)
        } else {
            Attempt::Refused(text)
        }
    }
}
