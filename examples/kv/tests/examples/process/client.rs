//! A minimal HTTP client that pipelines requests and never retries.
//!
//! Even in a debug build it is fast enough to write and read a million keys.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::support::wait_for;

/// The number of connections that a bulk write or read uses.
const CONNECTIONS: usize = 200;

/// The number of requests that are sent together on one connection.
const PIPELINE: usize = 16;

/// Returns the value that the tests store under `key`, which has 200 bytes.
fn value_of(key: &str) -> String {
    key.to_owned() + &".".repeat(200 - key.len())
}

fn request(method: &str, path: &str, body: &str) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\nx-deadline-ms: 30000\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn put(key: &str) -> String {
    request("PUT", &format!("/kv/{key}"), &value_of(key))
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    async fn open(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Reads one response, and returns its body if the status is 200.
    async fn response(&mut self) -> io::Result<String> {
        let (mut head, mut length) = (String::new(), 0);
        while !head.ends_with("\r\n\r\n") {
            let start = head.len();
            if self.0.read_line(&mut head).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(value) = head[start..].strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await?;
        let body = String::from_utf8(body).unwrap();
        if head.starts_with("HTTP/1.1 200") {
            Ok(body)
        } else {
            Err(io::Error::other(head + &body))
        }
    }

    async fn call(&mut self, request: &str) -> io::Result<String> {
        self.0.write_all(request.as_bytes()).await?;
        self.response().await
    }
}

/// Sends one request, and returns the body of the response if its status is 200.
pub(crate) async fn call(
    address: &str,
    method: &str,
    path: &str,
    body: &str,
) -> io::Result<String> {
    let mut connection = Connection::open(address).await?;
    connection.call(&request(method, path, body)).await
}

/// Sends one request for each key, spread over `addresses`, and checks each response.
async fn for_each(
    addresses: &[&str],
    keys: &[String],
    request: impl Fn(&str) -> String,
    check: impl Fn(&str, String),
) {
    let shares = keys.chunks(keys.len().div_ceil(CONNECTIONS).max(PIPELINE));
    let (request, check) = (&request, &check);
    let shares = shares.zip(addresses.iter().cycle());
    let sending = shares.map(|(keys, address)| async move {
        let mut connection = Connection::open(address).await.unwrap();
        for batch in keys.chunks(PIPELINE) {
            let requests: String = batch.iter().map(|key| request(key)).collect();
            connection.0.write_all(requests.as_bytes()).await.unwrap();
            for key in batch {
                let response = connection.response().await;
                check(
                    key,
                    response.unwrap_or_else(|error| panic!("{key} at {address}: {error}")),
                );
            }
        }
    });
    join_all(sending).await;
}

/// Writes the keys `{prefix}-0` to `{prefix}-{count - 1}`, and returns them.
pub(crate) async fn write_keys(addresses: &[&str], prefix: &str, count: usize) -> Vec<String> {
    let keys: Vec<_> = (0..count)
        .map(|number| format!("{prefix}-{number}"))
        .collect();
    for_each(addresses, &keys, put, |_, _| {}).await;
    keys
}

/// Asserts that every key has its value. Each key is read from the storage of one of the nodes.
pub(crate) async fn assert_keys(addresses: &[&str], keys: &[String]) {
    assert!(!keys.is_empty());
    let check = |key: &str, value: String| assert_eq!(value, value_of(key));
    // After a linearizable read in each group, the node has applied all acknowledged writes.
    for &address in addresses {
        let get = |key: &str| request("GET", &format!("/kv/{key}"), "");
        for_each(&[address], &keys[..keys.len().min(320)], get, check).await;
    }
    let get = |key: &str| request("GET", &format!("/kv/{key}?consistency=local"), "");
    for_each(addresses, keys, get, check).await;
}

/// Clients that keep writing new keys.
pub(crate) struct Load {
    state: Arc<LoadState>,
    writers: JoinSet<()>,
}

#[derive(Default)]
struct LoadState {
    next: AtomicUsize,
    stop: AtomicBool,
    acknowledged: Mutex<Vec<String>>,
    failures: Mutex<Vec<String>>,
}

impl Load {
    /// Starts one client for each of `addresses`.
    pub(crate) fn start(addresses: &[&str]) -> Self {
        let (state, mut writers) = (Arc::new(LoadState::default()), JoinSet::new());
        for address in addresses {
            let (state, address) = (Arc::clone(&state), (*address).to_owned());
            writers.spawn(async move {
                let mut connection = Connection::open(&address).await.unwrap();
                while !state.stop.load(Ordering::Relaxed) {
                    let key = format!("load-{}", state.next.fetch_add(1, Ordering::Relaxed));
                    match connection.call(&put(&key)).await {
                        Ok(_) => state.acknowledged.lock().unwrap().push(key),
                        Err(error) => {
                            state.failures.lock().unwrap().push(error.to_string());
                            let Ok(next) = Connection::open(&address).await else {
                                return;
                            };
                            connection = next;
                        }
                    }
                }
            });
        }
        Self { state, writers }
    }

    /// Returns the keys that have been acknowledged so far.
    pub(crate) fn acknowledged(&self) -> Vec<String> {
        self.state.acknowledged.lock().unwrap().clone()
    }

    /// Waits until `count` more writes have been acknowledged.
    pub(crate) async fn more(&self, count: usize) {
        let so_far = || self.state.acknowledged.lock().unwrap().len();
        let wanted = so_far() + count;
        wait_for("more writes", async || {
            if so_far() >= wanted {
                Ok(())
            } else {
                Err(format!("{:?}", self.state.failures.lock().unwrap().last()))
            }
        })
        .await;
    }

    /// Stops the clients. Returns the acknowledged keys and the errors.
    pub(crate) async fn finish(mut self) -> (Vec<String>, Vec<String>) {
        self.state.stop.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.writers).join_all().await;
        let failures = self.state.failures.lock().unwrap().clone();
        (self.acknowledged(), failures)
    }
}
