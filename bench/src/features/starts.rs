//! The time from starting a stopped cluster with almost no data until its first write.

use futures_util::future::try_join_all;
use quicraft::Node;
use tokio::time::Instant;

use super::accounts::{self, Accounts, Command};
use super::{Cluster, Run, time};
use crate::{Failure, LIMIT};

pub(super) async fn measure(run: &mut Run) -> Result<(), Failure> {
    for (count, case) in run.sizes(&[(1, "Restart, 1 shard"), (16, "Restart, 16 shards")]) {
        let site = Cluster::start(count).await?.stop().await?;
        for _ in run.rounds() {
            let began = Instant::now();
            let nodes = site.launch(|node| accounts::declare(node, count)).await?;
            let shards = nodes[0].shards::<Accounts>(accounts::SET)?;
            let writes = shards
                .iter()
                .map(async |shard| shard.propose(Command::deposit(0)).await);
            try_join_all(writes).await?;
            let took = began.elapsed();

            // A transfer is an election that does not wait for a timeout.
            for node in &nodes {
                node.wait_until_ready(LIMIT).await?;
            }
            let shard = shards.get(0).ok_or("there are no shards")?;
            let target = if shard.leader() == Some(1) { 2 } else { 1 };
            let manager = nodes[0].manager();
            let floor = time(manager.transfer(shard.name(), target, began + LIMIT)).await?;
            run.record(case, took, "One election", floor)?;
            try_join_all(nodes.iter().map(Node::shutdown)).await?;
        }
    }
    Ok(())
}
