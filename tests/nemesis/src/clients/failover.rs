//! A client that looks for stale reads after each change of leader.
//!
//! Ordinary clients rarely read at the right node at the right time, because they are busy waiting
//! for the leader that has just failed.

use std::time::Duration;

use futures_util::future::join_all;
use openraft::ReadPolicy;
use tokio::sync::watch;
use tokio::time::sleep;

use super::client::Client;
use crate::cluster::{ClientAccess, Hosted, Proposer};

/// How often the client looks for a new leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The register that the client writes and reads.
const REGISTER: u64 = 0;

/// Whenever another node starts to lead the client's group, writes through that node, and then reads
/// at the nodes that led the group before.
pub(super) async fn follow_failovers(mut client: Client, stopped: watch::Receiver<bool>) {
    let mut former: Vec<(Hosted, ClientAccess)> = Vec::new();
    while !*stopped.borrow() {
        sleep(POLL_INTERVAL).await;
        let leaders = client.leaders();
        let is_new = |node: u64| former.iter().all(|(_, access)| access.node != node);
        if let Some((hosted, access)) = leaders.iter().find(|(_, access)| is_new(access.node))
            && !former.is_empty()
        {
            let proposer = Proposer::local(hosted, access.clone());
            client.change_through(proposer, REGISTER, false).await;
            let client = &client;
            let reads = former.iter().flat_map(|(hosted, access)| {
                [ReadPolicy::ReadIndex, ReadPolicy::LeaseRead]
                    .map(|policy| client.read_at(hosted, access, REGISTER, policy))
            });
            join_all(reads.collect::<Vec<_>>()).await;
        }
        if !leaders.is_empty() {
            former = leaders;
        }
    }
}
