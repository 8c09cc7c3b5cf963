//! The README's counters, with a release number, timers and request IDs. `tools/released/readme`
//! builds this program with the libraries of the previous version too, so it uses only that API.
//!
//! The cluster holds its switches back, so that a node can be rolled back, until a node starts with
//! `SWITCH` in its environment. Each node compares all replicas before it stops.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::time::{Duration, SystemTime};

use quicraft::{Context, Node, StateMachine};
use serde::{Deserialize, Serialize};

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
struct Counters {
    counts: BTreeMap<String, u64>,
    timers: VecDeque<SystemTime>,
    /// A mix of the seeds of all events, which depend on their times.
    seeds: u64,
    #[serde(skip)]
    context: Context,
}

impl StateMachine for Counters {
    type Command = String;
    type Response = u64;

    fn observe(&mut self, context: &Context) {
        self.seeds = self.seeds.rotate_left(1) ^ context.seed();
        self.context = context.clone();
    }

    fn apply(&mut self, name: String) -> u64 {
        let due = self.context.time() + Duration::from_millis(300);
        self.timers.push_back(due);
        let count = self.counts.entry(name).or_default();
        *count += 1;
        *count
    }

    fn next_timer(&self) -> Option<SystemTime> {
        self.timers.front().copied()
    }

    fn on_timer(&mut self, _: &Context) {
        self.timers.pop_front();
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let id = args.next().ok_or("usage: features ID ADDRESS...")?;
    let is_new = !std::fs::exists(format!("data-{id}"))?;
    let node = Node::builder(format!("data-{id}"))
        .credentials(format!("node-{id}"))
        .members((1..).zip(args))
        .shards::<Counters>("counters", 4)
        .release(1)
        .start()
        .await?;
    node.wait_until_ready(PATIENCE).await?;
    if is_new {
        node.hold_release().await?;
    } else if std::env::var_os("SWITCH").is_some() {
        node.activate_release().await?;
    }

    let counters = node.shards::<Counters>("counters")?;
    for (number, name) in std::io::stdin().lines().enumerate() {
        let (name, request) = (name?, format!("{}/{number}", std::process::id()));
        let shard = counters.for_key(&name);
        shard.propose_once(&request, name.clone()).await?;
        println!("{name} = {}", shard.propose_once(&request, name.clone()).await?);
    }

    let protocol = std::fs::read_to_string(format!("data-{id}/incarnation/protocol"))?;
    let is_upgraded = protocol.trim() == "10";
    for compared in node.compare_replicas().await {
        let comparison = compared.result?;
        if !comparison.is_match() || is_upgraded && comparison.digests.len() < 3 {
            eprintln!("{comparison}");
        }
    }
    if std::env::var_os("SWITCH").is_some() && !is_upgraded {
        eprintln!("the cluster has not switched to the new protocol version");
    }
    Ok(node.shutdown().await?)
}
