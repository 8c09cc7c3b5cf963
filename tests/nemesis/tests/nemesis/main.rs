//! Short runs of the nemesis, and tests of its simulated disks.

mod disks;
mod mistakes;
mod scenarios;
mod seeds;
