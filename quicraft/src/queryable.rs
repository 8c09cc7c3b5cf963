//! The trait with which a node reads a shard that it has no replica of.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::StreamingStateMachine;

/// A state that any node can [query](crate::Shard::query). A closure cannot be sent to another
/// node, so shards with a [replication factor](crate::NodeBuilder::replicas) need this trait for
/// their reads. Enable it with [`NodeBuilder::queries`](crate::NodeBuilder::queries).
///
/// ```
/// use std::collections::BTreeMap;
///
/// use quicraft::{Error, Node, Queryable, StateMachine};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Counters(BTreeMap<String, u64>);
/// # impl StateMachine for Counters {
/// #     type Command = String;
/// #     type Response = ();
/// #     fn apply(&mut self, name: String) { *self.0.entry(name).or_default() += 1; }
/// # }
///
/// impl Queryable for Counters {
///     type Query = String;
///     type Output = Option<u64>;
///
///     fn query(&self, name: &String) -> Option<u64> {
///         self.0.get(name).copied()
///     }
/// }
///
/// async fn count(node: &Node, name: String) -> Result<Option<u64>, Error> {
///     node.shards::<Counters>("counters")?.for_key(&name).query(name).await
/// }
/// ```
pub trait Queryable: StreamingStateMachine {
    /// A question about the state. Use an enum for several kinds. Like a command, a new kind may be
    /// used only once the release that introduces it is [active](crate::Node::active_release).
    ///
    /// A node with a working replica passes the query and its output on as they are. Any other node
    /// sends them through serde, so a field that serde skips arrives with its default value.
    type Query: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The result of a query. Use a `Result` for queries that can fail.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Runs a query. The shard's commands wait until this method returns, so keep it short.
    fn query(&self, query: &Self::Query) -> Self::Output;

    /// Returns whether [`Shard::wait_for_answer`](crate::Shard::wait_for_answer) should run `query`
    /// now, rather than keep waiting. Defaults to `true`. This is called for every waiting query when
    /// the state has changed, so keep it short.
    fn has_answer(&self, query: &Self::Query) -> bool {
        let _ = query;
        true
    }

    /// Returns whether `query` always finishes within microseconds, as the lookup of one key does.
    /// Defaults to `false`.
    ///
    /// This affects only [`Shard::query`](crate::Shard::query) on a node with a replica. There, a quick
    /// query runs like the closure of [`Shard::read`](crate::Shard::read). Any other query
    /// runs on another thread, which costs a few microseconds. If a quick query turns out to be slow, it
    /// stalls a worker of the runtime, and may delay the node's other shards.
    fn is_quick(query: &Self::Query) -> bool {
        let _ = query;
        false
    }
}
