//! A three-node etcd cluster, and a gRPC client with hand-encoded messages.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use quicraft_drills::workload::Workload;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tonic::codegen::http::header::{CONTENT_TYPE, TE};

use super::http2::Http2;
use super::processes::{Member, POLL, Processes};
use super::{Client, Routing, text_value};
use crate::Failure;
use crate::peers::CALL_LIMIT;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

/// Timeout for the cluster to form.
const START: Duration = Duration::from_secs(60);

/// The number of writes, one for each [`POLL`], after which a failover counts as failed.
const FAILOVER_WRITES_MAX: usize = 500;

/// Returns the version of etcd, or `None` if `program` cannot be run.
pub(crate) async fn version(program: &str) -> Option<String> {
    let output = Command::new(program).arg("--version").output().await.ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.lines().next()?.rsplit(' ').next()?.to_owned())
}

/// The running nodes. Dropping this kills them.
pub(crate) struct EtcdCluster {
    program: String,
    pub(crate) nodes: Processes,
    workload: Workload,
}

impl EtcdCluster {
    pub(crate) async fn start(program: &str, value_bytes: usize) -> Result<Self, Failure> {
        let mut cluster = Self {
            program: program.to_owned(),
            nodes: Processes::new()?,
            workload: Workload::new(1, 1, value_bytes),
        };
        write_certificates(cluster.nodes.directory())?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Starts the nodes, and waits until the cluster accepts a write.
    async fn start_all(&mut self) -> Result<(), Failure> {
        self.nodes.start(self.commands())?;
        let write = async |members: &[Member]| {
            let client = EtcdClient::connect(members, 1, self.workload).await?;
            client.write(0).await
        };
        self.nodes.retry(START, write).await
    }

    fn commands(&self) -> Vec<Command> {
        let path = |name: &str| self.nodes.directory().join(name);
        let members = || (1..).zip(&self.nodes.members);
        let all: Vec<_> = members()
            .map(|(id, member)| format!("node-{id}=https://127.0.0.1:{}", member.peers))
            .collect();
        let commands = members().map(|(id, member)| {
            let peers = format!("https://127.0.0.1:{}", member.peers);
            let mut command = Command::new(&self.program);
            command.args(["--name", &format!("node-{id}"), "--data-dir"]);
            command.arg(path(&format!("data-{id}")));
            command.args(["--listen-peer-urls", &peers]);
            command.args(["--initial-advertise-peer-urls", &peers]);
            command.args(["--listen-client-urls", &member.url()]);
            command.args(["--advertise-client-urls", &member.url()]);
            command.args(["--initial-cluster", &all.join(",")]);
            command.args(["--log-level", "warn", "--peer-client-cert-auth"]);
            command.arg("--peer-trusted-ca-file").arg(path("ca.crt"));
            command.arg("--peer-cert-file").arg(path("node.crt"));
            command.arg("--peer-key-file").arg(path("node.key"));
            command
        });
        commands.collect()
    }

    /// Creates a client for `requests` concurrent requests.
    pub(crate) async fn client(
        &self,
        requests: usize,
        routing: Routing,
    ) -> Result<EtcdClient, Failure> {
        let members = match routing {
            Routing::Spread => &self.nodes.members[..],
            Routing::Leaders => {
                let leader = timeout(CALL_LIMIT, self.leader()).await??;
                &self.nodes.members[leader..=leader]
            }
        };
        EtcdClient::connect(members, requests, self.workload).await
    }

    /// Returns the index of the member that leads.
    async fn leader(&self) -> Result<usize, Failure> {
        for (index, member) in self.nodes.members.iter().enumerate() {
            // Without TLS, etcd uses HTTP/2 only for gRPC.
            let mut stream = TcpStream::connect(("127.0.0.1", member.clients)).await?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
            let mut page = String::new();
            stream.read_to_string(&mut page).await?;
            if page.lines().any(|line| line == "etcd_server_is_leader 1") {
                return Ok(index);
            }
        }
        Err("etcd has no leader".into())
    }

    /// Kills the leader, and returns the time until one of the other nodes has accepted a write.
    pub(crate) async fn fail_over(mut self) -> Result<Duration, Failure> {
        let leader = timeout(CALL_LIMIT, self.leader()).await??;
        let killed = self.nodes.kill_one(leader).await?;
        let client = self.client(FAILOVER_WRITES_MAX, Routing::Spread).await?;
        // A write that was forwarded to the dead leader hangs for seconds, so the next write must not
        // wait for it.
        let (mut ticks, mut writes) = (interval(POLL), JoinSet::new());
        for number in 0..FAILOVER_WRITES_MAX as u64 {
            let client = client.clone();
            writes.spawn(async move { client.write(number).await.is_ok() });
            tokio::select! {
                Some(Ok(true)) = writes.join_next() => return Ok(killed.elapsed()),
                _ = ticks.tick() => {}
            }
        }
        Err(format!(
            "etcd accepted no write within {:.0?} of a crash",
            killed.elapsed()
        )
        .into())
    }

    /// Kills all nodes, starts them again and waits for a write. Returns the time at which the last
    /// node had exited.
    pub(crate) async fn restart(&mut self) -> Result<Instant, Failure> {
        let killed = self.nodes.kill().await?;
        self.start_all().await?;
        Ok(killed)
    }
}

/// Writes a CA and one certificate shared by all nodes, which etcd distinguishes by address.
fn write_certificates(directory: &Path) -> Result<(), Failure> {
    let authority_key = KeyPair::generate()?;
    let mut authority = CertificateParams::new(Vec::new())?;
    authority
        .distinguished_name
        .push(DnType::CommonName, "etcd");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let root = authority.self_signed(&authority_key)?;
    let issuer = Issuer::new(authority, authority_key);
    let key = KeyPair::generate()?;
    let mut node = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
    node.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let certificate = node.signed_by(&key, &issuer)?;
    fs::write(directory.join("ca.crt"), root.pem())?;
    fs::write(directory.join("node.crt"), certificate.pem())?;
    fs::write(directory.join("node.key"), key.serialize_pem())?;
    Ok(())
}

#[derive(Clone)]
pub(crate) struct EtcdClient {
    nodes: Arc<[Http2]>,
    workload: Workload,
}

impl EtcdClient {
    async fn connect(
        members: &[Member],
        requests: usize,
        workload: Workload,
    ) -> Result<Self, Failure> {
        let nodes = Http2::connect_all(members, requests).await?;
        Ok(Self { nodes, workload })
    }

