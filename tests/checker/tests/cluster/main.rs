//! Tests each cluster invariant with the shortest sequence of observations that violates it, and
//! with a similar sequence that does not.

mod build;
mod committed;
mod elections;
mod links;
mod liveness;
mod logs;
mod marks;
mod raft;
