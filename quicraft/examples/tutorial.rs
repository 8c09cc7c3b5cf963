//! The README's program with the commands that the tutorial adds to it.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "an example prints its results"
)]

use std::collections::BTreeMap;
use std::error::Error;

use quicraft::{Node, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Counters(BTreeMap<String, u64>);

impl StateMachine for Counters {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, name: String) -> u64 {
        let count = self.0.entry(name).or_default();
        *count += 1;
        *count
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let id = args.next().ok_or("usage: hello ID ADDRESS...")?;
    let node = Node::builder(format!("data-{id}"))
        .credentials(format!("node-{id}"))
        .members((1..).zip(args))
        .shards::<Counters>("counters", 16)
        .start()
        .await?;
    eprintln!("node {id} is running as process {}", std::process::id());

    for line in std::io::stdin().lines() {
        match run(&node, &line?).await {
            Ok(output) => println!("{output}"),
            Err(error) => eprintln!("{error:#}"),
        }
    }
    Ok(node.shutdown().await?)
}

async fn run(node: &Node, line: &str) -> Result<String, Box<dyn Error>> {
    let counters = node.shards::<Counters>("counters")?;
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name] => {
            let count = counters.for_key(name).propose(name.to_owned()).await?;
            Ok(format!("{name} = {count}"))
        }
        ["get", name] => {
            let shard = counters.for_key(name);
            let count = shard.read(|state| state.0.get(name).copied()).await?;
            Ok(format!("{name} = {}", count.unwrap_or(0)))
        }
        ["leader", name] => {
            let shard = counters.for_key(name);
            let groups = node.status().await?.groups;
            let group = groups.iter().find(|group| group.name == *shard.name());
            let leader = group.and_then(|group| group.leader).ok_or("no leader")?;
            Ok(format!("node {leader} leads {}", shard.name()))
        }
        ["add", id, address] => {
            node.add_node(id.parse()?, address).await?;
            Ok(format!("node {id} has joined"))
        }
        _ => Err("type NAME, get NAME, leader NAME or add ID ADDRESS".into()),
    }
}
