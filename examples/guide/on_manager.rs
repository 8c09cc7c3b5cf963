//! Stage 3: the application on the manager. The manager bootstraps the cluster, opens its groups,
//! adds nodes, and routes every proposal and read to the leader.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, ReadPolicy};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::{
    ChangeOptions, ClusterSpec, FactoryError, Group, GroupName, GroupSelection, GroupSpec,
    NewGroup, NodeRecord, RaftManager, RaftManagerConfig, RequestError, RequestOptions,
    group_factory, raft_config,
};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftTiming};
use quicraft_transport::{GroupId, Incarnation, Transport, TransportConfig};
use tokio::time::Instant;

use super::app::{Answer, Command, Machine, Types};
use quicraft_small_examples::memory::Log;

/// The ID of the group that holds the cluster state. It must be the same on all nodes and never
/// change.
const META: GroupId = GroupId::new(1);

/// The application's release number. Release 2 is the first that can decode `Command::Remove`.
const RELEASE: u64 = 2;

type AppGroup = Group<Types, Machine>;

/// Opens this node's replica of a group, with the arguments that used to go to `Raft::new`.
async fn open(manager: RaftManager, name: GroupName, id: GroupId) -> Result<(), FactoryError> {
    // A real application opens its storage here. Key it by `id`, because a name can be reused.
    let log = Log::default();
    let machine = Machine::default();
    let raft_config = Arc::new(raft_config::lan());
    let spec = GroupSpec::new(name, id, raft_config, log, machine, MemorySnapshots::new());
    manager.start_group::<Types, _, _, _>(spec).await?;
    Ok(())
}

struct Node {
    manager: RaftManager,
    transport: Transport,
}

impl Node {
    fn record(&self) -> Result<NodeRecord, Box<dyn Error>> {
        let address = self.transport.local_addr().ok_or("no address")?;
        let node = self.transport.node_id().get();
        Ok(NodeRecord::new(node, [address.to_string()]))
    }

    /// Joins the cluster. Every node makes the same call, on every start.
    async fn take_part(
        &self,
        members: Vec<NodeRecord>,
        groups: Vec<NewGroup>,
        raft_config: &Arc<Config>,
    ) -> Result<(), Box<dyn Error>> {
        let me = self.transport.node_id().get();
        let spec = ClusterSpec::new(me, members).with_groups(groups);
        let log = Log::default();
        let machine = Machine::default();
        let meta = machine.meta().clone();
        let group = GroupSpec::new(
            GroupName::parse("meta")?,
            META,
            Arc::clone(raft_config),
            log,
            machine,
            MemorySnapshots::new(),
        );
        // The second function deletes a group's stored data. This example has none.
        let factory = group_factory(open, |_, _| async { Ok(()) });
        self.manager
            .initialize_cluster::<Types, _, _, _>(spec, meta, group, factory)
            .await?;
        Ok(())
    }
}

fn start(
    authority: &Authority,
    id: u64,
    data: &Path,
    raft_config: &Config,
) -> Result<Node, Box<dyn Error>> {
    let folder = data.join(format!("node-{id}"));
    std::fs::create_dir_all(&folder)?;
    let credentials = authority.issue(NodeId::new(id)?)?.credentials(authority)?;
    let transport = Transport::builder(CredentialStore::new(credentials))
        .bind("127.0.0.1:0".parse()?)
        .incarnation(Incarnation::persisted(&folder)?)
        .config(TransportConfig::default().with_timing(RaftTiming::derive(raft_config)))
        .release(RELEASE)
        .start()?;
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::adaptive())?;
    Ok(Node { manager, transport })
}

/// Sets a key. Works on any node.
async fn put(group: &AppGroup, key: &str, value: &str) -> Result<Answer, RequestError> {
    let command = Command::Put {
        key: key.to_owned(),
        value: value.to_owned(),
    };
    // Setting a key twice is harmless, so the manager may retry the command.
    let options = RequestOptions::until(Instant::now() + Duration::from_secs(10)).idempotent();
    Ok(group.propose(command, options).await?.response)
}

/// Removes a key. Fails unless every node runs a release that can decode the command.
async fn remove(
    manager: &RaftManager,
    group: &AppGroup,
    key: String,
) -> Result<Answer, Box<dyn Error>> {
    if manager.active_release() < 2 {
        return Err("a node cannot read this yet: the upgrade is not complete".into());
    }
    let command = Command::Remove { key };
    let options = RequestOptions::until(Instant::now() + Duration::from_secs(10)).idempotent();
    Ok(group.propose(command, options).await?.response)
}

/// Reads a key on any node. The read sees every write that was acknowledged before it.
async fn get(group: &AppGroup, key: &'static str) -> Result<Option<String>, RequestError> {
    let deadline = Instant::now() + Duration::from_secs(10);
    group
        .query(ReadPolicy::ReadIndex, deadline, move |machine: &Machine| {
            machine.get(key)
        })
        .await
}

/// Runs a two-node cluster and grows it to three. Each node gets a subdirectory of `data`.
///
/// # Errors
///
/// Returns the first error from any step.
pub async fn run(data: &Path) -> Result<(), Box<dyn Error>> {
    let limit = Duration::from_secs(60);
    let raft_config = Arc::new(raft_config::lan());
    let authority = Authority::new(ClusterName::new("guide.example")?)?;
    let first = start(&authority, 1, data, &raft_config)?;
    let second = start(&authority, 2, data, &raft_config)?;
    let words = GroupName::parse("words")?;

    let members = vec![first.record()?, second.record()?];
    let groups = vec![NewGroup::new(words.clone(), [1, 2])];
    for node in [&first, &second] {
        node.take_part(members.clone(), groups.clone(), &raft_config)
            .await?;
    }
    for node in [&first, &second] {
        node.manager.wait_for_cluster_formation(limit).await?;
    }

    let here: AppGroup = first.manager.group(&words)?;
    let there: AppGroup = second.manager.group(&words)?;
    put(&here, "stop", "three").await?;
    put(&there, "from", "a follower or a leader").await?;
    if get(&there, "stop").await?.as_deref() != Some("three") {
        return Err("a read missed a write".into());
    }

    let third = start(&authority, 3, data, &raft_config)?;
    let known = vec![first.record()?, third.record()?];
    third.take_part(known, Vec::new(), &raft_config).await?;
    let options = ChangeOptions::until(Instant::now() + limit);
    second
        .manager
        .add_node(third.record()?, GroupSelection::All, &options)
        .await?;
    let group: AppGroup = third.manager.group(&words)?;
    if get(&group, "stop").await?.as_deref() != Some("three") {
        return Err("the new node missed a write".into());
    }

    // All nodes here run release 2, so the cluster can switch to it.
    first.manager.activate_release(options.deadline).await?;
    remove(&first.manager, &here, "stop".to_owned()).await?;
    if get(&group, "stop").await?.is_some() {
        return Err("the removed key still exists".into());
    }

    for node in [third, second, first] {
        node.manager.shutdown().await;
        node.transport.shutdown(Duration::from_secs(5)).await;
    }
    Ok(())
}
