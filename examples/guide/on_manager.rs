//! Stage 3: the application on the manager. The manager bootstraps the cluster or takes over the
//! group of stage 2, opens the groups, adds nodes, and routes every proposal and read to the leader.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use quicraft_manager::log_store::LogStoreOptions;
use quicraft_manager::storage::Storage;
use quicraft_manager::{
    ChangeOptions, ClusterSpec, FactoryError, Group, GroupFactory, GroupName, GroupSelection,
    GroupSpec, Meta, NewGroup, NodeRecord, RaftManager, RaftManagerConfig, RequestError,
    RequestOptions, group_factory,
};
use quicraft_transport::certs::{
    CredentialFiles, CredentialSettings, CredentialStore, Credentials,
};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftTiming, raft_config};
use quicraft_transport::{GroupId, Incarnation, Transport, TransportConfig};
use tokio::time::Instant;

use super::app::{Answer, Command, Machine, Types};
use super::on_transport::GROUP;
use super::server::{Server, Store};

/// The application's release number. Release 2 is the first that can decode `Command::Remove`.
const RELEASE: u64 = 2;

/// The time limit for forming or changing the cluster.
const LIMIT: Duration = Duration::from_secs(60);

/// A handle to one of the application's groups.
pub type AppGroup = Group<Types, Machine>;

/// Opens this node's replica of a group, with the arguments that used to go to `Raft::new`.
async fn open(
    store: Store,
    manager: RaftManager,
    name: GroupName,
    id: GroupId,
) -> Result<(), FactoryError> {
    let (log, machine) = store.open(id);
    let raft_config = Arc::new(raft_config::lan());
    let spec = GroupSpec::new(name, id, raft_config, log, machine, MemorySnapshots::new());
    manager.start_group::<Types, _, _, _>(spec).await?;
    Ok(())
}

fn factory(store: &Store) -> Arc<dyn GroupFactory> {
    let for_open = store.clone();
    let for_delete = store.clone();
    group_factory(
        move |manager, name, id| open(for_open.clone(), manager, name, id),
        move |_, id| {
            for_delete.delete(id);
            async { Ok(()) }
        },
    )
}

/// A running node.
pub struct Node {
    /// The manager, which runs the node's groups.
    pub manager: RaftManager,
    storage: Storage,
    transport: Transport,
}

/// Starts a node, which then bootstraps, joins or resumes its cluster in the background.
async fn start(server: &Server, spec: ClusterSpec) -> Result<Node, Box<dyn Error>> {
    let data = &server.data;
    let store = &server.store;
    let raft_config = Arc::new(raft_config::lan());
    let storage = Storage::open(data.join("meta"), LogStoreOptions::default())?;
    let (meta, meta_group) = Meta::open(&storage, Arc::clone(&raft_config)).await?;

    let files = CredentialFiles::in_directory(&server.certificates)?;
    let settings = CredentialSettings::default();
    let credentials = Credentials::load(&files, &settings)?;
    let transport = Transport::builder(CredentialStore::new(credentials))
        .udp_socket(server.socket.try_clone()?)
        .incarnation(Incarnation::persisted(&data.join("incarnation"))?)
        .config(TransportConfig::default().with_timing(RaftTiming::derive(&raft_config)))
        .release(RELEASE)
        .start()?;
    transport.follow_credentials(files, settings);

    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::adaptive())?;
    manager
        .initialize_cluster(spec, meta, meta_group, factory(store))
        .await?;
    Ok(Node {
        manager,
        storage,
        transport,
    })
}

/// Stops a node gracefully.
pub async fn stop(node: Node) -> Result<(), Box<dyn Error>> {
    node.manager.shutdown().await;
    node.storage.close().await?;
    node.transport.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

fn record(server: &Server) -> NodeRecord {
    NodeRecord::new(server.id.get(), [server.address.to_string()])
}

/// Sets a key. Works on any node.
pub async fn put(group: &AppGroup, key: &str, value: &str) -> Result<Answer, RequestError> {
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
pub async fn get(group: &AppGroup, key: &str) -> Result<Option<String>, RequestError> {
    let deadline = Instant::now() + Duration::from_secs(10);
    let key = key.to_owned();
    group
        .query(ReadPolicy::ReadIndex, deadline, move |machine: &Machine| {
            machine.get(&key)
        })
        .await
}

/// Starts a node on each of the `servers` that ran stage 2, and waits until the cluster has formed.
/// The group of stage 2 keeps its data, and gets the name `words`.
///
/// # Errors
///
/// Returns the first error from any step.
pub async fn take_over(servers: &[Server]) -> Result<Vec<Node>, Box<dyn Error>> {
    let mut nodes = Vec::new();
    for server in servers {
        let me = server.id.get();
        let members = servers.iter().map(record);
        let voters = servers.iter().map(|voter| voter.id.get());
        let words = GroupName::parse("words")?;
        let spec = ClusterSpec::new(me, members).taking_over(NewGroup::new(words, voters), GROUP);
        nodes.push(start(server, spec).await?);
    }
    for node in &nodes {
        node.manager.wait_for_cluster_formation(LIMIT).await?;
    }
    Ok(nodes)
}

/// Bootstraps a new cluster on the first two of three `servers`, and then adds the third.
///
/// # Errors
///
/// Returns the first error from any step.
pub async fn run(servers: &[Server]) -> Result<(), Box<dyn Error>> {
    let words = GroupName::parse("words")?;
    let initial_servers = &servers[..2];
    let mut nodes = Vec::new();
    for server in initial_servers {
        let me = server.id.get();
        let members = initial_servers.iter().map(record);
        let groups = [NewGroup::new(words.clone(), [1, 2])];
        let spec = ClusterSpec::new(me, members).with_groups(groups);
        nodes.push(start(server, spec).await?);
    }
    for node in &nodes {
        node.manager.wait_for_cluster_formation(LIMIT).await?;
    }

    let manager = &nodes[0].manager;
    let group: AppGroup = manager.group(&words)?;
    let on_second: AppGroup = nodes[1].manager.group(&words)?;
    put(&group, "stage", "three").await?;
    put(&on_second, "from", "a follower or a leader").await?;
    if get(&on_second, "stage").await?.as_deref() != Some("three") {
        return Err("a read missed a write".into());
    }

    let spec = ClusterSpec::new(3, [record(&servers[0]), record(&servers[2])]);
    let third = start(&servers[2], spec).await?;
    let new_node = record(&servers[2]);
    let member = &nodes[1].manager;
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    member
        .add_node(new_node, GroupSelection::All, &options)
        .await?;
    let on_third: AppGroup = third.manager.group(&words)?;
    if get(&on_third, "stage").await?.as_deref() != Some("three") {
        return Err("the new node missed a write".into());
    }

    // All nodes here run release 2, so the cluster can switch to it.
    manager.activate_release(options.deadline).await?;
    remove(manager, &group, "stage".to_owned()).await?;
    if get(&on_third, "stage").await?.is_some() {
        return Err("the removed key still exists".into());
    }

    stop(third).await?;
    for node in nodes.into_iter().rev() {
        stop(node).await?;
    }
    Ok(())
}
