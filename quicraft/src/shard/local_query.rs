//! Runs a query on this node's replica, in such a way that a slow one delays only its own shard.
//!
//! A query and its output need not be `Send`, so there are two ways to do that. Usually both are encoded,
//! and the query runs on a thread that all shards share. Otherwise it runs in place, after the worker's
//! other tasks have moved to another thread. That costs tens of microseconds, and is therefore used only for
//! values that take longer to encode, or that cannot be encoded.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_storage::shield;
use serde::de::DeserializeOwned;
use tokio::runtime::RuntimeFlavor;
use tokio::time::{Instant, sleep};

use super::Shard;
use super::client::Client;
use super::entry::{decode, encode_command, encode_response};
use super::payload::Payload;
use super::queries::EncodingCost;
use super::slot::Replica;
use super::state::GroupState;
use crate::{Error, Queryable};

/// The size from which an encoded query counts as costly, like an output that takes long to encode.
const LARGE_QUERY_BYTES: usize = 16 << 10;

/// The interval at which a query that has to run in place tries again to get a permit.
const IN_PLACE_RETRY: Duration = Duration::from_millis(5);

/// The size up to which an output is decoded directly on the caller's worker. A larger output is
/// decoded inside `shield`, so that the worker's other tasks keep running.
const SMALL_OUTPUT_BYTES: usize = 256 << 10;

/// The encoded output of a query.
struct Encoded {
    output: Payload,
    is_costly: bool,
}

/// Runs an encoded query. Returns `None` if it cannot be decoded, or its output cannot be encoded.
type Run = fn(&GroupState, &[u8]) -> Option<Encoded>;

fn run_encoded<S: Queryable>(state: &GroupState, query: &[u8]) -> Option<Encoded> {
    let query = decode(query).ok()?;

    let began = Instant::now();
    let output = state.get::<S>()?.query(&query);
    let query_time = began.elapsed();

    let output = encode_response(&output).ok()?;
    let encoding_time = began.elapsed().saturating_sub(query_time);
    let is_costly = EncodingCost::is_costly(encoding_time, query_time);
    Some(Encoded { output, is_costly })
}

impl<S: Queryable> Shard<S> {
    /// Runs `query` on the current state of `replica`. Running in place blocks the caller's task,
    /// so after `in_place_until`, a query runs in place only if it cannot be encoded.
    pub(super) async fn query_replica(
        &self,
        replica: &Replica,
        query: &S::Query,
        deadline: Instant,
        in_place_until: Instant,
    ) -> Result<S::Output, Error> {
        if S::is_quick(query) {
            let run = |state: &GroupState, _index| state.get::<S>().map(|state| state.query(query));
            return self.inspect(replica, deadline, run).await;
        }

        if self.client.runtime().runtime_flavor() == RuntimeFlavor::MultiThread {
            if replica.encoding_cost.is_too_high()
                && Instant::now() < in_place_until
                && let Some(output) = self.try_in_place(replica, query, deadline).await?
            {
                return Ok(output);
            }

            // If the query or its output cannot be encoded, the query runs in place after all.
            let encoded_query = encode_command(query, usize::MAX).ok();
            if let Some(encoded_query) = encoded_query
                && let Some(encoded_output) = self
                    .client
                    .query_on_thread(replica, encoded_query, run_encoded::<S>, deadline)
                    .await?
                && let Some(output) = decode_output(&encoded_output)
            {
                return Ok(output);
            }
        }

        // Retry instead of waiting on the semaphore, which could give its permit to a caller that
        // has stopped polling.
        loop {
            if let Some(output) = self.try_in_place(replica, query, deadline).await? {
                return Ok(output);
            }
            if Instant::now() >= deadline {
                return Err(self.client.not_open());
            }
            sleep(IN_PLACE_RETRY).await;
        }
    }

    /// Runs `query` on the caller's thread. Returns `None` if too many queries are running in that way.
    async fn try_in_place(
        &self,
        replica: &Replica,
        query: &S::Query,
        deadline: Instant,
    ) -> Result<Option<S::Output>, Error> {
        let run = |state: &GroupState, _index| {
            let state = state.get::<S>()?;
            // The outer `Option` tells `inspect` that the state has the right type.
            let Some(_permit) = replica.encoding_cost.try_in_place() else {
                return Some(None);
            };
            let output = shield(|| state.query(query));
            Some(Some(output))
        };
        self.inspect(replica, deadline, run).await
    }
}

fn decode_output<T: DeserializeOwned>(output: &[u8]) -> Option<T> {
    if output.len() <= SMALL_OUTPUT_BYTES {
        decode(output).ok()
    } else {
        shield(|| decode(output).ok())
    }
}

impl Client {
    /// Runs an encoded query on another thread, and records the cost of the encoding. Returns the encoded
    /// output, or `None` if `run` does.
    fn query_on_thread<'a>(
        &'a self,
        replica: &'a Replica,
        query: Payload,
        run: Run,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<Payload>, Error>> {
        async move {
            let is_large = query.len() >= LARGE_QUERY_BYTES;
            let read = move |state: &GroupState| run(state, &query);
            let encoded = self.read_on_thread(replica, deadline, read).await?;
            let is_costly = match &encoded {
                Some(encoded) => is_large || encoded.is_costly,
                // A query whose encoding fails has to run in place anyway.
                None => true,
            };
            replica.encoding_cost.record(is_costly);
            Ok(encoded.map(|encoded| encoded.output))
        }
        .boxed()
    }
}
