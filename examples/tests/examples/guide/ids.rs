//! Groups whose Raft node IDs differ from the IDs in their certificates.

use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{BasicNode, EntryPayload, Raft};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::raft_config;
use quicraft_small_examples::memory::Log;
use quicraft_transport::openraft_010::{MemorySnapshots, NodeIds, RaftFactory, serve_with_ids};
use quicraft_transport::{GroupId, Incarnation, RosterEntry, Transport};

use super::custom_membership::Keep;

openraft::declare_raft_types!(
    /// Types with names as node IDs. [`custom_membership`](super::custom_membership) shares them,
    /// which saves a copy of openraft.
    pub(super) Named: D = u64, R = u64, NodeId = String, Node = BasicNode, MembershipEdit = Keep
);

const GROUP: GroupId = GroupId::new(1);
const LIMIT: Duration = Duration::from_secs(60);

type Data = Cursor<Vec<u8>>;

/// A state machine that adds its commands up. The tests are too short to need snapshots.
#[derive(Default)]
pub(super) struct Sum(u64);

impl RaftStateMachine<Named> for Sum {
    type SnapshotData = Data;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Named>>, StoredMembershipOf<Named>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Named>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            if let EntryPayload::Normal(command) = entry.payload {
                self.0 += command;
            }
            if let Some(responder) = responder {
                responder.send(self.0);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self(self.0)
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Named>, _: Data) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Named, Data>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Named> for Sum {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Named, Data>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

pub(super) fn transports() -> Vec<Transport> {
    let authority = Authority::new(ClusterName::new("ids.example").unwrap()).unwrap();
    let start = |id| {
        let issued = authority.issue(NodeId::new(id).unwrap()).unwrap();
        let credentials = CredentialStore::new(issued.credentials(&authority).unwrap());
        let builder = Transport::builder(credentials)
            .incarnation(Incarnation::unordered())
            .bind("127.0.0.1:0".parse().unwrap());
        builder.start().unwrap()
    };
    let transports: Vec<_> = (1..=3).map(start).collect();
    for here in &transports {
        for there in transports.iter().filter(|t| t.node_id() != here.node_id()) {
            let address = there.local_addr().unwrap().into();
            let entry = RosterEntry::new(there.node_id(), vec![address]);
            here.roster().insert(entry).unwrap();
        }
    }
    transports
}

/// Has three nodes elect a leader, write, transfer leadership and write again.
async fn a_group_works(ids: NodeIds<String>, names: [String; 3]) {
    let transports = transports();
    let mut rafts = BTreeMap::new();
    let mut serving = Vec::new();
    for (transport, name) in transports.iter().zip(&names) {
        let handle = transport.handle();
        let network = RaftFactory::<Named, _>::with_ids(
            &handle,
            GROUP,
            MemorySnapshots::<Cursor<Vec<u8>>>::new(),
            ids.clone(),
        );
        let machine = Sum::default();
        let config = Arc::new(raft_config::lan());
        let raft = Raft::new(name.clone(), config, network, Log::default(), machine).await;
        let raft = raft.unwrap();
        let snapshots = MemorySnapshots::new();
        let served = serve_with_ids(&handle, GROUP, raft.clone(), snapshots, ids.clone());
        serving.push(served.unwrap());
        rafts.insert(name.clone(), raft);
    }
    let first = &rafts[&names[0]];
    let nodes = names
        .iter()
        .map(|name| (name.clone(), BasicNode::default()));
    first
        .initialize(nodes.collect::<BTreeMap<_, _>>())
        .await
        .unwrap();
    for (leader, sum) in [(&names[0], 2), (&names[2], 4)] {
        if sum > 2 {
            let trigger = first.trigger();
            let handed_over = trigger.transfer_leader(leader.clone());
            handed_over.await.unwrap();
        }
        let raft = &rafts[leader];
        let leads = raft.wait(Some(LIMIT));
        leads
            .current_leader(leader.clone(), "it leads")
            .await
            .unwrap();
        let mut metrics = raft.metrics();
        let written = loop {
            // A new leader accepts writes once it has heard from a majority.
            match raft.client_write(2).await {
                Ok(written) => break written,
                Err(_) => drop(metrics.changed().await),
            }
        };
        assert_eq!(written.data, sum);
        for raft in rafts.values() {
            let applied = raft.wait(Some(LIMIT));
            let index = Some(written.log_id.index);
            applied
                .applied_index_at_least(index, "the write")
                .await
                .unwrap();
        }
    }
    for raft in rafts.values() {
        raft.shutdown().await.unwrap();
    }
}

pub(super) fn ids() -> NodeIds<String> {
    NodeIds::new(
        |name: &String| NodeId::new(name.strip_prefix("node-")?.parse().ok()?).ok(),
        |node| format!("node-{node}"),
    )
}

#[tokio::test]
async fn node_ids_may_be_names() {
    let names = ["node-1", "node-2", "node-3"].map(str::to_owned);
    a_group_works(ids(), names).await;
}
