//! Makes the calls to named shards that must succeed while a majority is healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::calls::{Called, Caller};
use super::racing::names;
use super::{NAME_PREFIX, Shared};
use crate::kv::Version;
use crate::ledger::{Ledger, REQUEST_TIMEOUT};

impl Shared {
    fn callers_on(&self, nodes: &BTreeSet<u64>) -> Called<Vec<Caller>> {
        if self.state().surveyed.is_none() {
            return Err("the shards that have survived cannot all be read".to_owned());
        }
        let caller = |&node| {
            let caller = self.serving.of(node).and_then(Caller::of);
            caller.ok_or_else(|| format!("node {node} has not started"))
        };
        nodes.iter().map(caller).collect()
    }

    /// Lists the shards on each of `nodes`, and queries each shard there.
    pub(crate) async fn query_all(&self, nodes: &BTreeSet<u64>) -> Called<()> {
        let callers = self.callers_on(nodes)?;
        let queries = callers.iter().map(|caller| async move {
            for handle in self.list(caller, &names()).await? {
                self.query(&handle).await?;
            }
            Ok(())
        });
        join_all(queries).await.into_iter().collect()
    }

    /// Creates a shard through `node`, writes to it on all `nodes`, and deletes it. If `is_seeded` is
    /// set and the node may do so, it creates the shard from a state. Creating and deleting may each take
    /// until `limit` has passed, because they need several syncs in a row.
    pub(crate) async fn cycle(
        &self,
        node: u64,
        nodes: &BTreeSet<u64>,
        is_seeded: bool,
        limit: Duration,
    ) -> Called<()> {
        let callers = self.callers_on(nodes)?;
        let caller = callers.iter().find(|caller| caller.access.node == node);
        let caller = caller.ok_or("the node is not healthy")?;
        let caller = &caller.clone().with_timeout(limit);
        let name = &format!("{NAME_PREFIX}of node {node}");
        let app = &caller.access.app;
        let may_seed = !app.cluster_state().is_read_replica(node)
            && caller.access.manager.active_release() >= app.version.number();

        // An earlier attempt may have left the shard behind.
        self.delete(caller, name, limit).await?;
        if is_seeded && may_seed {
            let release = Version::One.number();
            let created = self.create_from(caller, name, Ledger::default(), release);
            let created = timeout(limit, created).await;
            created.map_err(|_| format!("creating {name:?} from a state takes too long"))??;
        } else {
            self.create(caller, name).await?;
        }
        let mut handles = Vec::new();
        for other in &callers {
            let handle = self.get(other, name).await?.ok_or("the shard is gone")?;
            self.write(&handle).await?;
            handles.push(handle);
        }

        if !self.delete(caller, name, limit).await? {
            return Err("the shard is gone".to_owned());
        }
        let writes = join_all(handles.iter().map(|handle| self.write(handle))).await;
        if writes.iter().any(Result::is_ok) {
            self.violate(format_args!(
                "{name:?} has acknowledged a write after its deletion had returned"
            ));
        }
        Ok(())
    }

    /// Reads every replica on `nodes`, and compares each node's events with its list. Returns the
    /// number of each shard by name. The clients must not be racing.
    pub(crate) async fn verify(&self, nodes: &BTreeSet<u64>) -> Called<BTreeMap<String, u32>> {
        let mut shards = BTreeMap::new();
        for caller in self.callers_on(nodes)? {
            let node = caller.access.node;
            let manager = &caller.access.manager;
            shards.clear();
            for handle in self.list(&caller, &names()).await? {
                shards.insert(handle.name.clone(), handle.number());
                self.query(&handle).await?;
                if manager.operations(handle.shard.name()).is_ok()
                    && self.read(&handle).await?.release().number() < manager.active_release()
                {
                    let group = handle.shard.name();
                    return Err(format!("{group} is not migrated on node {node}"));
                }
            }

            let state = self.state();
            let view = state.views.get(&node).ok_or("a node is not followed")?;
            let exists = |number| shards.values().any(|shard| shard == number);
            if view.shards != shards || !view.working.iter().all(exists) {
                return Err(format!(
                    "node {node} lists {shards:?}, but its events and its work are {view:?}"
                ));
            }
        }
        self.check();
        Ok(shards)
    }

    /// Deletes all shards through `node`.
    pub(crate) async fn delete_all(&self, node: u64) -> Called<()> {
        for caller in self.callers_on(&[node].into())? {
            for handle in self.list(&caller, &names()).await? {
                self.delete(&caller, &handle.name, REQUEST_TIMEOUT).await?;
            }
        }
        Ok(())
    }
}
