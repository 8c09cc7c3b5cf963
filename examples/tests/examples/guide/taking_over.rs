//! Migrates a group from the bare transport to the manager, node by node, while a client writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_manager::{
    ChangeOptions, ClusterError, ClusterSpec, Group, GroupName, GroupSelection, GroupSpec,
    MetaState, NewGroup, NodeRecord, RaftManager, RaftManagerConfig, group_factory, raft_config,
};
use quicraft_small_examples::memory::Log;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftTiming};
use quicraft_transport::{GroupId, Transport};
use tokio::time::Instant;

use super::moving::{
    Client, DEADLINE, GROUP, Home, LIMIT, Rafts, Release, Running, homes, start, transport,
};
use super::stages::app::{Machine, Types};

const META: GroupId = GroupId::new(2);

type Words = Group<Types, Machine>;

struct Managed {
    transport: Transport,
    manager: RaftManager,
}

impl Managed {
    async fn stop(self) {
        self.manager.shutdown().await;
        self.transport.shutdown(DEADLINE).await;
    }
}

fn words() -> GroupName {
    GroupName::parse("words").unwrap()
}

fn record(homes: &BTreeMap<u64, Home>, id: u64) -> NodeRecord {
    NodeRecord::new(id, [homes[&id].quicraft_address().to_string()])
}

/// Starts a node with a release that uses the manager.
async fn managed(homes: &BTreeMap<u64, Home>, id: u64, members: &[u64]) -> Managed {
    let settings = Arc::new(raft_config::lan());
    let transport = transport(homes, id, RaftTiming::derive(&settings));
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::default()).unwrap();
    let had = (homes[&id].log.clone(), homes[&id].machine.clone());
    let open = {
        let settings = Arc::clone(&settings);
        move |manager: RaftManager, name, id| {
            let (settings, had) = (Arc::clone(&settings), had.clone());
            async move {
                let (log, machine) = if id == GROUP { had } else { Default::default() };
                let snapshots = MemorySnapshots::new();
                let spec = GroupSpec::new(name, id, settings, log, machine, snapshots);
                manager.start_group::<Types, _, _, _>(spec).await?;
                Ok(())
            }
        }
    };
    let members = members.iter().map(|&member| record(homes, member));
    let spec = ClusterSpec::new(id, members).taking_over(NewGroup::new(words(), 1..=3), GROUP);
    let (log, machine) = (Log::default(), Machine::default());
    let meta = machine.meta().clone();
    let name = GroupName::parse("meta").unwrap();
    let group = GroupSpec::new(name, META, settings, log, machine, MemorySnapshots::new());
    let factory = group_factory(open, |_, _| async { Ok(()) });
    let begun = manager.initialize_cluster::<Types, _, _, _>(spec, meta, group, factory);
    begun.await.unwrap();
    Managed { transport, manager }
}

/// Waits for this node's replica of the group to start, and returns it.
async fn part(node: &Managed) -> Words {
    let mut events = node.manager.events();
    loop {
        if let Ok(group) = node.manager.group(&words()) {
            return group;
        }
        drop(events.recv().await);
    }
}

