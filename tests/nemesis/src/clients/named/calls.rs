//! Makes single calls to the named shards, and passes their results to the checker.

use std::fmt;
use std::time::Duration;

use quicraft::{Error, ErrorKind};
use quicraft_checker::named::{Span, Tenant};
use tokio::time::timeout;

use super::Shared;
use crate::clients::client::while_up;
use crate::cluster::{ClientAccess, TENANTS};
use crate::ledger::{Action, AnySet, AnyShard, Ledger, Outcome, REQUEST_TIMEOUT, Record};

/// The number of handles that are kept. Most of them belong to deleted shards.
const HANDLES_KEPT: usize = 48;

/// The result of a call. The error describes the call and its failure.
pub(super) type Called<T> = Result<T, String>;

/// A node's set of named shards.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub(super) access: ClientAccess,
    pub(super) set: AnySet,
    timeout: Duration,
}

impl Caller {
    /// Returns `None` if the node has not started, or runs a faulty release.
    pub(super) fn of(access: ClientAccess) -> Option<Self> {
        let set = AnySet::of(access.app.api()?, TENANTS)?;
        Some(Self {
            access,
            set,
            timeout: REQUEST_TIMEOUT,
        })
    }

    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        Self {
            access: self.access,
            set: self.set.with_timeout(timeout),
            timeout,
        }
    }

    pub(super) fn handle(&self, name: &str, shard: AnyShard) -> Handle {
        Handle {
            access: self.access.clone(),
            name: name.to_owned(),
            shard,
        }
    }
}

/// A node's handle to one incarnation of a name.
#[derive(Debug, Clone)]
pub(super) struct Handle {
    pub(super) access: ClientAccess,
    pub(super) name: String,
    pub(super) shard: AnyShard,
}

impl Handle {
    pub(super) fn number(&self) -> u32 {
        self.shard.name().shard().unwrap_or_default()
    }

    pub(super) fn tenant(&self, ledger: &Ledger) -> Tenant {
        Tenant {
            name: self.name.clone(),
            shard: self.number(),
            records: ledger.record_numbers(),
        }
    }
}

impl Shared {
    /// Returns the sets of all nodes that serve.
    pub(super) fn callers(&self) -> Vec<Caller> {
        let nodes = self.serving.all().into_iter();
        nodes.filter_map(Caller::of).collect()
    }

    /// Awaits `request` unless its node crashes, and adds its result to the trace.
    async fn call<T>(
        &self,
        access: &ClientAccess,
        what: String,
        request: impl Future<Output = Result<T, Error>>,
        describe: impl FnOnce(&T) -> String,
    ) -> Called<T> {
        let node = access.node;
        self.trace
            .record(format_args!("node {node}: {what} begins"));
        let (result, text) = match while_up(access, Box::pin(request)).await {
            Some(Ok(value)) => {
                let text = describe(&value);
                (Ok(value), text)
            }
            Some(Err(error)) => {
                // The message may have a reading of the machine's clock.
                self.trace.annotate(format_args!("node {node}: {error:#}"));
                let text = format!("{:?}", error.kind());
                (Err(format!("{error:#}")), text)
            }
            None => (Err("the node is down".to_owned()), "down".to_owned()),
        };
        self.trace
            .record(format_args!("node {node}: {what}: {text}"));
        result.map_err(|error| format!("{what} fails on node {node}: {error}"))
    }

    /// Like [`Self::call`], for a request to a shard.
    async fn call_shard<T>(
        &self,
        handle: &Handle,
        what: impl fmt::Display,
        request: impl Future<Output = Result<T, Error>>,
        describe: impl FnOnce(&T) -> String,
    ) -> Called<T> {
        let request = async {
            let result = request.await;
            if matches!(&result, Err(error) if error.kind() == ErrorKind::ShardDeleted) {
                let now = self.now();
                let number = handle.number();
                self.state().checker.gone(&handle.name, number, now);
                self.count("stale handles");
            }
            result
        };
        let what = format!("{what} {}", handle.shard.name());
        self.call(&handle.access, what, request, describe).await
    }

    pub(super) fn keep(&self, handle: Handle) {
        let mut state = self.state();
        if state.handles.len() == HANDLES_KEPT {
            state.handles.pop_front();
        }
        state.handles.push_back(handle);
    }

    /// Records that a call has returned `handle`, or no shard, for `name`.
    fn found(&self, name: &str, span: Span, handle: Option<&Handle>) {
        let number = handle.map(Handle::number);
        self.state().checker.found(name, span, number);
        if let Some(handle) = handle {
            self.keep(handle.clone());
        }
    }

    pub(super) async fn create(&self, caller: &Caller, name: &str) -> Called<Handle> {
        let began = self.now();
        let what = format!("create {name:?}");
        let created = self.call(&caller.access, what, caller.set.create(name), group_of);
        let handle = caller.handle(name, created.await?);
        self.found(name, self.since(began), Some(&handle));
        Ok(handle)
    }

    /// Creates `name` from `ledger`, which has been migrated to `release`.
    pub(super) async fn create_from(
        &self,
        caller: &Caller,
        name: &str,
        mut ledger: Ledger,
        release: u64,
    ) -> Called<Handle> {
        ledger.records.push(Record::new(self.next_record()));
        let records = ledger.record_numbers();
        self.state().checker.begin_seed(name, records.clone());
        let began = self.now();
        let power = &caller.access.app.storage.power;
        let request = caller.set.create_from(name, ledger, release, power);
        let what = format!("create {name:?} from {} records", records.len());
        let created = self.call(&caller.access, what, request, group_of).await?;

        let handle = caller.handle(name, created);
        let span = self.since(began);
        self.found(name, span, Some(&handle));
        let tenant = Tenant {
            name: name.to_owned(),
            shard: handle.number(),
            records,
        };
        self.state().checker.seeded(&tenant, span.ended);
        self.count("tenants restored");
        Ok(handle)
    }