    async fn call(&self, number: u64, method: &str, message: &[u8]) -> Result<Bytes, Failure> {
        let node = &self.nodes[usize::try_from(number)? % self.nodes.len()];
        let request = node.request("POST", method);
        let request = request.header(CONTENT_TYPE, "application/grpc");
        let request = request.header(TE, "trailers").body(())?;
        let mut body = BytesMut::with_capacity(5 + message.len());
        // The gRPC compression flag: not compressed.
        body.put_u8(0);
        body.put_u32(u32::try_from(message.len())?);
        body.put_slice(message);
        let response = node.send(number, request, body.freeze()).await?;
        let status = response
            .trailers
            .as_ref()
            .and_then(|it| it.get("grpc-status"));
        match status {
            Some(status) if status == "0" => Ok(response.body),
            _ => Err(format!("{method}: HTTP {}, {status:?}", response.status).into()),
        }
    }
}

impl Client for EtcdClient {
    async fn write(&self, number: u64) -> Result<(), Failure> {
        let (key, value) = (
            self.workload.key(number),
            text_value(&self.workload, number),
        );
        let body = message([key.as_bytes(), &value]);
        self.call(number, PUT, &body).await.map(drop)
    }

    async fn read(&self, number: u64) -> Result<(), Failure> {
        let key = self.workload.key(number);
        let found = self.call(number, RANGE, &message([key.as_bytes()])).await?;
        // If the key is missing, the response contains only a header.
        if found.windows(key.len()).any(|part| part == key.as_bytes()) {
            Ok(())
        } else {
            Err(format!("{key} was not found").into())
        }
    }
}

/// Encodes a protobuf message of `bytes` fields, numbered from 1.
fn message<'a>(fields: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut message = BytesMut::new();
    for (number, field) in (1_u8..).zip(fields) {
        // Wire type 2 is length-delimited.
        message.put_u8(number << 3 | 2);
        let mut length = field.len();
        while length >= 0x80 {
            message.put_u8(u8::try_from(length & 0x7f).unwrap_or(0) | 0x80);
            length >>= 7;
        }
        message.put_u8(u8::try_from(length).unwrap_or(0));
        message.put_slice(field);
    }
    message.freeze()
}
