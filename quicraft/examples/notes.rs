//! A service that stores named notes, with everything that a deployment needs: an HTTP API, probes,
//! metrics, a status page, the `quicraft` command, and subcommands for restoring and recovering.
//!
//! | Request | Effect |
//! | --- | --- |
//! | `PUT /notes/NAME`, `DELETE /notes/NAME` | Changes a note. A retry with the same `Idempotency-Key` header changes nothing more, on whichever node it arrives. A different change with a key that the shard remembers gets status 422. |
//! | `GET /notes/NAME` | Returns a note. |
//! | `GET /notes/NAME/wait` | Returns a note as soon as it exists, or 404 after 30 s. |
//!
//! The response to a change has the node ID of the shard's leader in its `Shard-Leader` header, if that
//! is known. A client that sends later changes of the note to that node saves a round trip.
//!
//! `docs/runbook/README.md` shows how to run a cluster of it. `cargo test --example notes` runs the
//! test at the end of this file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::routing::get;
use clap::Parser;
use quicraft::admin::one_line;
use quicraft::{
    CredentialFiles, Error, Node, NodeBuilder, Queryable, Shards, StateMachine, Task, Zone,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::time::timeout;

// A node makes many small allocations on several threads, which the system's allocator is slower at.
#[cfg(not(test))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a request waits for a note. Proxies commonly end a silent request after a minute.
const WAIT_MAX: Duration = Duration::from_secs(30);

const LEADER: HeaderName = HeaderName::from_static("shard-leader");

type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Default, Serialize, Deserialize)]
struct Notes(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
enum Change {
    Put { name: String, text: String },
    Delete { name: String },
}

impl StateMachine for Notes {
    type Command = Change;
    type Response = ();

    fn apply(&mut self, change: Change) {
        match change {
            Change::Put { name, text } => self.0.insert(name, text),
            Change::Delete { name } => self.0.remove(&name),
        };
    }

    fn frees_space(change: &Change) -> bool {
        matches!(change, Change::Delete { .. })
    }
}

// Unlike a closure, a query can be sent to a node that has the shard.
impl Queryable for Notes {
    type Query = String;
    type Output = Option<String>;

    fn query(&self, name: &String) -> Option<String> {
        self.0.get(name).cloned()
    }

    fn has_answer(&self, name: &String) -> bool {
        self.0.contains_key(name)
    }

    fn is_quick(_: &String) -> bool {
        true
    }
}

/// Runs one node of a replicated store of notes
#[derive(Parser)]
struct Arguments {
    /// Directory for the node's data
    #[arg(long, value_name = "DIRECTORY")]
    data: PathBuf,
    /// Directory with the node's certificate
    #[arg(long, value_name = "DIRECTORY")]
    credentials: PathBuf,
    /// Use the files of a Kubernetes Secret in that directory, although the group can read the key
    #[arg(long)]
    secret: bool,
    /// ID and UDP address of a member; repeat for each member, including this node
    #[arg(long, value_name = "ID=HOST:PORT", required = true, value_parser = parse_member)]
    member: Vec<(u64, String)>,
    /// Address for clients; without --admin-http, also for probes, metrics and the status page
    #[arg(long, value_name = "IP:PORT")]
    http: SocketAddr,
    /// Separate address for probes, metrics and the status page, which keeps them from clients
    #[arg(long, value_name = "IP:PORT")]
    admin_http: Option<SocketAddr>,
    /// Number of shards, which can never change
    #[arg(long, default_value_t = 4)]
    shards: u32,
    /// Number of replicas of each shard in a new cluster [default: one on every node]
    #[arg(long)]
    replicas: Option<usize>,
    /// Zone of the node, such as its data centre
    #[arg(long)]
    zone: Option<Zone>,
    /// Free disk space below which new notes are refused
    #[arg(long, value_name = "MIB")]
    disk_reserve_mib: Option<u32>,
    /// Time after which a disk operation counts as stalled
    #[arg(long, value_name = "MILLISECONDS")]
    disk_deadline_ms: Option<u64>,
    #[command(subcommand)]
    task: Option<Task>,
}

fn parse_member(text: &str) -> Result<(u64, String), AnyError> {
    let (id, address) = text.split_once('=').ok_or("expected ID=HOST:PORT")?;
    Ok((id.parse()?, address.to_owned()))
}

fn builder(arguments: &Arguments) -> NodeBuilder {
    let mut builder = Node::builder(&arguments.data)
        .credentials(&arguments.credentials)
        .members(arguments.member.clone())
        .shards::<Notes>("notes", arguments.shards)
        .queries::<Notes>()
        .admin();
    if arguments.secret {
        let ca = arguments.credentials.join("ca.crt");
        let cert = arguments.credentials.join("tls.crt");
        let key = arguments.credentials.join("tls.key");
        let files = CredentialFiles::new(ca, cert, key).allow_insecure_key_permissions(true);
        builder = builder.credential_files(files);
    }
    if let Some(address) = arguments.admin_http {
        builder = builder.admin_http(address);
    }
    if let Some(replicas) = arguments.replicas {
        builder = builder.replicas("notes", replicas);
    }
    if let Some(zone) = &arguments.zone {
        builder = builder.zone(zone.clone());
    }
    builder.configure_manager(|config| {
        config.disk_reserve_bytes = arguments.disk_reserve_mib.map(|mib| u64::from(mib) << 20);
        if let Some(milliseconds) = arguments.disk_deadline_ms {
            config.disk_deadline = Duration::from_millis(milliseconds);
        }
    })
}

fn router(notes: Shards<Notes>) -> Router {
    Router::new()
        .route("/notes/{name}", get(read).put(put).delete(delete))
        .route("/notes/{name}/wait", get(wait))
        .with_state(notes)
}

/// The text of a note, or a response that says that there is none.
type Found = Result<String, (StatusCode, &'static str)>;

fn found(text: Option<String>) -> Found {
    text.ok_or((StatusCode::NOT_FOUND, "there is no such note\n"))
}

async fn read(
    State(notes): State<Shards<Notes>>,
    Path(name): Path<String>,
) -> Result<Found, Error> {
    let text = notes.for_key(&name).query(name).await?;
    Ok(found(text))
}

async fn wait(
    State(notes): State<Shards<Notes>>,
    Path(name): Path<String>,
) -> Result<Found, Error> {
    let shard = notes.for_key(&name);
    let text = match timeout(WAIT_MAX, shard.wait_for_answer(name)).await {
        Ok(answer) => answer?,
        Err(_elapsed) => None,
    };
    Ok(found(text))
}

/// An empty response, with the ID of the shard's leader if that is known.
type Changed = (Option<[(HeaderName, u64); 1]>, ());

async fn put(
    State(notes): State<Shards<Notes>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    text: String,
) -> Result<Changed, Error> {
    propose(&notes, &headers, Change::Put { name, text }).await
}

async fn delete(
    State(notes): State<Shards<Notes>>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Changed, Error> {
    propose(&notes, &headers, Change::Delete { name }).await
}

async fn propose(
    notes: &Shards<Notes>,
    headers: &HeaderMap,
    change: Change,
) -> Result<Changed, Error> {
    let (Change::Put { name, .. } | Change::Delete { name }) = &change;
    let shard = notes.for_key(name);
    match headers.get("idempotency-key") {
        Some(key) => shard.propose_once(key, change).await?,
        None => shard.propose(change).await?,
    }

    let leader_header = shard.leader().map(|node| [(LEADER, node)]);
    Ok((leader_header, ()))
}

async fn run(arguments: Arguments) -> Result<(), AnyError> {
    let node = builder(&arguments).start_or_run(arguments.task).await?;
    let mut router = router(node.shards("notes")?);
    if arguments.admin_http.is_none() {
        let tools = node.admin().ok_or("the tools are not enabled")?;
        router = router.merge(tools.router());
    }
    let listener = TcpListener::bind(arguments.http)
        .await
        .map_err(|error| format!("cannot listen on {} (--http): {error}", arguments.http))?;
    Ok(node.serve(listener, router).await?)
}

#[tokio::main]
async fn main() -> ExitCode {
    let log = quicraft::start_logging();
    match run(Arguments::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log.write_line(one_line(&*error));
            error
                .downcast_ref()
                .map_or(ExitCode::FAILURE, Error::exit_code)
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;
    use quicraft::testing::TestCluster;

    use super::*;

    #[tokio::test]
    async fn late_retry_does_not_overwrite_a_newer_note() -> Result<(), AnyError> {
        let mut cluster = TestCluster::start(4, |node| {
            let node = node.shards::<Notes>("notes", 1).queries::<Notes>();
            node.replicas("notes", 3)
        })
        .await?;
        let on = |cluster: &TestCluster, id| cluster.node(id).shards("notes").map(State);
        let name = || Path("plan".to_owned());
        let mut retried = HeaderMap::new();
        retried.insert("idempotency-key", "first".parse()?);

        let (awaited, (header, ())) = tokio::try_join!(
            wait(on(&cluster, 4)?, name()),
            put(on(&cluster, 1)?, name(), retried.clone(), "old".into()),
        )?;
        assert_eq!(awaited.as_deref(), Ok("old"));
        let replicas = on(&cluster, 1)?.for_key("plan").replicas();
        assert!(header.is_some_and(|[(_, leader)]| replicas.contains(&leader)));

        cluster.kill(1).await?;
        put(on(&cluster, 2)?, name(), HeaderMap::new(), "new".into()).await?;
        put(on(&cluster, 3)?, name(), retried.clone(), "old".into()).await?;
        let reused = put(on(&cluster, 3)?, name(), retried, "other".into()).await;
        let status = reused.into_response().status();
        assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY);
        assert_eq!(read(on(&cluster, 4)?, name()).await?.as_deref(), Ok("new"));
        Ok(cluster.shutdown().await?)
    }
}
