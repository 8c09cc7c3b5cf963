//! An application's own RPC on the transport's links: any node accepts a write, and forwards it to the
//! leader.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::Raft;
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{
    AlreadyRegistered, GroupId, NodeId, Refusal, RefusalCode, Registration, TransportHandle,
};
use tokio::time::{Instant, timeout_at};

use super::app::{Answer, Command, Machine, Types};

/// The service needs a group ID that no Raft group uses. The manager counts its IDs up from 1.
const WRITES: GroupId = GroupId::new(1_000_000_000);
const WRITE: u16 = 1;

struct Writes(Raft<Types, Machine>);

impl Service for Writes {
    fn call(&self, call: CallContext, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let raft = self.0.clone();
        Box::pin(async move {
            if call.method != WRITE {
                return Err(Refusal::new(RefusalCode::UnknownMethod, "expected a write"));
            }
            let command = serde_json::from_slice(&body).map_err(refusal)?;
            let written = raft.client_write(command).await.map_err(refusal)?;
            Ok(serde_json::to_vec(&written.data).map_err(refusal)?.into())
        })
    }
}

fn refusal(error: impl Error) -> Refusal {
    Refusal::new(RefusalCode::Application(1), error.to_string())
}

/// Accepts the writes that other nodes forward, until the result is dropped.
///
/// # Errors
///
/// Fails if the service is already registered.
pub fn accept_writes(
    transport: &TransportHandle,
    raft: &Raft<Types, Machine>,
) -> Result<Registration, AlreadyRegistered> {
    transport.register(WRITES, Arc::new(Writes(raft.clone())))
}

/// Applies `command` through the leader, whichever node that is.
///
/// # Errors
///
/// Fails if no leader is known, or if the write or the call fails. The command may have been applied.
pub async fn write(
    transport: &TransportHandle,
    raft: &Raft<Types, Machine>,
    command: Command,
) -> Result<Answer, Box<dyn Error>> {
    transport.check_command(&command)?;
    let leader = raft.current_leader().await.ok_or("no leader is known")?;
    let leader = NodeId::new(leader)?;
    let deadline = Instant::now() + Duration::from_secs(10);
    if leader == transport.node_id() {
        let written = timeout_at(deadline, raft.client_write(command)).await??;
        return Ok(written.data);
    }
    let request = Request::new(WRITES, WRITE, serde_json::to_vec(&command)?.into());
    let peer = transport.peer(leader);
    let reply = peer.call(CallLane::Call, request, deadline).await?;
    Ok(serde_json::from_slice(&reply)?)
}
