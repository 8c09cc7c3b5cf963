//! The program in the repository's README. `make readme` runs it as three processes.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "it is a command-line program"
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

    let counters = node.shards::<Counters>("counters")?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let name = line.strip_prefix("get ").unwrap_or(&line);
        let shard = counters.for_key(name);
        let result = if line.starts_with("get ") {
            let count = |state: &Counters| state.0.get(name).copied().unwrap_or(0);
            shard.read(count).await
        } else {
            shard.propose(name.to_owned()).await
        };
        match result {
            Ok(count) => println!("{name} = {count}"),
            Err(error) => eprintln!("{error:#}"),
        }
    }
    Ok(node.shutdown().await?)
}
