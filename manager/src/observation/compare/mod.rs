//! Compares the replicas of a group, and keeps a replica that differs from serving.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `comparison` | Decides from the digests which replicas differ. It does no I/O. |
//! | `doubt` | Grades the evidence against a replica, for the ranking of replicas. |
//! | `round` | Asks the leader for a comparison, collects the digests there, and provides them on each replica. |
//! | `findings` | Stores and reports what comparisons have found on this node. |

mod comparison;
mod doubt;
mod findings;
mod round;

pub(crate) use comparison::Likeness;
pub use comparison::{Comparison, ReplicaDigest};
pub(crate) use doubt::Doubt;
pub(crate) use findings::{Findings, Replica, forget_replicas, wrong_replicas};
#[cfg(test)]
pub(crate) use round::Step;
pub(crate) use round::{Participant, request};
