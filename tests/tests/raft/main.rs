//! Tests of the harness's Raft nodes. Their stores pass openraft's test suite, and an in-process
//! group can elect a leader, write, catch up from a snapshot and survive a power loss.

mod group;
mod stores;
