//! A coordination service with leases, fenced locks and watches. A client keeps its lease alive,
//! and loses its locks when it stops doing so.
//!
//! Run it with `cargo run -p quicraft --example coordination`. The three nodes run in one process
//! to keep the example short. `Locks` and `Client` would be the same in a real deployment.

#![expect(clippy::print_stdout, reason = "an example prints its results")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use quicraft::testing::TestCluster;
use quicraft::{Context, Node, Shard, StateMachine};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const LEASE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
struct Locks {
    leases: BTreeMap<u64, Lease>,
    /// The leases in the order in which they expire.
    expiries: BTreeSet<(SystemTime, u64)>,
    /// The fencing token of each lock that is held.
    tokens: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
struct Lease {
    expires: SystemTime,
    locks: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Grant,
    KeepAlive { lease: u64 },
    Lock { lease: u64, name: String },
    Unlock { lease: u64, name: String },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum Refusal {
    #[error("the lease has expired")]
    Expired,
    #[error("the lock is held")]
    Held,
}

impl StateMachine for Locks {
    type Command = Command;
    /// The ID of a new lease, or the fencing token of a lock.
    type Response = std::result::Result<u64, Refusal>;

    fn apply_with_context(&mut self, command: Command, context: &Context) -> Self::Response {
        let token = context.fencing_token();
        let expires = context.time() + LEASE;
        match command {
            Command::Grant => {
                let locks = BTreeSet::new();
                self.leases.insert(token, Lease { expires, locks });
                self.expiries.insert((expires, token));
            }
            Command::KeepAlive { lease } => {
                let kept = self.leases.get_mut(&lease).ok_or(Refusal::Expired)?;
                self.expiries.remove(&(kept.expires, lease));
                self.expiries.insert((expires, lease));
                kept.expires = expires;
            }
            Command::Lock { lease, name } => {
                let lease = self.leases.get_mut(&lease).ok_or(Refusal::Expired)?;
                if let Some(&held) = self.tokens.get(&name) {
                    // Grant the lock again to its holder, which retries if it missed the response.
                    if lease.locks.contains(&name) {
                        return Ok(held);
                    }
                    return Err(Refusal::Held);
                }
                lease.locks.insert(name.clone());
                self.tokens.insert(name, token);
            }
            Command::Unlock { lease, name } => {
                let lease = self.leases.get_mut(&lease).ok_or(Refusal::Expired)?;
                if lease.locks.remove(&name) {
                    self.tokens.remove(&name);
                }
            }
        }
        Ok(token)
    }

    /// Leases keep expiring while a disk is low on space, so clients must be able to renew them.
    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::KeepAlive { .. } | Command::Unlock { .. })
    }

    fn next_timer(&self) -> Option<SystemTime> {
        self.expiries.first().map(|&(expires, _)| expires)
    }

    fn on_timer(&mut self, _: &Context) {
        if let Some((_, id)) = self.expiries.pop_first()
            && let Some(lease) = self.leases.remove(&id)
        {
            for name in lease.locks {
                self.tokens.remove(&name);
            }
        }
    }
}

struct Client {
    shard: Shard<Locks>,
    lease: u64,
}

impl Client {
    /// Gets a lease. A retry with the same `request_id` gets the same lease, on any node.
    async fn connect(node: &Node, request_id: &str) -> Result<Self> {
        let shard = node.shards::<Locks>("locks")?.for_key("");
        let lease = shard.propose_once(request_id, Command::Grant).await??;
        Ok(Self { shard, lease })
    }

    async fn keep_alive(&self) -> Result<()> {
        let command = Command::KeepAlive { lease: self.lease };
        self.shard.propose(command).await??;
        Ok(())
    }

    /// Waits until this client holds the lock `name`, and returns its fencing token.
    async fn lock(&self, name: &str) -> Result<u64> {
        loop {
            let command = Command::Lock {
                lease: self.lease,
                name: name.to_owned(),
            };
            match self.shard.propose(command).await? {
                Ok(token) => return Ok(token),
                Err(Refusal::Held) => {
                    self.watch(name, Option::is_none).await?;
                }
                Err(refusal) => return Err(refusal.into()),
            }
        }
    }

    async fn unlock(&self, name: &str) -> Result<()> {
        let command = Command::Unlock {
            lease: self.lease,
            name: name.to_owned(),
        };
        self.shard.propose(command).await??;
        Ok(())
    }

    /// Waits until the token of the lock `name` is `wanted`, and returns that token.
    async fn watch(&self, name: &str, wanted: fn(&Option<u64>) -> bool) -> Result<Option<u64>> {
        let name = name.to_owned();
        let find = move |locks: &Locks| {
            let token = locks.tokens.get(&name).copied();
            if wanted(&token) { Some(token) } else { None }
        };
        Ok(self.shard.wait_for(find).await?)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut cluster = TestCluster::start(3, |node| node.shards::<Locks>("locks", 1)).await?;
    for node in cluster.nodes() {
        let id = node.id();
        let shard = node.shards::<Locks>("locks")?.for_key("");
        let report = move |token| async move {
            println!("node {id} leads with the token {token}");
            std::future::pending::<()>().await;
        };
        tokio::spawn(async move { shard.while_leading(report).await });
    }

    let first = Client::connect(cluster.node(1), "first client").await?;
    let old_token = first.lock("printer").await?;
    assert_eq!(first.lock("printer").await?, old_token);
    let second = Client::connect(cluster.node(2), "second client").await?;
    cluster.kill(1).await?;
    let first_again = Client::connect(cluster.node(3), "first client").await?;
    assert_eq!(first_again.lease, first.lease);

    // Only the second client keeps its lease alive, so it gets the lock.
    let (new_token, kept) = tokio::join!(second.lock("printer"), async {
        cluster.advance_time(LEASE / 2).await;
        let kept = second.keep_alive().await;
        cluster.advance_time(LEASE / 2).await;
        kept
    });
    kept?;
    let new_token = new_token?;
    println!("the lock has moved from the token {old_token} to {new_token}");
    assert!(new_token > old_token);
    assert!(first_again.keep_alive().await.is_err());

    second.unlock("printer").await?;
    first_again.watch("printer", Option::is_none).await?;
    Ok(cluster.shutdown().await?)
}
