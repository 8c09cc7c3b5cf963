//! Checks which named shards survive a disaster, or a mistake that may lose writes.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use quicraft_checker::named::{Promise, Tenant};
use quicraft_manager::GroupName;
use tokio::time::{Instant, sleep};

use super::calls::{Called, Caller};
use super::{NamedClients, Shared};
use crate::clients::client::while_up;
use crate::cluster::{Node, TENANTS};
use crate::ledger::{AnySet, Ledger, Oracle, REQUEST_TIMEOUT};

/// The pause between two attempts to read all shards.
const SURVEY_PAUSE: Duration = Duration::from_millis(250);

impl NamedClients {
    /// Stops the clients until [`Self::resume`], because the cluster may lose data.
    pub(crate) fn interrupt(&mut self) {
        self.stop();
        Oracle::get().start_over(TENANTS);
    }

    /// Expects the effects of all calls that have ended before `time` to survive, except for those that the
    /// previous interruption was allowed to lose.
    pub(crate) fn expect_before(&mut self, time: Instant) {
        let unchecked = self.shared.state().unchecked.clone();
        match unchecked {
            // The clients have made no call since then.
            Some(earlier) => self.promise = earlier,
            None => self.promise.before = time - self.shared.began,
        }
    }

    /// Expects `group` to keep only the writes that have ended before `time`, if there is one.
    pub(crate) fn allow_loss(&mut self, group: &GroupName, time: Option<Instant>) {
        if let Some(number) = group.shard().filter(|_| group.family() == TENANTS) {
            let before = time.map_or(Duration::ZERO, |time| time - self.shared.began);
            self.promise.damaged.insert(number, before);
        }
    }

    /// Expects the shards and the deletions that `node` knows to survive, and the records that it has
    /// applied in the groups for which `counts` holds.
    pub(crate) async fn expect_held_by(
        &mut self,
        node: &Node,
        counts: impl Fn(&GroupName) -> bool,
    ) {
        let promise = &mut self.promise;
        let Some(set) = node.api().and_then(|api| AnySet::of(api, TENANTS)) else {
            return;
        };
        let named = node.cluster_state().named.clone();
        let numbers = (1..).filter(|&number| named.is_deleted(number));
        let deletions = usize::try_from(named.deletions()).unwrap_or(0);
        promise.deleted.extend(numbers.take(deletions));

        // The events list the shards without asking a majority.
        let mut events = set.events();
        let mut shards = Vec::new();
        while let Some(Ok((name, Some(shard)))) = events.next().now_or_never() {
            shards.push((name, shard));
        }
        for (name, shard) in shards {
            let mut records = Vec::new();
            if node.manager.operations(shard.name()).is_ok()
                && counts(shard.name())
                && let Ok((applied, _)) = shard.read_local(0, Ledger::record_numbers).await
            {
                records = applied;
            }
            promise.held.push(Tenant {
                name,
                shard: shard.name().shard().unwrap_or_default(),
                records,
            });
        }
    }

    /// Deletes the shard `name` through `node`, because all of its data is lost.
    pub(crate) fn give_up(&self, node: &Node, name: &str) {
        let shared = self.shared.clone();
        let name = name.to_owned();
        if let Some(caller) = shared.serving.of(node.id).and_then(Caller::of) {
            node.run(|_| async move {
                if shared.delete(&caller, &name, REQUEST_TIMEOUT).await == Ok(true) {
                    shared.count("tenants given up");
                }
            });
        }
    }

    /// Starts the clients again if they were interrupted. They first check the expectations.
    pub(crate) fn resume(&mut self) {
        if self.task.is_empty() {
            let promise = std::mem::take(&mut self.promise);
            self.shared.state().unchecked = Some(promise.clone());
            self.spawn(Some(promise));
        }
    }
}

impl Shared {
    /// Reads all shards as soon as that is possible, and checks that they keep `promise`.
    pub(super) async fn survey(&self, promise: &Promise) {
        let tenants = loop {
            match self.read_all().await {
                Ok(tenants) => break tenants,
                Err(error) => self.trace.annotate(format_args!("no survey: {error}")),
            }
            sleep(SURVEY_PAUSE).await;
        };
        self.trace.record(format_args!("{tenants:?} have survived"));
        Oracle::get().start_over(TENANTS);
        let now = self.now();
        self.state().checker.start_over(promise, &tenants, now);
        self.state().unchecked = None;
        self.count("surveys");
        self.check();
    }

    async fn read_all(&self) -> Called<Vec<Tenant>> {
        let callers = self.callers();
        if callers.is_empty() {
            return Err("no node serves".to_owned());
        }
        let lists = callers.iter().map(|caller| self.list_unchecked(caller));
        let (handles, _) = select_ok(lists.map(Box::pin)).await?;
        let mut tenants = Vec::new();
        for handle in handles {
            let reads = callers.iter().map(|caller| read(caller, &handle.name));
            tenants.push(select_ok(reads.map(Box::pin)).await?.0);
        }
        Ok(tenants)
    }
}

async fn read(caller: &Caller, name: &str) -> Called<Tenant> {
    let read = async {
        let Some(shard) = caller.set.get(name).await? else {
            return Ok(None);
        };
        let ledger = shard.read(Ledger::clone).await?;
        Ok::<_, quicraft::Error>(Some(caller.handle(name, shard).tenant(&ledger)))
    };
    match while_up(&caller.access, read).await {
        Some(Ok(Some(tenant))) => Ok(tenant),
        other => Err(format!("{name:?} cannot be read: {other:?}")),
    }
}
