//! Scenarios that test the transport's guarantees on a simulated cluster, in virtual time.
//!
//! [`quicraft_tests::cluster`] and [`quicraft_tests::sim`] define their vocabulary.

mod append_order;
mod bad_bytes;
mod bad_days;
mod both_dial;
mod busy_paths;
mod calls;
mod changing_ids;
mod clauses;
mod commits;
mod copies;
mod crashes;
mod credentials;
mod dialling;
mod directory;
mod duplicates;
mod ends;
mod filtering_paths;
mod flood;
mod forgery;
mod fuzz;
mod handshake_slots;
mod lagging_logs;
mod lanes;
mod large_entries;
mod lowest_release;
mod movement;
mod openraft_09;
mod outages;
mod partitions;
mod providers;
mod registrations;
mod remedies;
mod slow_disks;
mod slow_paths;
mod snapshots;
mod switch;
mod tasks;
mod unauthenticated;
mod upgrade;
mod wan_paths;
mod wrong;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use assert_matches::assert_matches;
use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt as _, StreamExt as _};
// Linking this crate seeds every test.
use quicraft_entropy as _;
use quicraft_tests::cluster::*;
use quicraft_tests::raft::{Disk, Machine, MemLog, RaftNode, TypeConfig, config};
use quicraft_tests::sim::*;
use quicraft_tests::switch::{Conditions, address, address_v6, host, megabits};
use quicraft_tests::{lock, until};
use quicraft_transport::close::CloseCode;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::{
    CallError, Event, GroupId, LinkState, NodeId, Refusal, RefusalCode, Registration, Roster,
    RosterEntry, Transport,
};
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout};

/// Waits until a node refuses a peer, and returns that peer and the close code.
async fn next_refusal(events: &mut broadcast::Receiver<Event>) -> (u64, CloseCode) {
    next_event(events, |event| match event {
        Event::Refused { peer, code, .. } => Some((peer.get(), *code)),
        _ => None,
    })
    .await
}
