//! Checks that named shards can be created and deleted, and that nothing remains of the deleted ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_manager::NodeStanding;
use quicraft_tests::managed::meta_name;
use quicraft_transport::internal::frame::PROTOCOL_VERSION;
use tokio::time::{Instant, sleep};

use super::injector::Injector;
use super::liveness::observing;
use super::observe::Observer;
use crate::clients::{NAME_PREFIX, NamedShared};
use crate::cluster::{Cluster, Node, TENANTS, only_shard};
use crate::disk::{StoredFile, files_in};
use crate::ledger::Record;

/// The difference between the group ID of a named shard and its number.
const ID_OFFSET: u64 = 7_000_000_000;

/// The pause before a check is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time within which a healthy cluster must have served a call or deleted a replica.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time from a deletion until the `meta` group has purged the name from its log.
const NAME_PURGE_DELAY: Duration = Duration::from_secs(20);

/// Returns the documented time within which a log of this size is rewritten.
fn erasure_delay(log_bytes: usize) -> Duration {
    let mebibytes = log_bytes as f64 / f64::from(1 << 20);
    Duration::from_secs_f64(4.0 * mebibytes).max(Duration::from_secs(5))
}

/// Repeats `attempt` until it succeeds. Returns its last error once `deadline` has passed.
async fn persist<T>(
    injector: &mut Injector,
    observer: &mut Observer,
    deadline: Instant,
    attempt: impl AsyncFn() -> Result<T, String>,
) -> Result<T, String> {
    loop {
        match observing(injector, observer, attempt()).await {
            Err(_) if Instant::now() < deadline => {}
            result => return result,
        }
        observing(injector, observer, sleep(RETRY_PAUSE)).await;
    }
}

/// Checks that each of the healthy `nodes` serves all shards, and creates and deletes one. Each of
/// those steps may take until `limit` has passed.
pub(super) async fn check_service(
    injector: &mut Injector,
    observer: &mut Observer,
    nodes: &BTreeSet<u64>,
    limit: Duration,
) {
    if !injector.cluster.plan().features.has_named_shards {
        return;
    }
    let shared = injector.named.shared.clone();
    let queries = async || shared.query_all(nodes).await;
    let mut result = persist(injector, observer, Instant::now() + limit, queries).await;
    for &node in nodes {
        if result.is_err() || !may_create(&injector.cluster, nodes) {
            break;
        }
        let is_seeded = (injector.cluster.plan().seed / 2 + node).is_multiple_of(2);
        let cycle = async || shared.cycle(node, nodes, is_seeded, limit).await;
        result = persist(injector, observer, Instant::now() + limit, cycle).await;
    }
    if let Err(problem) = result {
        observer.violate(format_args!(
            "the healthy nodes {nodes:?} do not serve named shards: {problem}"
        ));
        observer.check(&injector.cluster);
    }
}

/// Returns whether the cluster has switched its protocol, and the `healthy` nodes can be a majority of
/// a new shard. An operator may have given the existing groups fewer voters than a new one gets.
fn may_create(cluster: &Cluster, healthy: &BTreeSet<u64>) -> bool {
    let mut nodes = healthy.iter().filter_map(|&id| cluster.running(id));
    nodes.all(|node| {
        let state = node.cluster_state();
        let may_vote = |&&id: &&u64| {
            !state.is_read_replica(id) && state.standing(id) != Some(NodeStanding::Removed)
        };
        let candidates = state.nodes.keys().filter(may_vote);
        let factor = state.replication_factor(&only_shard(TENANTS));
        let voters = factor.unwrap_or(usize::MAX).min(candidates.clone().count());
        let is_member = |id| state.standing(id) == Some(NodeStanding::Member);
        let available = candidates.filter(|&&id| healthy.contains(&id) && is_member(id));
        node.manager.active_protocol() == Some(PROTOCOL_VERSION)
            && is_member(node.id)
            && available.count() * 2 > voters
    })
}

/// Checks the shards of a healthy cluster, and that nothing remains of any other.
pub(super) async fn check(injector: &mut Injector, observer: &mut Observer) {
    let nodes = injector.cluster.nodes().map(|node| node.id).collect();
    check_service(injector, observer, &nodes, HEALTHY_TIMEOUT).await;
    check_remains(injector, observer).await;
}

/// Deletes all shards of a healthy cluster, and checks that nothing remains of them.
pub(super) async fn check_deletion(injector: &mut Injector, observer: &mut Observer) {
    let shared = injector.named.shared.clone();
    let Some(node) = injector.cluster.nodes().map(|node| node.id).max() else {
        return;
    };
    match observing(injector, observer, shared.delete_all(node)).await {
        Ok(()) => check_remains(injector, observer).await,
        Err(problem) => observer.violate(problem),
    }
}

