//! Tests that each checker detects what it must, so that a passing simulation means something.
//!
//! The nemesis provides the rest of the evidence. Its seeds show that correct clusters pass, and
//! its planted bugs show that real faults are found.

mod brute_force;
mod cluster;
mod durability;
mod history;
mod named;
