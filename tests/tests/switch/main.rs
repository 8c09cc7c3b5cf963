//! Tests that the simulated switch behaves as configured, with raw datagrams and real quinn
//! endpoints.

mod datagrams;
mod endpoints;
mod faults;
mod long_paths;
