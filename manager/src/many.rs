//! Runs an operation on many groups with bounded concurrency.

use std::future::Future;

use futures_util::stream::{self, StreamExt as _};

use crate::manager::GroupResult;
use crate::{GroupName, OperationError};

/// Runs `operation` on each of `groups`, at most `concurrency` at a time, and returns the results
/// in the same order. A failure in one group does not affect the others.
pub(crate) async fn each_group<G, T, Done>(
    groups: Vec<(GroupName, G)>,
    concurrency: usize,
    operation: impl Fn(G) -> Done,
) -> Vec<GroupResult<T>>
where
    Done: Future<Output = Result<T, OperationError>>,
{
    let running = stream::iter(groups).map(|(group, handle)| {
        let done = operation(handle);
        async move {
            GroupResult {
                group,
                result: done.await,
            }
        }
    });
    running.buffered(concurrency).collect().await
}
