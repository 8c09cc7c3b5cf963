//! A typical existing network layer: openraft's messages as JSON over HTTP, with one route per RPC.

use std::io::Cursor;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, VoteRequest,
    VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::{BasicNode, OptionalSend, Raft, RaftNetworkFactory};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::app::{Machine, Types};

/// The application's Raft instance.
pub type AppRaft = Raft<Types, Machine>;
type Failed = (StatusCode, String);

/// Creates a client for each peer, at the address in the membership.
#[derive(Clone, Default)]
pub struct HttpNetwork(reqwest::Client);

/// The RPC client for one peer.
pub struct HttpClient {
    http: reqwest::Client,
    address: String,
}

impl HttpClient {
    async fn send<Q: Serialize, A: DeserializeOwned>(
        &self,
        route: &str,
        request: &Q,
    ) -> Result<A, Unreachable<Types>> {
        let failed = |error: reqwest::Error| Unreachable::from_string(error.to_string());
        let url = format!("http://{}/raft/{route}", self.address);
        let response = self
            .http
            .post(url)
            .json(request)
            .send()
            .await
            .and_then(reqwest::Response::error_for_status)
            .map_err(failed)?;
        response.json().await.map_err(failed)
    }
}

impl RaftNetworkFactory<Types> for HttpNetwork {
    type Network = HttpClient;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> HttpClient {
        HttpClient {
            http: self.0.clone(),
            address: node.addr.clone(),
        }
    }
}

impl RaftNetworkV2<Types> for HttpClient {
    type SnapshotData = Cursor<Vec<u8>>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let response: StreamAppendResult<Types> = self.send("append", &request).await?;
        Ok(response.map_err(Into::into))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send("vote", &request).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Cursor<Vec<u8>>>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let request = (vote, snapshot.meta, snapshot.snapshot.into_inner());
        Ok(self.send("snapshot", &request).await?)
    }
}

fn stopped(error: impl ToString) -> Failed {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

async fn append(
    State(raft): State<AppRaft>,
    Json(request): Json<AppendEntriesRequest<Types>>,
) -> Result<Json<StreamAppendResult<Types>>, Failed> {
    let response = raft.append_entries(request).await.map_err(stopped)?;
    Ok(Json(response.map_err(Into::into)))
}

async fn vote(
    State(raft): State<AppRaft>,
    Json(request): Json<VoteRequest<Types>>,
) -> Result<Json<VoteResponse<Types>>, Failed> {
    raft.vote(request).await.map(Json).map_err(stopped)
}

async fn snapshot(
    State(raft): State<AppRaft>,
    Json((vote, meta, bytes)): Json<(VoteOf<Types>, SnapshotMetaOf<Types>, Vec<u8>)>,
) -> Result<Json<SnapshotResponse<Types>>, Failed> {
    let snapshot = Snapshot {
        meta,
        snapshot: Cursor::new(bytes),
    };
    raft.install_full_snapshot(vote, snapshot)
        .await
        .map(Json)
        .map_err(stopped)
}

/// Returns the routes that serve the RPCs of `raft`.
pub fn routes(raft: AppRaft) -> Router {
    Router::new()
        .route("/raft/append", post(append))
        .route("/raft/vote", post(vote))
        .route("/raft/snapshot", post(snapshot))
        .with_state(raft)
}
