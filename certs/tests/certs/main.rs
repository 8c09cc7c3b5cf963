//! Tests for issuing and validating node certificates through the public API and the command.

#![expect(
    clippy::unwrap_used,
    reason = "test helpers should panic on failure, like the tests that call them"
)]

mod authority;
mod chains;
#[cfg(feature = "command")]
mod command;
mod corpus;
mod credentials;
mod handshake;
mod judge;
mod names;
mod odd;
mod paths;
mod requests;
mod revocation;
mod saved;
mod store;
mod told;