/// Asserts that every node votes in the group and has every write.
async fn all_have(cluster: &BTreeMap<u64, Managed>, written: u64) {
    let last = part(&cluster[&1])
        .await
        .raft()
        .metrics()
        .borrow_watched()
        .last_log_index;
    for (&id, node) in cluster {
        let part = part(node).await;
        let applied = part.raft().wait(Some(LIMIT));
        applied
            .applied_index_at_least(last, "the last write")
            .await
            .unwrap();
        let status = node.manager.operations(&words()).unwrap().status();
        assert_eq!(status.voters, [1, 2, 3, 4, 5], "node {id}");
        let machine: Machine = part
            .raft()
            .with_state_machine(|machine| Box::pin(std::future::ready(machine.clone())))
            .await
            .unwrap();
        let lost = (0..written).find(|number| machine.get(&number.to_string()).is_none());
        assert_eq!(lost, None, "node {id}, of {written}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_manager_takes_over_a_running_group() {
    let homes = homes(1..=5);
    let mut alone: BTreeMap<u64, Running> = BTreeMap::new();
    for id in 1..=3 {
        alone.insert(id, start(&homes, id, Release::Quicraft).await);
    }
    let nodes = (1..=3).map(|id| (id, BasicNode::new(format!("of before: {id}"))));
    let nodes: BTreeMap<_, _> = nodes.collect();
    alone[&1].raft.initialize(nodes.clone()).await.unwrap();
    let rafts: Rafts = Arc::default();
    let known = alone.iter().map(|(&id, node)| (id, node.raft.clone()));
    rafts.lock().unwrap().extend(known);
    let mut client = Client::start(&rafts);

    let mut cluster = BTreeMap::new();
    for id in 1..=3 {
        rafts.lock().unwrap().remove(&id);
        let before = alone.remove(&id).unwrap();
        let last = before.raft.metrics().borrow_watched().last_log_index;
        before.stop().await;
        let node = managed(&homes, id, &[1, 2, 3]).await;
        // The group runs even before the cluster has formed.
        let raft = part(&node).await.raft().clone();
        let back = raft.wait(Some(LIMIT));
        back.applied_index_at_least(last, "to reapply its log")
            .await
            .unwrap();
        back.metrics(|metrics| metrics.current_leader.is_some(), "a leader")
            .await
            .unwrap();
        rafts.lock().unwrap().insert(id, raft);
        cluster.insert(id, node);
        client.goes_on().await;
    }
    for node in cluster.values() {
        node.manager
            .wait_for_cluster_formation(LIMIT)
            .await
            .unwrap();
    }
    let members = |node: &Words| {
        let metrics = node.raft().metrics().borrow_watched().clone();
        let nodes = metrics.membership_config.nodes();
        nodes
            .map(|(&id, node)| (id, node.clone()))
            .collect::<BTreeMap<_, _>>()
    };
    assert_eq!(members(&part(&cluster[&2]).await), nodes);

    for id in [4, 5] {
        let node = managed(&homes, id, &[1, id]).await;
        let options = ChangeOptions::until(Instant::now() + LIMIT);
        let adding =
            cluster[&3]
                .manager
                .add_node(record(&homes, id), GroupSelection::All, &options);
        adding.await.unwrap();
        cluster.insert(id, node);
        client.goes_on().await;
    }
    let written = client.end().await;
    all_have(&cluster, written).await;
    for node in cluster.into_values() {
        node.stop().await;
    }
}

/// Starts a manager whose `meta` group has the ID and the data of the application's group.
async fn with_meta_as_the_group(
    homes: &BTreeMap<u64, Home>,
    spec: ClusterSpec,
) -> (Managed, Result<(), ClusterError>) {
    let settings = Arc::new(raft_config::lan());
    let transport = transport(homes, spec.me, RaftTiming::derive(&settings));
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::default()).unwrap();
    let home = &homes[&spec.me];
    let meta = home.machine.meta().clone();
    let group = GroupSpec::new(
        GroupName::meta(),
        GROUP,
        settings,
        home.log.clone(),
        home.machine.clone(),
        MemorySnapshots::new(),
    );
    let factory = group_factory(|_, _, _| async { Ok(()) }, |_, _| async { Ok(()) });
    let result = manager
        .initialize_cluster::<Types, _, _, _>(spec, meta, group, factory)
        .await;
    (Managed { transport, manager }, result)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn meta_group_with_the_id_of_an_existing_group_is_refused() {
    let homes = homes(1..=1);
    let alone = start(&homes, 1, Release::Quicraft).await;
    let members = BTreeMap::from([(1, BasicNode::default())]);
    alone.raft.initialize(members).await.unwrap();
    let rafts: Rafts = Arc::default();
    rafts.lock().unwrap().insert(1, alone.raft.clone());
    let mut client = Client::start(&rafts);
    client.goes_on().await;
    client.end().await;
    alone.stop().await;

    let spec = ClusterSpec::new(1, [record(&homes, 1)]);
    let taking_over = spec.clone().taking_over(NewGroup::new(words(), [1]), GROUP);
    let (node, result) = with_meta_as_the_group(&homes, taking_over).await;
    let error = result.unwrap_err().to_string();
    assert!(error.contains("cannot be taken over"), "{error}");
    node.stop().await;

    let (node, result) = with_meta_as_the_group(&homes, spec).await;
    result.unwrap();
    let formed = node.manager.wait_for_cluster_formation(LIMIT).await;
    let error = formed.unwrap_err().to_string();
    assert!(error.contains("holds an application's commands"), "{error}");
    assert_eq!(*homes[&1].machine.meta().state(), MetaState::default());
    node.stop().await;
}
