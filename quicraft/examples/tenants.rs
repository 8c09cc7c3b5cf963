//! A service that stores the settings of its tenants, with one shard for each tenant.
//!
//! | Request | Effect |
//! | --- | --- |
//! | `GET /tenants` | Lists the tenants, one on each line. |
//! | `PUT`, `GET`, `DELETE /tenants/NAME` | Creates, looks up or deletes a tenant. |
//! | `PUT`, `GET /tenants/NAME/settings/KEY` | Changes or returns a setting. |
//! | `POST /tenants/NAME/restore` | Brings a deleted tenant back from the file that `--backup` names. |
//!
//! The node that leads a tenant's shard reports when the tenant has reached its quota. `docs/shards.md`
//! explains the program, and `cargo test --example tenants` runs the test at the end of this file.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use clap::Parser;
use quicraft::admin::one_line;
use quicraft::{
    Backup, Error, NamedShards, Node, NodeBuilder, Queryable, Shard, ShardEvent, StateMachine, Task,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::time::sleep;

#[cfg(not(test))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of settings from which a tenant is reported.
const QUOTA: usize = 100;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Default, Serialize, Deserialize)]
struct Tenant {
    settings: BTreeMap<String, String>,
    was_reported: bool,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Set { key: String, value: String },
    Reported,
}

impl StateMachine for Tenant {
    type Command = Command;
    type Response = ();

    fn apply(&mut self, command: Command) {
        match command {
            Command::Set { key, value } => drop(self.settings.insert(key, value)),
            Command::Reported => self.was_reported = true,
        }
    }
}

impl Queryable for Tenant {
    type Query = String;
    type Output = Option<String>;

    fn query(&self, key: &String) -> Option<String> {
        self.settings.get(key).cloned()
    }

    fn is_quick(_: &String) -> bool {
        true
    }
}

fn declare(node: NodeBuilder) -> NodeBuilder {
    node.named_shards::<Tenant>("tenants").queries::<Tenant>()
}

/// Starts a task for each tenant that exists or is created later, until the node stops.
async fn watch_quotas(tenants: NamedShards<Tenant>) {
    let mut events = tenants.events();
    while let Ok(event) = events.next().await {
        if let ShardEvent::Created { name, shard } = event {
            // The task ends when the shard is deleted.
            tokio::spawn(async move { shard.while_leading(|_| report_quota(&name, &shard)).await });
        }
    }
}

/// Reports the tenant at least once after it has reached its quota. Never returns, so that a later
/// leader takes over if this one fails.
#[expect(clippy::infinite_loop, reason = "the work ends with the leadership")]
async fn report_quota(name: &str, shard: &Shard<Tenant>) -> Infallible {
    let is_due = |tenant: &Tenant| tenant.settings.len() >= QUOTA && !tenant.was_reported;
    loop {
        let reported = async {
            shard
                .wait_for(move |tenant| is_due(tenant).then_some(()))
                .await?;
            tracing::warn!(tenant = ?name, "a tenant has reached its quota");
            shard.propose(Command::Reported).await
        };
        if reported.await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
    }
}

#[derive(Clone)]
struct Service {
    tenants: NamedShards<Tenant>,
    backup: Option<PathBuf>,
}

