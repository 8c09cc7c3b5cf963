//! Table-driven tests of invalid certificates and handshake messages. Each case checks what the
//! refusing node sends and records, and how the refused peer reacts, with the faulty peer as both
//! dialer and acceptor.
//!
//! - [`certificates`]: certificates that TLS refuses, and valid certificates for the wrong node.
//! - [`hellos`]: invalid `Hello`, `Welcome` and `Confirm` messages.
//! - [`releases`]: other protocol versions, replayed from [`recorded`] bytes.
//! - [`codes`]: how a node reacts to each close code and TLS alert.
//!
//! The helpers are [`forge`] (builds certificates), [`impostor`] (presents them), [`judge`] (the
//! node under test) and [`packets`] (forges packets as an on-path attacker).

mod certificates;
mod codes;
mod forge;
mod hellos;
mod impostor;
mod judge;
mod packets;
mod recorded;
mod releases;
