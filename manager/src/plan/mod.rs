//! Decides where leaders and voters go, from the cluster state and the [table of
//! observations](crate::observation::peers::Table). Nothing in this module does I/O, and nothing outside it
//! chooses a leader or a voter.
//!
//! - `rank` orders the replicas of a group, for every choice among them.
//! - `leaders` assigns the groups to their best voters.
//! - `voters` chooses the voters of each group, and `schedule` decides which moves begin now.
//! - `joint` decides which votes of a group must change together.
//! - `stops` decides whether the groups keep their majorities if the drained nodes stop.
//! - `history` orders the copies of a group, from which `repair` and `restore` choose one to continue.

pub(crate) mod history;
pub(crate) mod joint;
pub(crate) mod leaders;
pub(crate) mod rank;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod schedule;
pub(crate) mod stops;
pub(crate) mod voters;
