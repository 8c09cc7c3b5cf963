//! openraft 0.9 groups under the same faults and on the same simulated clusters as 0.10 groups.

mod faults;
mod lines;
mod slow;
mod snapshots;
