//! Typed queries, which any node can make, whether or not it has a replica of the shard.
//!
//! A request holds the caller's active release in 8 little-endian bytes, and then the query. A
//! response holds one tag byte, and then either the output or the text of a refusal.

use std::any::{TypeId, type_name};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_manager::{Queries, RemoteGroup};
use tokio::time::Instant;

use super::client::{Client, Route};
use super::entry::{Types, decode, encode_command, encode_response};
use super::payload::Payload;
use super::slot::ShardMachine;
use super::state::{Published, ShardState};
use super::{HEADERS_BYTES_MAX, Shard};
use crate::error::Problem;
use crate::{Error, Queryable};

const OUTPUT: u8 = 0;
const REFUSAL: u8 = 1;

/// Runs the encoded queries of one type of state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Responder {
    pub(super) state: TypeId,
    run: fn(&ShardState, &[u8]) -> Result<Payload, String>,
}

impl Responder {
    pub(crate) fn of<S: Queryable>() -> Self {
        Self {
            state: TypeId::of::<S>(),
            run: |state, query| {
                let query = decode(query).map_err(|error| error.in_full())?;
                let state = state.get::<S>().ok_or("the state is closed")?;
                encode_response(&state.query(&query)).map_err(|error| error.in_full())
            },
        }
    }

    /// Returns the function that serves other nodes from a replica. An output may have at most
    /// `bytes_max` bytes.
    pub(super) fn serving(
        self,
        machine: ShardMachine,
        published: Arc<Published>,
        bytes_max: usize,
    ) -> Queries {
        let limit = bytes_max.saturating_sub(HEADERS_BYTES_MAX);
        Queries::new(move |request: Bytes| {
            let (machine, active) = (machine.clone(), published.release.load(Ordering::Acquire));
            async move {
                let (release, query) = request.split_first_chunk().ok_or("it is truncated")?;
                // The shard's supervisor commits the switch, and the caller then tries again.
                if active < u64::from_le_bytes(*release) {
                    return Err("the shard has not switched to the active release yet".to_owned());
                }
                let run = |state: &_| catch_unwind(AssertUnwindSafe(|| (self.run)(state, query)));
                let output = machine.read(run).await.map_err(|error| error.in_full())?;
                let refusal = match output {
                    Ok(Ok(output)) if output.len() <= limit => {
                        return Ok([&[OUTPUT], &*output].concat().into());
                    }
                    Ok(Ok(output)) => {
                        format!(
                            "its output has {} bytes, but the limit is {limit}",
                            output.len()
                        )
                    }
                    Ok(Err(reason)) => reason,
                    Err(_) => "the state machine panicked".to_owned(),
                };
                Ok([&[REFUSAL], refusal.as_bytes()].concat().into())
            }
        })
    }
}

impl<S: Queryable> Shard<S> {
    /// Runs `query` on a state that reflects every command that was acknowledged before this call.
    ///
    /// On a node that has a replica of the shard, this is the same as [`Shard::read`]. Any other
    /// node sends the query to the shard's leader, which takes two round trips. The query must then
    /// fit the [limits](Shard::propose) of a command, and its output those of a response.
    ///
    /// # Errors
    ///
    /// Returns an error if the shard has no leader, or if this node was not started with
    /// [`queries`](crate::NodeBuilder::queries). Returns an error of the kind
    /// [`Rejected`](crate::ErrorKind::Rejected) if the query or its output cannot be sent, or if
    /// the query panics on another node. A query has no side effects, so it is always safe to
    /// repeat.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn query(&self, query: S::Query) -> Result<S::Output, Error> {
        let (client, deadline) = (&self.client, Instant::now() + self.client.timeout);
        if client.scope.family.responder.is_none() {
            let state = type_name::<S>();
            return Err(Problem::NoQueries { state }.into());
        }
        let group = loop {
            let replica = match client.wait_for(Some(deadline), || client.route()).await? {
                Route::Local(replica) => replica,
                Route::Remote(group) => break group,
            };
            let read = async {
                client.catch_up_on(&replica, deadline).await?;
                let run = |state: &ShardState, _| Some(state.get::<S>()?.query(&query));
                self.inspect(&replica, deadline, run).await
            };
            match read.await {
                // The replica has moved to another node in the meantime.
                Err(_) if replica.group.check_running().is_err() => {}
                result => return result,
            }
        };
        let limit = client.entry_bytes_max();
        let query = encode_command(&query, limit).map_err(|it| client.refusal(it.in_full()))?;
        if query.len() > limit {
            let size = query.len();
            return Err(client.refusal(format!("it has {size} bytes, but the limit is {limit}")));
        }
        let output = client.query_leader(group, &query, deadline).await?;
        decode(&output).map_err(|error| client.refusal(error.in_full()))
    }
}

impl Client {
    /// Sends an encoded query to the leader, and returns the encoded output.
    fn query_leader(
        &self,
        group: RemoteGroup<Types>,
        query: &[u8],
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        let request = [&self.active_release().release.to_le_bytes(), query].concat();
        async move {
            let response = group.far().query(request.into(), deadline).await;
            let response = response.map_err(|error| self.without_effect(error))?;
            match &*response {
                [OUTPUT, ..] => Ok(response.slice(1..)),
                [REFUSAL, reason @ ..] => Err(self.refusal(String::from_utf8_lossy(reason).into())),
                _ => Err(self.refusal("the leader's response is invalid".to_owned())),
            }
        }
        .boxed()
    }

    fn refusal(&self, reason: String) -> Error {
        let shard = self.slot().name.clone();
        Problem::BadQuery { shard, reason }.into()
    }
}
