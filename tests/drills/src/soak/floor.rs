//! Measures the resources that idle nodes use before and after the load.
//!
//! On a busy machine a heartbeat or its handler is always in flight. The nodes are therefore
//! sampled for a while and the lowest counts are used, since a leak shows in every sample. Tasks
//! are summed over all nodes because a leader has more than a follower.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::error::ClusterError;
use crate::limits::{POLL, SOAK_FLOOR, SOAK_REST};
use crate::seen::descriptors;
use crate::status::{Status, missing, not_one_link};
use crate::wait::{Look, until};

/// One in this many samples may undercount the permanent tasks, because one task has just ended and
/// its replacement has not started.
const DIPS: usize = 20;

/// The resources that idle nodes hold permanently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Floor {
    /// Number of tasks on all nodes together.
    tasks: u64,
    /// Number of file descriptors on each node.
    descriptors: Vec<u64>,
}

impl Floor {
    /// Describes the difference if any count exceeds the baseline `before`.
    fn above(&self, before: &Self) -> Option<String> {
        let more = self.descriptors.iter().zip(&before.descriptors);
        let leaked = self.tasks > before.tasks || more.into_iter().any(|(now, then)| now > then);
        leaked.then(|| format!("a return to {before:?}; the lowest was {self:?}"))
    }
}

/// The samples collected so far.
#[derive(Debug, Default)]
struct Samples {
    /// The task count of each sample, in ascending order.
    tasks: Vec<u64>,
    /// The lowest file descriptor count of each node.
    descriptors: Vec<u64>,
}

impl Samples {
    fn add(&mut self, now: Floor) {
        let place = self.tasks.partition_point(|&tasks| tasks <= now.tasks);
        self.tasks.insert(place, now.tasks);
        if self.descriptors.is_empty() {
            self.descriptors = now.descriptors;
            return;
        }
        for (fewest, now) in self.descriptors.iter_mut().zip(now.descriptors) {
            *fewest = now.min(*fewest);
        }
    }

    fn floor(&self) -> Floor {
        let dips = self.tasks.len() / DIPS;
        Floor {
            tasks: self.tasks.get(dips).copied().unwrap_or_default(),
            descriptors: self.descriptors.clone(),
        }
    }
}

impl Cluster<'_> {
    /// Samples the idle nodes for a while and returns their baseline.
    pub(super) async fn floor(&mut self) -> Result<Floor, ClusterError> {
        let mut samples = Samples::default();
        let ends = Instant::now() + SOAK_FLOOR;
        while Instant::now() < ends {
            samples.add(self.held().await?.1);
            sleep(POLL).await;
        }
        Ok(samples.floor())
    }

    /// Waits until the nodes use no more resources than `before` and each pair has one link.
    /// Returns the time taken, or on timeout a description of what was still missing.
    pub(super) async fn rest(
        &mut self,
        before: &Floor,
    ) -> Result<Result<Duration, String>, ClusterError> {
        let began = Instant::now();
        let mut samples = Samples::default();
        let rested = until(
            "the nodes to return to their baseline",
            SOAK_REST,
            async || {
                let (all, now) = self.held().await?;
                samples.add(now);
                let missing = missing(&all)
                    .or_else(|| not_one_link(&all))
                    .or_else(|| samples.floor().above(before));
                Ok(Look::unless(missing, ()))
            },
        );
        match rested.await {
            Ok(()) => Ok(Ok(began.elapsed())),
            Err(ClusterError::NotInTime { missing, .. }) => Ok(Err(missing)),
            Err(error) => Err(error),
        }
    }

    /// Samples all nodes, retrying until every node responds.
    async fn held(&mut self) -> Result<(Vec<Status>, Floor), ClusterError> {
        until("the status of all nodes", SOAK_REST, async || {
            self.nodes.check()?;
            // Count file descriptors first, while no status request is open.
            let pids = (0..self.nodes.len()).filter_map(|node| self.nodes.pid(node));
            let descriptors = pids.map(descriptors).collect::<Result<_, _>>()?;
            self.look(|all| {
                let tasks = all.iter().map(|status| status.tasks).sum();
                Look::There((all, Floor { tasks, descriptors }))
            })
            .await
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floor(tasks: u64, descriptors: &[u64]) -> Floor {
        Floor {
            tasks,
            descriptors: descriptors.to_vec(),
        }
    }

    #[test]
    fn resources_held_in_every_sample_count_as_leaked() {
        let before = floor(50, &[9, 9]);
        let mut samples = Samples::default();
        samples.add(floor(53, &[9, 10]));
        assert!(samples.floor().above(&before).is_some());
        samples.add(floor(50, &[11, 10]));
        assert!(samples.floor().above(&before).is_some());
        samples.add(floor(58, &[9, 9]));
        assert_eq!(samples.floor(), before);
        assert_eq!(samples.floor().above(&before), None);
        samples.add(floor(49, &[8, 9]));
        assert_eq!(samples.floor().above(&before), None);
    }
}