    pub(super) async fn get(&self, caller: &Caller, name: &str) -> Called<Option<Handle>> {
        let began = self.now();
        let describe = |shard: &Option<AnyShard>| format!("{:?}", shard.as_ref().map(group_of));
        let what = format!("get {name:?}");
        let found = self.call(&caller.access, what, caller.set.get(name), describe);
        let handle = found.await?.map(|shard| caller.handle(name, shard));
        self.found(name, self.since(began), handle.as_ref());
        Ok(handle)
    }

    /// Returns all shards without telling the checker.
    pub(super) async fn list_unchecked(&self, caller: &Caller) -> Called<Vec<Handle>> {
        let describe = |shards: &Vec<_>| format!("{} shards", shards.len());
        let what = "list".to_owned();
        let listed = self.call(&caller.access, what, caller.set.list(), describe);
        let shards = listed.await?.into_iter();
        Ok(shards
            .map(|(name, shard)| caller.handle(&name, shard))
            .collect())
    }

    /// Returns all shards, and records which of `names` are free.
    pub(super) async fn list(&self, caller: &Caller, names: &[String]) -> Called<Vec<Handle>> {
        let began = self.now();
        let handles = self.list_unchecked(caller).await?;
        let span = self.since(began);
        for handle in &handles {
            self.found(&handle.name, span, Some(handle));
        }
        for name in names {
            if handles.iter().all(|handle| handle.name != *name) {
                self.found(name, span, None);
            }
        }
        Ok(handles)
    }

    /// Deletes `name`, but drops the call after `patience`.
    pub(super) async fn delete(
        &self,
        caller: &Caller,
        name: &str,
        patience: Duration,
    ) -> Called<bool> {
        let began = self.now();
        // The call looks its shard up within its timeout. Timers are rounded up to milliseconds.
        let ended = began + patience.min(caller.timeout) + Duration::from_millis(2);
        let span = Span { began, ended };
        self.state().checker.begin_deletion(name, span);
        let what = format!("delete {name:?}");
        let request = caller.set.delete(name);
        let deleted = self.call(&caller.access, what, request, bool::to_string);
        let deleted = timeout(patience, deleted).await;
        let existed = deleted.map_err(|_| format!("deleting {name:?} takes too long"))??;
        let span = self.since(began);
        self.state().checker.end_deletion(name, span, existed);
        if existed {
            self.count("tenants deleted");
        }
        Ok(existed)
    }

    /// Appends a new record.
    pub(super) async fn write(&self, handle: &Handle) -> Called<()> {
        let write = self.next_record();
        self.state().checker.begin_write(write, handle.number());
        let began = self.now();
        let request = async {
            let action = Action::Append(Record::new(write));
            let result = handle.shard.propose(action).await;
            if let Err(error) = &result
                && !error.is_outcome_unknown()
                && error.kind() != ErrorKind::ShardDeleted
            {
                self.state().checker.refused(write);
            }
            result
        };
        let what = format!("write {write} to");
        let describe = |outcome: &Outcome| format!("{outcome:?}");
        let outcome = self.call_shard(handle, what, request, describe).await?;
        let Outcome::Appended { shard, position } = outcome else {
            panic!("write {write} has had the outcome {outcome:?}");
        };
        let span = self.since(began);
        let mut state = self.state();
        state.checker.acknowledged(write, span, shard, position);
        Ok(())
    }

    /// Sets a timer, which the shard or a restored copy of it must fire once.
    pub(super) async fn set_timer(&self, handle: &Handle, delay: Duration) -> Called<()> {
        let request = handle.shard.propose(Action::Set(self.next_record(), delay));
        let set = self.call_shard(handle, "set a timer in", request, |_| "done".to_owned());
        set.await.map(drop)
    }

    pub(super) async fn query(&self, handle: &Handle) -> Called<()> {
        let began = self.now();
        let request = handle.shard.count_records();
        let count = self.call_shard(handle, "query", request, usize::to_string);
        let count = count.await?;
        let span = self.since(began);
        self.state().checker.counted(handle.number(), span, count);
        Ok(())
    }

    pub(super) async fn read(&self, handle: &Handle) -> Called<Ledger> {
        let began = self.now();
        let request = handle.shard.read(Ledger::clone);
        let ledger = self.call_shard(handle, "read", request, length_of).await?;
        let span = self.since(began);
        self.state().checker.read(&handle.tenant(&ledger), span);
        Ok(ledger)
    }

    pub(super) async fn read_local(&self, handle: &Handle) -> Called<Ledger> {
        let request = async { Ok(handle.shard.read_local(0, Ledger::clone).await?.0) };
        let read = self.call_shard(handle, "read locally", request, length_of);
        let ledger = read.await?;
        let span = self.since(Duration::ZERO);
        self.state().checker.read(&handle.tenant(&ledger), span);
        Ok(ledger)
    }
}

fn group_of(shard: &AnyShard) -> String {
    shard.name().to_string()
}

fn length_of(ledger: &Ledger) -> String {
    format!("{} records", ledger.records.len())
}
