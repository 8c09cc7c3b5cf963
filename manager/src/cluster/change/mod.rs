//! Membership changes of one node across its groups: their options, steps and reports.
//!
//! A change is first recorded in the meta group, and every group is then driven towards the
//! recorded state. The node that drives a change may therefore crash at any point, and the same
//! call on any node resumes it.
//!
//! The meta group holds the desired membership, and each group holds its actual membership. Each
//! step is planned by that group's leader from its own membership, so two nodes may drive
//! concurrently.

mod drive;
mod step;
mod votes;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

pub(super) use drive::Change;
pub use step::{ChangePoint, ChangeStep};

use crate::GroupName;

/// A callback that runs before and after each step of a change. The change waits for it, so it can
/// be used to report progress or to pause the change.
pub trait ChangeObserver: Send + Sync + 'static {
    /// Called when the change reaches `point`. The change continues when the returned future
    /// completes, even if that is after the deadline.
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()>;
}

/// Options for a membership change.
#[derive(Clone)]
#[non_exhaustive]
#[must_use]
pub struct ChangeOptions {
    /// The time at which the caller stops waiting. Completed steps are not rolled back.
    pub deadline: Instant,
    /// The number of groups to change concurrently. `None` uses
    /// [`RaftManagerConfig::parallelism`](crate::RaftManagerConfig::parallelism).
    pub parallelism: Option<usize>,
    /// The observer to notify of each step.
    pub observer: Option<Arc<dyn ChangeObserver>>,
}

impl fmt::Debug for ChangeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeOptions")
            .field("deadline", &self.deadline)
            .field("parallelism", &self.parallelism)
            .field("observed", &self.observer.is_some())
            .finish()
    }
}

impl ChangeOptions {
    /// Creates options for a change that waits until `deadline`.
    pub const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            parallelism: None,
            observer: None,
        }
    }

    /// Sets the number of groups to change concurrently.
    pub const fn parallel(mut self, groups: usize) -> Self {
        self.parallelism = Some(groups);
        self
    }

    /// Sets the observer to notify of each step.
    pub fn observed(mut self, observer: Arc<dyn ChangeObserver>) -> Self {
        self.observer = Some(observer);
        self
    }
}

/// The part of a change that was made in one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupChange {
    /// The steps that this call took, in order. Empty if the group was already in the desired
    /// state.
    pub steps: Vec<ChangeStep>,
    /// The time spent on this group.
    pub took: Duration,
}

/// The report of a change that has completed in every group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeReport {
    /// The ID of the changed node.
    pub node: u64,
    /// The steps that this call took in each group.
    pub groups: BTreeMap<GroupName, GroupChange>,
    /// The duration of the whole change.
    pub took: Duration,
}
