//! Decides which connections to admit. The decision is based on the connection's handshake and on
//! the history that is kept for each peer.
//!
//! This module performs no I/O and reads no clock. Its functions take the current time and all
//! other inputs as arguments, and return decisions for the connection tasks to carry out. It is the
//! only module that can create an [`AuthenticatedNode`].

#![expect(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    reason = "inputs and outcomes of pure functions: tests build them, and the link acts on each"
)]

mod hellos;
mod known;
mod lineage;
mod proof;
mod record;
mod release;
mod screen;
mod slots;

pub(crate) use hellos::Hellos;
pub(crate) use known::{KnownAddresses, Learned};
pub(crate) use lineage::Lineage;
pub use proof::AuthenticatedNode;
pub use record::{Candidate, ConnectionId, PeerRecord, ProbeOutcome, Rank, Verdict};
pub(crate) use release::lowest_release;
pub(crate) use screen::check_required_version;
pub use screen::{AdmissionRefusal, LocalFacts, PeerFacts, Screened, Standing, screen};
pub(crate) use slots::{Knock, Place, PlaceLimits, Places, Reception};
