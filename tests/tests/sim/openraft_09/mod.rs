//! openraft 0.9 groups under the same faults and on the same simulated clusters as 0.10 groups.

mod faults;
mod large_entries;
mod restarts;
mod slow;
mod snapshots;
mod versions;
