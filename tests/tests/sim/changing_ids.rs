//! Groups whose Raft IDs are chosen at run time, and whose mapping to certificates changes.

use std::sync::RwLock;

use openraft::BasicNode;
use quicraft_transport::openraft_010::{MemorySnapshots, NodeIds, RaftFactory, serve_with_ids};

use crate::*;

/// One node's view of which replica runs on which node.
#[derive(Clone, Default)]
struct Placement(Arc<RwLock<BTreeMap<NodeId, u64>>>);

impl Placement {
    fn set(&self, node: u64, replica: u64) {
        let node = node_id(node);
        self.0.write().unwrap().insert(node, replica);
    }

    fn ids(&self) -> NodeIds<u64> {
        let (forward, back) = (Arc::clone(&self.0), Arc::clone(&self.0));
        NodeIds::lookup(
            move |replica| {
                let table = forward.read().ok()?;
                Some(*table.iter().find(|(_, id)| *id == replica)?.0)
            },
            move |node| back.read().ok()?.get(&node).copied(),
        )
    }
}

struct Replica {
    node: RaftNode,
    placement: Placement,
    _serving: Registration,
}

/// Starts a replica that only knows where it runs itself.
async fn start(on: &SimNode, group: u64, replica: u64) -> Replica {
    let placement = Placement::default();
    placement.set(on.id, replica);
    let (handle, group, ids) = (on.transport.handle(), GroupId::new(group), placement.ids());
    let network = RaftFactory::with_ids(&handle, group, MemorySnapshots::new(), ids.clone());
    let node = RaftNode::build(replica, config(), network, MemLog::new(), Machine::new());
    let node = node.await.unwrap();
    let serving = serve_with_ids(
        &handle,
        group,
        node.raft.clone(),
        MemorySnapshots::new(),
        ids,
    );
    node.raft.run();
    Replica {
        node,
        placement,
        _serving: serving.unwrap(),
    }
}

async fn start_leader(on: &SimNode, group: u64, replica: u64) -> Replica {
    let leader = start(on, group, replica).await;
    let members = BTreeMap::from([(replica, BasicNode::default())]);
    leader.node.raft.initialize(members).await.unwrap();
    leader.node.lease(LIMIT).await;
    leader.node.write("first").await.unwrap();
    leader
}

async fn add_learner(leader: &Replica, replica: u64) {
    let raft = &leader.node.raft;
    let added = raft.add_learner(replica, BasicNode::default(), false);
    added.await.expect("the learner is added");
}

async fn caught_up(replica: &Replica) {
    let applied = timeout(LIMIT, replica.node.machine.wait_for(1)).await;
    applied.expect("the replica catches up");
}

#[tokio::test(start_paused = true)]
async fn replica_is_reached_once_both_nodes_know_the_mapping() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 2 * MS)).await;
    let mut events = cluster.node(2).transport.events();
    // The two groups use the same Raft IDs for opposite nodes.
    for (group, leads, learns) in [(1, u64::MAX, 0), (2, 0, u64::MAX)] {
        let leader = start_leader(cluster.node(1), group, leads).await;
        let learner = start(cluster.node(2), group, learns).await;
        add_learner(&leader, learns).await;
        sleep(3_000 * MS).await;
        leader.placement.set(2, learns);
        sleep(3_000 * MS).await;
        assert_eq!(learner.node.machine.applied(), []);

        learner.placement.set(1, leads);
        caught_up(&learner).await;
        assert_eq!(learner.node.leader(LIMIT).await, leads);
    }
    // A mapping that lags is not an attempt to impersonate a node.
    let mut events = std::iter::from_fn(|| events.try_recv().ok());
    assert!(!events.any(|event| matches!(event, Event::OriginMismatch { .. })));
}

#[tokio::test(start_paused = true)]
async fn leader_follows_a_replica_that_is_placed_on_another_node() {
    let cluster = SimCluster::start(SimSpec::new(3, 0, 2 * MS)).await;
    let leader = start_leader(cluster.node(1), 1, 70).await;
    leader.placement.set(2, 71);
    add_learner(&leader, 71).await;
    sleep(3_000 * MS).await;

    let learner = start(cluster.node(3), 1, 71).await;
    learner.placement.set(1, 70);
    leader
        .placement
        .0
        .write()
        .unwrap()
        .retain(|_, id| *id != 71);
    leader.placement.set(3, 71);
    caught_up(&learner).await;
}
