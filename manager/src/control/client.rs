//! Sends requests to the control service of another node.

use std::error::Error;

use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::openraft_010::{Codec as _, RaftCodec};
use quicraft_transport::{NodeId, TransportHandle};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::wire::CONTROL;
use crate::forward::encoded;

/// Sends one control request to `node` and returns the response. Returns an error if the request
/// cannot be encoded, the call fails, or the response cannot be decoded.
pub(crate) async fn ask<Q, A>(
    handle: &TransportHandle,
    node: u64,
    method: u16,
    question: &Q,
    deadline: Instant,
) -> Result<A, Box<dyn Error + Send + Sync>>
where
    Q: Serialize + Sync,
    A: DeserializeOwned,
{
    let node = NodeId::new(node).map_err(|_| "0 is not a valid node ID")?;
    let request = Request::new(CONTROL, method, encoded(question)?);
    let peer = handle.peer(node);
    let reply = peer.call(CallLane::Call, request, deadline).await?;
    Ok(RaftCodec::decode(&reply)?)
}
