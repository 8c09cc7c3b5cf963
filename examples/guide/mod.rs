//! The code of `docs/guide.md`: a small application that moves from its own network layer to
//! Quicraft's transport, and then to the manager.
//!
//! Tests run all three stages and compare each code block in the guide with these files. The files
//! are not part of the library, because each stage instantiates openraft again and slows the build.

pub mod app;
pub mod forwarding;
pub mod http;
pub mod on_manager;
pub mod on_transport;
pub mod own_network;
pub mod server;
