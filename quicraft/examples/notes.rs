//! A service that stores named notes, with everything that a deployment needs: an HTTP API, probes,
//! metrics, a status page, the `quicraft` command, and subcommands for restoring and recovering.
//!
//! `docs/runbook/README.md` shows how to run a cluster of it.

#![expect(clippy::print_stderr, reason = "it is a command-line program")]

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use clap::Parser;
use quicraft::admin::{Task, one_line};
use quicraft::certs::CredentialFiles;
use quicraft::manager::zones::Zone;
use quicraft::{ErrorKind, Node, NodeBuilder, Queryable, Shards, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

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
    /// Address for clients, probes, metrics and the status page
    #[arg(long, value_name = "IP:PORT")]
    http: SocketAddr,
    /// Second address for probes, metrics and the status page, which clients cannot crowd out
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

fn parse_member(text: &str) -> Result<(u64, String), Box<dyn Error + Send + Sync>> {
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
        let [ca, cert, key] =
            ["ca.crt", "tls.crt", "tls.key"].map(|it| arguments.credentials.join(it));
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

type Reply<T> = Result<T, (StatusCode, String)>;

fn refusal(error: quicraft::Error) -> (StatusCode, String) {
    let status = match error.kind() {
        ErrorKind::Rejected => StatusCode::BAD_REQUEST,
        ErrorKind::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{error}\n"))
}

async fn read(State(notes): State<Shards<Notes>>, Path(name): Path<String>) -> Reply<String> {
    let text = notes.for_key(&name).query(name).await.map_err(refusal)?;
    text.ok_or_else(|| (StatusCode::NOT_FOUND, "there is no such note\n".to_owned()))
}

async fn put(
    State(notes): State<Shards<Notes>>,
    Path(name): Path<String>,
    text: String,
) -> Reply<()> {
    let shard = notes.for_key(&name);
    let put = shard.propose(Change::Put { name, text });
    put.await.map_err(refusal)
}

async fn delete(State(notes): State<Shards<Notes>>, Path(name): Path<String>) -> Reply<()> {
    let shard = notes.for_key(&name);
    let deleted = shard.propose(Change::Delete { name });
    deleted.await.map_err(refusal)
}

/// Waits for the signal with which a service manager stops a process.
async fn terminated() -> std::io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        signal(SignalKind::terminate())?.recv().await;
        Ok(())
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}

async fn run(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let log = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false);
    log.finish()
        .with(quicraft::LOG_FILTER.parse::<Targets>()?)
        .init();
    let node = builder(&arguments).start_or_run(arguments.task).await?;
    let tools = node.admin().ok_or("the tools are not enabled")?;
    let router = Router::new()
        .route("/notes/{name}", get(read).put(put).delete(delete))
        .merge(tools.router())
        .with_state(node.shards::<Notes>("notes")?);
    let listener = TcpListener::bind(arguments.http).await?;
    tokio::select! {
        served = axum::serve(listener, router) => served?,
        signal = terminated() => signal?,
        reason = node.stopped() => return Err(reason.into()),
    }
    Ok(node.shutdown().await?)
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(Arguments::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}", one_line(&*error));
            ExitCode::FAILURE
        }
    }
}
