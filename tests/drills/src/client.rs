//! HTTP clients of the cluster, which retry each request until they get a response.
//!
//! Any node can serve any request. The clients remember which node last acknowledged a write for
//! each group, and try that node first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use reqwest::StatusCode;
use reqwest::header::CONNECTION;
use tokio::time::{Instant, sleep};

use crate::error::{ClusterError, one_line};
use crate::limits::{ATTEMPT, BACKOFF, CONNECT, IDLE, READ, RESTING, SERVED, WRITE};
use crate::status::Status;
use crate::workload::Workload;

/// The query that reads a node's local state without contacting the leader.
const LOCAL: &str = "?consistency=local";

/// The outcome of one write attempt.
enum Attempt {
    Acknowledged,
    /// The write was not applied.
    Refused(String),
    /// The write may or may not have been applied.
    Unknown(String),
}

/// Timing and retry counts of one acknowledged write.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Written {
    /// When the successful attempt began.
    pub attempted: Instant,
    /// When the write was acknowledged.
    pub acknowledged: Instant,
    /// Time from the first attempt to the acknowledgement.
    pub took: Duration,
    /// Number of attempts that were refused or got no response.
    pub retries: u64,
    /// Number of failed attempts whose outcome is unknown.
    pub unknown: u64,
    /// The reason for the last failed attempt.
    pub last: Option<String>,
}

/// The result of comparing a node's value for a key with the value written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Held {
    /// The node has exactly the bytes that were written.
    Same,
    /// The node has a different value or no value, as described by the string.
    Other(String),
}

/// The state shared by all clients: the connection pool and the last known leaders.
#[derive(Debug)]
pub struct Clients {
    pub(super) http: reqwest::Client,
    /// The base URL (`http://host:port`) of each node.
    urls: RwLock<Vec<String>>,
    /// For each group, the index in `urls` of the node that last acknowledged a write.
    leaders: Vec<AtomicUsize>,
    /// The URLs of nodes that are shutting down, each with the time until which it is avoided.
    resting: RwLock<BTreeMap<String, Instant>>,
    /// Whether consecutive writes start at different nodes.
    spread: AtomicBool,
    workload: Workload,
}

