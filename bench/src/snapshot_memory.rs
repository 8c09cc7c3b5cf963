//! Measures the memory used to send a snapshot from file to file with `FileSnapshots`.
//!
//! This process is the sender, and a child process is the receiver. File contents are in the page
//! cache, which does not count towards either process.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use futures_util::Stream;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{
    BasicNode, OptionalSend, Raft, RaftNetworkFactory, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
};
use quicraft_tests::raft::{MemLog, TypeConfig};
use quicraft_transport::openraft_010::{FileSnapshots, RaftFactory, serve};
use quicraft_transport::{GroupId, TransportConfig};
use tokio::fs::File;

use crate::child::{self, Child};
use crate::peers::nodes::{self, CLIENT, Nodes, SERVER};
use crate::report::{Report, Table, number};
use crate::resources::Growth;
use crate::{Failure, LIMIT, MIB};

const GROUP: GroupId = GroupId::new(1);

/// Options of the `snapshot-memory` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Size of the snapshot in MiB.
    #[arg(long, default_value_t = 256)]
    mib: u64,
    /// Fail if either process grows by more than this many MiB.
    #[arg(long, default_value_t = 64)]
    growth_mib: u64,
}

/// Options of the receiver process.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeOptions {
    directory: PathBuf,
    sender: SocketAddr,
}

/// Sends the snapshot, and checks the peak memory of both processes against the limit.
pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let (directory, nodes) = (tempfile::tempdir()?, Nodes::issue()?);
    nodes.server.write(directory.path())?;
    let path = directory.path().join("snapshot");
    let (mut file, chunk) = (std::fs::File::create(&path)?, [7; 4_096]);
    for _ in 0..options.mib * MIB / chunk.len() as u64 {
        file.write_all(&chunk)?;
    }
    file.sync_all()?;

    let transport = nodes::start(nodes.store(&nodes.client)?, TransportConfig::default())?;
    let (home, address) = (
        directory.path().to_string_lossy(),
        nodes::address(&transport)?,
    );
    let mut receiver = Child::start(&["snapshot-memory-node", &home, &address.to_string()])?;
    nodes::connect(&transport, SERVER, receiver.receive().await?).await?;
    let snapshots = FileSnapshots::new(path.with_extension("sent"));
    let mut factory = RaftFactory::<TypeConfig, _>::new(&transport, GROUP, snapshots);
    let mut network = factory
        .new_snapshot_client(SERVER, &BasicNode::default())
        .await;
    let meta = SnapshotMeta {
        last_log_id: Some(openraft::testing::log_id::<TypeConfig>(1, CLIENT, 1_000)),
        ..SnapshotMeta::default()
    };
    let snapshot = Snapshot {
        meta,
        snapshot: File::open(&path).await?,
    };

    let growth = [
        Growth::start(std::process::id())?,
        Growth::start(receiver.pid()?)?,
    ];
    let (vote, started) = (openraft::Vote::new_committed(1, CLIENT), Instant::now());
    let never = std::future::pending();
    network
        .full_snapshot(vote, snapshot, never, RPCOption::new(LIMIT))
        .await?;
    let seconds = started.elapsed().as_secs_f64();
    let installed: u64 = receiver.receive().await?;
    if installed != options.mib * MIB {
        return Err(format!("wrong snapshot size: {installed} bytes were installed").into());
    }

    let mut report = Report::default();
    report.set("snapshot_mib", options.mib);
    report.set("seconds", seconds);
    let mut table = Table::new("Process | Extra memory at the peak, MiB");
    for (end, growth) in ["sender", "receiver"].into_iter().zip(growth) {
        let (key, mib) = (format!("{end}_growth_mib"), growth.peak_mib()?);
        report.require_below(&key, mib, options.growth_mib as f64);
        report.set(key, mib);
        table.row([format!("Snapshot {end}"), number(mib, 1)]);
    }
    report.push(table);
    Ok(report)
}

/// Runs the receiver, which sends its address to the parent once it is serving the group.
pub(crate) async fn run_node(options: NodeOptions) -> Result<(), Failure> {
    let credentials = child::credentials(&options.directory, SERVER)?;
    let transport = nodes::start(credentials, TransportConfig::default())?;
    let received = options.directory.join("received");
    std::fs::create_dir_all(&received)?;
    let network = RaftFactory::new(&transport, GROUP, FileSnapshots::new(&received));
    let raft = Raft::new(SERVER, Arc::default(), network, MemLog::new(), SizeReporter).await?;
    let _serving = serve(&transport, GROUP, raft, FileSnapshots::new(&received))?;
    child::send(nodes::address(&transport)?);
    nodes::connect(&transport, CLIENT, options.sender).await?;
    child::parent_exited().await
}

/// A state machine that only sends the size of each installed snapshot to the parent process, so
/// that the benchmark measures the transport rather than a store.
struct SizeReporter;

impl RaftStateMachine<TypeConfig> for SizeReporter {
    type SnapshotData = File;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<TypeConfig>>, StoredMembershipOf<TypeConfig>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, _: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<TypeConfig>,
        snapshot: File,
    ) -> io::Result<()> {
        child::send(snapshot.metadata().await?.len());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, File>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SizeReporter {
    type SnapshotData = File;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, File>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
