//! Compares the replicas of a group, and keeps a replica that differs from serving.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `comparison` | Decides from the digests which replicas differ. It does no I/O. |
//! | `round` | Collects the digests on the leader, and provides them on each replica. |
//! | `findings` | Stores and reports what comparisons have found on this node. |
//! | `schedule` | Asks a leader for a comparison, on request or in the background. |

mod comparison;
mod findings;
mod round;
mod schedule;

pub use comparison::{Comparison, ReplicaDigest};
pub(crate) use findings::Findings;
pub(crate) use round::Participant;
#[cfg(test)]
pub(crate) use round::Step;
pub(crate) use schedule::{compare_periodically, request};