impl Clients {
    /// Creates clients for the nodes at `urls`, keeping at most `connections` idle connections to
    /// each.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Http`] if the HTTP client cannot be created.
    pub fn new(
        urls: Vec<String>,
        groups: u64,
        connections: usize,
        workload: Workload,
    ) -> Result<Self, ClusterError> {
        let http = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT)
            .timeout(ATTEMPT)
            .pool_max_idle_per_host(connections)
            .pool_idle_timeout(IDLE)
            .build()?;
        let nodes = urls.len().max(1);
        Ok(Self {
            http,
            urls: RwLock::new(urls),
            resting: RwLock::default(),
            spread: AtomicBool::new(false),
            leaders: (0..groups)
                .map(|group| AtomicUsize::new(usize::try_from(group).unwrap_or(0) % nodes))
                .collect(),
            workload,
        })
    }

    /// Returns the workload that generates the keys and values.
    pub const fn workload(&self) -> &Workload {
        &self.workload
    }

    /// Fetches the status of the node at index `node`.
    ///
    /// # Errors
    ///
    /// Returns a description of the failure if the node does not respond with a valid status.
    pub async fn status(&self, node: usize) -> Result<Status, String> {
        let url = format!("{}/status", self.url(node));
        let answer = self.http.get(url).send().await.map_err(describe)?;
        if answer.status() != StatusCode::OK {
            return Err(format!("HTTP {}", answer.status()));
        }
        answer.json().await.map_err(describe)
    }

    /// Performs write `number` of the workload, retrying until it is acknowledged.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotAcknowledged`] after [`WRITE`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may or may not have been applied.
    pub async fn write(&self, number: u64) -> Result<Written, ClusterError> {
        let key = self.workload.key(number);
        let value = self.workload.value(number);
        let group = self.workload.group(&key);
        let written = self.put(&key, &value, self.first(group, number)).await;
        written.map_err(|last| ClusterError::NotAcknowledged {
            number,
            group,
            limit: WRITE,
            last,
        })
    }

    /// Writes `value` to `key`, starting with the node at index `node` and retrying until
    /// acknowledged.
    ///
    /// # Errors
    ///
    /// Returns a description of the last failure after [`WRITE`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may or may not have been applied.
    pub async fn put(&self, key: &str, value: &[u8], node: usize) -> Result<Written, String> {
        let group = self.workload.group(key);
        let started = Instant::now();
        let mut backoff = Backoff::new();
        let (mut retries, mut unknown) = (0, 0);
        let mut node = self.awake(node);
        let mut last = None;
        loop {
            let attempted = Instant::now();
            let why = match self.attempt(node, key, value).await {
                Attempt::Acknowledged => {
                    self.remember(group, node);
                    return Ok(Written {
                        attempted,
                        acknowledged: Instant::now(),
                        took: started.elapsed(),
                        retries,
                        unknown,
                        last,
                    });
                }
                Attempt::Refused(why) => why,
                Attempt::Unknown(why) => {
                    unknown += 1;
                    why
                }
            };
            node = self.after(node);
            retries += 1;
            if started.elapsed() >= WRITE {
                return Err(why);
            }
            last = Some(why);
            backoff.wait().await;
        }
    }

    /// Performs writes, starting with number `first`, until every group has a new entry. Returns
    /// the next unused write number.
    ///
    /// # Errors
    ///
    /// See [`Clients::write`].
    pub async fn touch(&self, first: u64) -> Result<u64, ClusterError> {
        let mut left: BTreeSet<u64> = (0..self.leaders.len() as u64).collect();
        let mut number = first;
        while !left.is_empty() {
            self.write(number).await?;
            left.remove(&self.workload.group(&self.workload.key(number)));
            number += 1;
        }
        Ok(number)
    }

    async fn attempt(&self, node: usize, key: &str, value: &[u8]) -> Attempt {
        let base = self.url(node);
        let url = format!("{base}/kv/{key}");
        let answer = match self.http.put(url).body(value.to_vec()).send().await {
            Ok(answer) => self.heard(&base, answer),
            // The connection failed, so no part of the request was sent.
            Err(error) if error.is_connect() => return Attempt::Refused(describe(error)),
            Err(error) => return Attempt::Unknown(describe(error)),
        };
        let status = answer.status();
        // Read the complete body so that the connection can be reused.
        let body = answer.text().await;
        match (status, body) {
            // The body may be truncated, but the status code confirms the write.
            (StatusCode::OK, _) => Attempt::Acknowledged,
            (StatusCode::SERVICE_UNAVAILABLE, body) => {
                Attempt::Refused(format!("HTTP {status}: {}", body.unwrap_or_default()))
            }
            (_, body) => Attempt::Unknown(format!("HTTP {status}: {}", body.unwrap_or_default())),
        }
    }

    /// Checks whether the local state of the node at index `node` contains write `number`.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotInTime`] if the node does not respond.
    pub async fn read(&self, node: usize, number: u64) -> Result<Held, ClusterError> {
        let (key, value) = (self.workload.key(number), self.workload.value(number));
        self.held(node, &key, &value).await
    }

    /// Checks whether the local state of the node at index `node` has `value` for `key`.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotInTime`] if the node does not respond.
    pub async fn held(&self, node: usize, key: &str, value: &[u8]) -> Result<Held, ClusterError> {
        let found = self.look_up(key, LOCAL, node, READ, |node| node);
        let found = found.await.map_err(|last| ClusterError::NotInTime {
            what: "the response to a read",
            limit: READ,
            missing: format!("{}/kv/{key}{LOCAL} ({last})", self.url(node)),
        })?;
        Ok(match found {
            Some(bytes) if bytes == value => Held::Same,
            Some(bytes) => Held::Other(format!("a different value ({} bytes)", bytes.len())),
            None => Held::Other("no value".to_owned()),
        })
    }

    /// Reads the key of write `number` through any node and checks that it has the value written.
    ///
    /// # Errors
    ///
    /// Returns a description of the mismatch, or of the last failure after [`SERVED`].
    pub async fn read_anywhere(&self, number: u64) -> Result<(), String> {
        let key = self.workload.key(number);
        // Start at a different node from the one that received the write.
        let node = self.first(self.workload.group(&key), number + 1);
        match self.get(&key, node, SERVED).await? {
            Some(bytes) if bytes == self.workload.value(number) => Ok(()),
            Some(bytes) => Err(format!("a different value ({} bytes)", bytes.len())),
            None => Err(format!("{key} was not found")),
        }
    }

    /// Performs a linearizable read of `key`, starting with the node at index `node`.
    ///
    /// # Errors
    ///
    /// Returns a description of the last failure after `limit`.
    pub async fn get(
        &self,
        key: &str,
        node: usize,
        limit: Duration,
    ) -> Result<Option<Bytes>, String> {
        let node = self.awake(node);
        self.look_up(key, "", node, limit, |node| self.after(node))
            .await
    }

    /// Reads `key` from the node at index `node`. After each failure, `next` chooses the node to
    /// try.
    async fn look_up(
        &self,
        key: &str,
        query: &str,
        mut node: usize,
        limit: Duration,
        next: impl Fn(usize) -> usize,
    ) -> Result<Option<Bytes>, String> {
        let started = Instant::now();
        let mut backoff = Backoff::new();
        loop {
            let base = self.url(node);
            let url = format!("{base}/kv/{key}{query}");
            let answer = self.http.get(url).send().await;
            let last = match answer.map(|answer| self.heard(&base, answer)) {
                Ok(answer) if answer.status() == StatusCode::OK => match answer.bytes().await {
                    Ok(bytes) => return Ok(Some(bytes)),
                    Err(error) => describe(error),
                },
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND => return Ok(None),
                Ok(answer) => format!("HTTP {} for {key}", answer.status()),
                Err(error) => describe(error),
            };
            if started.elapsed() >= limit {
                return Err(last);
            }
            node = next(node);
            backoff.wait().await;
        }
    }

    /// Makes consecutive writes start at different nodes from now on.
    pub fn spread(&self) {
        self.spread.store(true, Ordering::Relaxed);
    }

    /// Appends a node to the list.
    pub fn add(&self, url: String) {
        self.urls_mut().push(url);
    }

    /// Removes the node at index `node`. The indices of later nodes decrease by one.
    pub fn remove(&self, node: usize) {
        let mut urls = self.urls_mut();
        if node < urls.len() {
            urls.remove(node);
        }
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> usize {
        self.urls().len()
    }

    /// Records that the node at index `node` leads `group`.
    pub fn remember(&self, group: u64, node: usize) {
        if let Some(leader) = usize::try_from(group)
            .ok()
            .and_then(|group| self.leaders.get(group))
        {
            leader.store(node, Ordering::Relaxed);
        }
    }

    fn leader(&self, group: u64) -> usize {
        usize::try_from(group)
            .ok()
            .and_then(|group| self.leaders.get(group))
            .map_or(0, |leader| leader.load(Ordering::Relaxed))
    }

    fn first(&self, group: u64, number: u64) -> usize {
        let node = if self.spread.load(Ordering::Relaxed) {
            usize::try_from(number).unwrap_or(0)
        } else {
            self.leader(group)
        };
        self.awake(node)
    }

    fn after(&self, node: usize) -> usize {
        self.awake((node + 1) % self.nodes().max(1))
    }

    /// Returns the first node from `node` onwards that is not shutting down.
    ///
    /// If all nodes have announced a shutdown within [`RESTING`], as in a fast rolling restart, returns
    /// the one that did so first, because it is running again.
    fn awake(&self, node: usize) -> usize {
        let resting = self.resting.read().unwrap_or_else(PoisonError::into_inner);
        if resting.is_empty() {
            return node;
        }
        let now = Instant::now();
        let awake_at = |node: &usize| {
            let until = resting.get(&self.url(*node));
            until.map_or(now, |until| now.max(*until))
        };
        let nodes = node..node + self.nodes();
        nodes.min_by_key(awake_at).unwrap_or(node)
    }

    /// Records that a node is shutting down if its response has `Connection: close`.
    fn heard(&self, base: &str, answer: reqwest::Response) -> reqwest::Response {
        let closes = answer
            .headers()
            .get(CONNECTION)
            .is_some_and(|it| it == "close");
        if closes {
            let until = Instant::now() + RESTING;
            let mut resting = self.resting.write().unwrap_or_else(PoisonError::into_inner);
            resting.insert(base.to_owned(), until);
        }
        answer
    }

    /// Returns the base URL of the node at index `node`. Indices past the end wrap around.
    pub(super) fn url(&self, node: usize) -> String {
        let urls = self.urls();
        let place = node.checked_rem(urls.len()).unwrap_or(0);
        urls.get(place).cloned().unwrap_or_default()
    }

    /// Locks the URLs for reading. Poisoning is ignored because no code panics while holding the
    /// lock.
    fn urls(&self) -> std::sync::RwLockReadGuard<'_, Vec<String>> {
        self.urls.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn urls_mut(&self) -> std::sync::RwLockWriteGuard<'_, Vec<String>> {
        self.urls.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Exponential backoff between attempts, with jitter so that clients that failed together do not
/// retry together.
pub(super) struct Backoff {
    next: Duration,
}

impl Backoff {
    pub(super) const fn new() -> Self {
        Self { next: BACKOFF.0 }
    }

    pub(super) async fn wait(&mut self) {
        let wait = self.next.mul_f64(rand::rng().random_range(0.5..1.0));
        self.next = (self.next * 2).min(BACKOFF.1);
        sleep(wait).await;
    }
}

/// Formats an HTTP client error with its sources, because the outermost error gives no cause.
pub(super) fn describe(error: reqwest::Error) -> String {
    one_line(&error.without_url())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_avoid_the_node_that_is_shutting_down_even_if_all_have_restarted() {
        let urls = ["a", "b", "c"].map(str::to_owned).to_vec();
        let clients = Clients::new(urls, 1, 1, Workload::new(1, 1, 0)).unwrap();
        let announce = |url: &str, seconds| {
            let until = Instant::now() + Duration::from_secs(seconds);
            let mut resting = clients.resting.write().unwrap();
            resting.insert(url.to_owned(), until);
        };
        let chosen = || [0, 1, 2].map(|node| clients.url(clients.awake(node)));
        announce("a", 100);
        assert_eq!(chosen(), ["b", "b", "c"]);
        announce("b", 200);
        assert_eq!(chosen(), ["c", "c", "c"]);
        announce("c", 300);
        assert_eq!(chosen(), ["a", "a", "a"]);
    }
}
