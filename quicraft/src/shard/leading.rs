//! Runs the application's work while this node leads a shard.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::vote::RaftLeaderId as _;
use tokio::time::{Instant, sleep};

use super::Shard;
use super::client::Client;
use super::entry::Response;
use super::limits::TIMEOUT;
use super::releases::commit_marker;
use super::slot::Replica;
use crate::Error;

/// The pause after a new leader has failed to get its token.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl<S> Shard<S> {
    /// Runs `work` whenever this node leads the shard. Its future is dropped when the node stops
    /// leading or loses contact with the majority, and `work` is called again when the node next
    /// leads. Returns the output of the first future that completes.
    ///
    /// A node learns only after a delay that it has been replaced, so the work may briefly run on
    /// two nodes. `work` therefore receives a [fencing token](crate::Context::fencing_token), which
    /// is higher than that of every earlier leader. Pass it to the systems that the work changes.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # async fn send_report(_token: u64) {}
    /// async fn report_hourly<S>(shard: quicraft::Shard<S>) -> Result<(), quicraft::Error> {
    ///     let report = |token| async move {
    ///         loop {
    ///             send_report(token).await;
    ///             tokio::time::sleep(Duration::from_secs(3_600)).await;
    ///         }
    ///     };
    ///     shard.while_leading(report).await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an error once the node or the shard has stopped. The timeout does not apply.
    ///
    /// # Cancel safety
    ///
    /// Dropping this future drops the work's future.
    pub async fn while_leading<F: Future>(
        &self,
        mut work: impl FnMut(u64) -> F,
    ) -> Result<F::Output, Error> {
        loop {
            let Leadership { token, deposed } = self.client.lead().await?;
            tokio::select! {
                biased;
                () = deposed => {}
                output = work(token) => return Ok(output),
            }
        }
    }
}

/// One term in which this node leads a shard.
struct Leadership<'a> {
    /// The term's fencing token.
    token: u64,
    /// A future that completes when the leadership has ended.
    deposed: BoxFuture<'a, ()>,
}

impl Client {
    /// Waits until this node leads the shard.
    fn lead(&self) -> BoxFuture<'_, Result<Leadership<'_>, Error>> {
        async move {
            loop {
                let deadline = None;
                let replica = self.wait_for(deadline, || self.replica()).await?;
                let (term, token) = tokio::select! {
                    biased;
                    () = self.slot().replaced(&replica) => continue,
                    elected = self.elected(&replica) => elected,
                };
                return Ok(Leadership {
                    token,
                    deposed: self.deposed(replica, term).boxed(),
                });
            }
        }
        .boxed()
    }

    /// Waits until `replica` leads, and returns its term and its fencing token.
    async fn elected(&self, replica: &Replica) -> (u64, u64) {
        loop {
            if let Some(term) = replica.group.leadership_change(None).await {
                let active = self.active_release();
                let deadline = Instant::now() + TIMEOUT;
                // Use the token only if this node committed the marker in this term. If another
                // leader committed it, that leader's own token may be lower than this one.
                if let Ok(marker) = commit_marker(&replica.group, active, deadline).await
                    && marker.log_id.leader_id.term() == term
                    && marker.leader == self.scope.node.id()
                    && let Response::Token(token) = marker.response
                {
                    return (term, token);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn deposed(&self, replica: Arc<Replica>, term: u64) {
        tokio::select! {
            biased;
            () = self.slot().replaced(&replica) => {}
            _ = replica.group.leadership_change(Some(term)) => {}
        }
    }
}
