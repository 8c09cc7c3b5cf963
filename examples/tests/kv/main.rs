//! Tests of the key-value store through its public API.
//!
//! They share one binary, so that it is linked only once.

#![expect(clippy::unwrap_used, reason = "tests may panic on failure")]

mod admin;
mod backup;
mod behind;
mod bounds;
mod cluster;
mod crash;
mod damage;
mod disk;
mod entries;
mod failing;
mod folder;
mod front;
mod health;
mod log;
mod meta;
mod moving;
mod network;
mod order;
mod page;
mod sharing;
mod snapshots;
mod suite;
mod vanished;
mod zones;
