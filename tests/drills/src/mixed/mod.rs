//! A mixed load of reads and writes across all nodes that checks every read for linearizability.
//!
//! Each key is used by one client, which issues its operations sequentially. A key's history is
//! therefore linearizable if and only if every read returns the last acknowledged value, which can
//! be checked immediately in a run of any length. Histories with several clients per key need a
//! search and are not generated here.

mod keys;
mod load;

use futures_util::{StreamExt as _, stream};

use super::client::{Clients, Held};
use super::error::ClusterError;
use super::limits::READERS;

pub(super) use self::keys::Expected;
pub(super) use self::load::{Mix, MixedLoad, Served};

/// Checks that every node has the last acknowledged value of every key. Returns a description of
/// each mismatch.
pub(super) async fn read_back(
    clients: &Clients,
    nodes: usize,
    expected: &[(Expected, Vec<u8>)],
) -> Result<Vec<String>, ClusterError> {
    let all = expected
        .iter()
        .flat_map(|it| (0..nodes).map(move |node| (node, it)));
    let mut reads = stream::iter(all)
        .map(|(node, (expected, value))| async move {
            (
                node,
                expected,
                clients.held(node, &expected.key, value).await,
            )
        })
        .buffer_unordered(READERS);
    let mut lost = Vec::new();
    while let Some((node, expected, held)) = reads.next().await {
        if let Held::Other(what) = held? {
            let (url, key, version) = (clients.url(node), &expected.key, expected.version);
            lost.push(format!(
                "the node at {url} has {what} for {key} instead of version {version}"
            ));
        }
    }
    Ok(lost)
}
