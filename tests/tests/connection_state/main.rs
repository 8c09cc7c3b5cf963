//! Model checking of the link lifecycle. The pure state machine in
//! `quicraft_transport::internal::connection_state` runs at both ends of a pair, and an explorer controls
//! everything between them.
//!
//! A state (`World`) holds two processes (plus, optionally, a clone of the larger node), their
//! state machines, the connections with their messages in flight, the calls, and the remaining
//! fault budget. Each handshake message, `Done`, call, response and close is delivered as a
//! separate step. A close may overtake other messages or be lost, and any timer may fire at any
//! time. Between any two steps there can be a crash and restart, a pause, a partition, a graceful
//! stop, a roster change, a link renewal, or the end of the need for a link.
//!
//! The invariants are in `invariants`:
//!
//! - In every state, each end has at most one live link, its state machine agrees with its
//!   connections, and a barred peer has no link. No call is served twice, and none fails without a
//!   fault.
//! - In every step, a responsive link is never displaced by another incarnation.
//! - From one in every 1 to 16 states, and from every terminal state, the faults end and two fair
//!   schedules run (`settle`). Once all messages have arrived, and before any timer fires, both
//!   ends must agree on the link. Within 400 steps and 8 dials per end, the pair must be quiescent,
//!   with exactly one connection and no pending call.
//!
//! The default `scenarios` allow one or two dials per end before the faults end. They explore calls
//! without faults, and each kind of fault without calls. `walks` combines calls with all faults in
//! 1,000 random sequences of up to 60 events on three nodes. The ignored tests explore calls
//! together with faults, and use larger bounds of up to 11 million states:
//!
//! ```text
//! cargo test -p quicraft-tests --test connection_state -- --ignored --nocapture
//! ```
//!
//! The model does not cover points in time within a timer's wait, peers with several addresses, or
//! lost and reordered datagrams. QUIC repairs those, and any that it cannot repair appear as a
//! silent peer.

mod apply;
mod explore;
mod invariants;
mod scenarios;
mod steps;
mod table;
mod walks;
mod world;