async fn check_remains(injector: &mut Injector, observer: &mut Observer) {
    let shared = injector.named.shared.clone();
    let nodes = injector.cluster.nodes().map(|node| node.id).collect();
    let began = Instant::now();
    let verify = async || shared.verify(&nodes).await;
    let shards = match persist(injector, observer, began + HEALTHY_TIMEOUT, verify).await {
        Ok(shards) => shards,
        Err(problem) => return observer.violate(problem),
    };
    let existing = Existing { shards, shared };

    for id in nodes {
        loop {
            let directory = injector.cluster.host(id).directory.path().to_owned();
            let Some(node) = injector.cluster.running(id) else {
                break;
            };
            let log = node.storage.log_files();
            let erasure = erasure_delay(log.iter().map(|file| file.bytes).sum());
            let mut files = node.storage.state_files();
            files.extend(files_in(&directory));

            let (remains, delay) = if let Some(remains) = existing.other_replica(node, &files) {
                (remains, Duration::ZERO)
            } else if let Some(remains) = existing.other_data(files.iter().chain(&log)) {
                (remains, erasure)
            } else if let Some(remains) = existing.other_name(files.iter().chain(&log)) {
                (remains, NAME_PURGE_DELAY + erasure)
            } else {
                break;
            };
            if began.elapsed() > HEALTHY_TIMEOUT + delay {
                observer.violate(format_args!(
                    "a deleted shard remains on node {id}: {remains}"
                ));
                return observer.check(&injector.cluster);
            }
            observing(injector, observer, sleep(RETRY_PAUSE)).await;
        }
    }
}

/// Returns the number of the named shard with the group ID `id`.
pub(super) fn number_of(id: u64) -> Option<u32> {
    u32::try_from(id.checked_sub(ID_OFFSET)?).ok()
}

/// Returns the numbers of the named shards whose group IDs occur in `text`.
fn numbers_in(text: &str) -> impl Iterator<Item = u32> {
    let words = text.split(|letter: char| !letter.is_ascii_digit());
    // No run creates a million shards, and the files also have times and other large numbers.
    words
        .filter_map(|word| number_of(word.parse().ok()?))
        .filter(|&number| number < 1_000_000)
}

/// The shards that exist.
struct Existing {
    /// The number of each shard, by name.
    shards: BTreeMap<String, u32>,
    shared: NamedShared,
}

impl Existing {
    fn is_other(&self, number: u32) -> bool {
        self.shards.values().all(|&shard| shard != number)
    }

    /// Describes a group, a log, a file or a record on `node` that belongs to another shard.
    fn other_replica(&self, node: &Node, files: &[StoredFile]) -> Option<String> {
        let is_other = |id| number_of(id).is_some_and(|number| self.is_other(number));
        let mut groups = node.manager.group_status().into_iter();
        if let Some(group) = groups.find(|group| is_other(group.id.get())) {
            return Some(format!("{} is running", group.name));
        }
        let mut logs = node.storage.groups().into_iter();
        if let Some(group) = logs.find(|group| is_other(group.get())) {
            return Some(format!("group {group} has a log"));
        }
        for file in files {
            let mut numbers = numbers_in(&file.name).chain(numbers_in(&file.text));
            // The list of a node's logs is a journal, in which a line with a minus sign removes a group.
            let is_removed = |number| {
                let line = format!("\n-{}\n", ID_OFFSET + u64::from(number));
                file.name == "logs" && file.text.contains(&line)
            };
            if let Some(number) = numbers.find(|&shard| self.is_other(shard) && !is_removed(shard))
            {
                return Some(format!("the file {} refers to shard {number}", file.name));
            }
        }

        let state = node.cluster_state();
        let mut groups = state
            .groups
            .iter()
            .filter(|(name, _)| **name != meta_name());
        if let Some((name, _)) = groups.find(|(_, group)| is_other(group.id)) {
            return Some(format!("the cluster state has {name}"));
        }
        let named = serde_json::to_value(&state.named).unwrap_or_default();
        let pending = &named["pending"];
        let is_empty = pending.as_object().is_some_and(|shards| shards.is_empty());
        (!is_empty).then(|| format!("the shards {pending} are pending"))
    }

    /// Describes a record in `files` that belongs to no existing shard.
    fn other_data<'a>(&self, mut files: impl Iterator<Item = &'a StoredFile>) -> Option<String> {
        files.find_map(|file| {
            let record = Record::find_all(&file.text).find(|&record| {
                let mut shards = self.shards.values();
                !shards.any(|&shard| self.shared.may_have(shard, record))
            })?;
            Some(format!("the file {} has record {record}", file.name))
        })
    }

    /// Describes a file that has a name, although there are no shards.
    fn other_name<'a>(&self, mut files: impl Iterator<Item = &'a StoredFile>) -> Option<String> {
        let file = files.find(|file| self.shards.is_empty() && file.text.contains(NAME_PREFIX))?;
        Some(format!("the file {} has its name", file.name))
    }
}