/// The reason why a request has failed.
#[derive(Debug)]
enum Failure {
    NotFound(&'static str),
    Cluster(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Cluster(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self {
            Self::NotFound(what) => {
                (StatusCode::NOT_FOUND, format!("there is no {what}\n")).into_response()
            }
            Self::Cluster(error) => error.into_response(),
        }
    }
}

impl Service {
    async fn tenant(&self, name: &str) -> Result<Shard<Tenant>, Failure> {
        let shard = self.tenants.get(name).await?;
        shard.ok_or(Failure::NotFound("such tenant"))
    }
}

async fn list(State(service): State<Service>) -> Result<String, Error> {
    let tenants = service.tenants.list().await?;
    Ok(tenants.into_iter().map(|(name, _)| name + "\n").collect())
}

async fn create(State(service): State<Service>, Path(name): Path<String>) -> Result<(), Error> {
    service.tenants.create(&name).await.map(drop)
}

async fn find(State(service): State<Service>, Path(name): Path<String>) -> Result<String, Failure> {
    Ok(format!("{}\n", service.tenant(&name).await?.name()))
}

async fn delete(State(service): State<Service>, Path(name): Path<String>) -> Result<(), Error> {
    service.tenants.delete(&name).await.map(drop)
}

async fn set(
    State(service): State<Service>,
    Path((name, key)): Path<(String, String)>,
    value: String,
) -> Result<(), Failure> {
    let shard = service.tenant(&name).await?;
    Ok(shard.propose(Command::Set { key, value }).await?)
}

async fn read(
    State(service): State<Service>,
    Path((name, key)): Path<(String, String)>,
) -> Result<String, Failure> {
    let value = service.tenant(&name).await?.query(key).await?;
    value.ok_or(Failure::NotFound("such setting"))
}

async fn restore(State(service): State<Service>, Path(name): Path<String>) -> Result<(), Failure> {
    let path = service.backup.ok_or(Failure::NotFound("backup"))?;
    let saved = Backup::open(path).await?.named("tenants", &name)?;
    let state = saved.load().await?;
    let release = saved.release().await?;
    service.tenants.create_from(&name, state, release).await?;
    Ok(())
}

/// Runs one node of a replicated store of tenants' settings
#[derive(Parser)]
struct Arguments {
    /// Directory for the node's data
    #[arg(long, value_name = "DIRECTORY")]
    data: PathBuf,
    /// Directory with the node's certificate
    #[arg(long, value_name = "DIRECTORY")]
    credentials: PathBuf,
    /// ID and UDP address of a member; repeat for each member, including this node
    #[arg(long, value_name = "ID=HOST:PORT", required = true, value_parser = parse_member)]
    member: Vec<(u64, String)>,
    /// Address for clients, probes, metrics and the status page
    #[arg(long, value_name = "IP:PORT")]
    http: SocketAddr,
    /// Backup from which tenants are restored
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    #[command(subcommand)]
    task: Option<Task>,
}

fn parse_member(text: &str) -> Result<(u64, String), AnyError> {
    let (id, address) = text.split_once('=').ok_or("expected ID=HOST:PORT")?;
    Ok((id.parse()?, address.to_owned()))
}

async fn run(arguments: Arguments) -> Result<(), AnyError> {
    let builder = Node::builder(arguments.data)
        .credentials(arguments.credentials)
        .members(arguments.member)
        .admin();
    let node = declare(builder).start_or_run(arguments.task).await?;
    let tenants = node.named_shards("tenants")?;
    tokio::spawn(watch_quotas(tenants.clone()));

    let service = Service {
        tenants,
        backup: arguments.backup,
    };
    let tools = node.admin().ok_or("the tools are not enabled")?;
    let router = Router::new()
        .route("/tenants", get(list))
        .route("/tenants/{name}", get(find).put(create).delete(delete))
        .route("/tenants/{name}/settings/{key}", get(read).put(set))
        .route("/tenants/{name}/restore", post(restore))
        .with_state(service)
        .merge(tools.router());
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
    use quicraft::testing::TestCluster;

    use super::*;

    const NAME: &str = "zoë@example.com";

    #[tokio::test]
    async fn deleted_tenant_is_restored_while_the_others_keep_their_writes() -> Result<(), Failure>
    {
        let mut cluster = TestCluster::start(3, declare).await?;
        let replica = cluster.add_read_replica().await?;
        let backup = cluster.directory(1).with_extension("backup");
        let mut services = BTreeMap::new();
        for node in cluster.nodes() {
            let tenants = node.named_shards("tenants")?;
            tokio::spawn(watch_quotas(tenants.clone()));
            let backup = Some(backup.clone());
            services.insert(node.id(), Service { tenants, backup });
        }
        let on = |id: u64| State(services[&id].clone());
        let tenant = |name: &str| Path(name.to_owned());
        let setting = |name: &str, key: usize| Path((name.to_owned(), key.to_string()));

        create(on(1), tenant(NAME)).await?;
        create(on(replica), tenant("acme")).await?;
        for key in 0..QUOTA {
            set(on(2), setting(NAME, key), "before".into()).await?;
        }
        let shard = services[&replica].tenant(NAME).await?;
        shard
            .wait_for(|tenant| tenant.was_reported.then_some(()))
            .await?;
        cluster.node(2).backup(&backup).await?;

        cluster.kill(1).await?;
        set(on(3), setting("acme", 0), "after".into()).await?;
        delete(on(2), tenant(NAME)).await?;
        assert_eq!(list(on(replica)).await?, "acme\n");

        restore(on(3), tenant(NAME)).await?;
        assert_eq!(read(on(replica), setting(NAME, 7)).await?, "before");
        assert_eq!(read(on(replica), setting("acme", 0)).await?, "after");
        let repeated = restore(on(2), tenant(NAME)).await;
        assert_eq!(repeated.into_response().status(), StatusCode::CONFLICT);
        Ok(cluster.shutdown().await?)
    }
}
