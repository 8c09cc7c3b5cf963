//! Creating a named shard from a state, and reading it from a backup.

use quicraft::Backup;

use super::accounts::{Accounts, NAMED_SET, Size};
use super::{Cluster, Run, time};
use crate::Failure;
use crate::report::number;

pub(super) async fn measure(run: &mut Run) -> Result<(), Failure> {
    for rows in run.sizes(&[10_000, 1_000_000]) {
        let cluster = Cluster::start(1).await?;
        let node = &cluster.nodes[0];
        let banks = node.named_shards::<Accounts>(NAMED_SET)?;
        let state = || Accounts::filled(Size::of_rows(rows));
        let bytes = rmp_serde::to_vec_named(&state())?;
        let rows = number(rows as f64, 0);

        for round in run.rounds() {
            let name = format!("bank {round}");
            let created = time(banks.create_from(&name, state(), 0)).await?;

            let path = cluster.site.directory.path().join(&name);
            node.backup(&path).await?;
            let load = async {
                let shard = Backup::open(&path).await?.named(NAMED_SET, &name)?;
                shard.load::<Accounts>().await
            };
            let loaded = time(load).await?;
            banks.delete(&name).await?;

            let floor = time(async { rmp_serde::from_slice::<Accounts>(&bytes) }).await?;
            let case = format!("`create_from`, {rows} rows");
            run.record(&case, created, "Decoding three times", 3 * floor)?;
            let case = format!("Reading {rows} rows from a backup");
            run.record(&case, loaded, "Decoding", floor)?;
        }
        cluster.stop().await?;
    }
    Ok(())
}
