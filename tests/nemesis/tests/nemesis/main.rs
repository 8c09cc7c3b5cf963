//! Short runs of the nemesis, and tests of its simulated disks.

mod disks;
mod scenarios;
mod seeds;
