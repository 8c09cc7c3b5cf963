//! The fault schedule of a simulation run, as plain data.

use std::collections::BTreeSet;
use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

use quicraft_manager::GroupRole;
use serde::{Deserialize, Serialize};

use super::impairment::Impairment;
use super::mistake::Mistake;
use crate::cluster::{Damage, Preset, Protocol, Tail};
use crate::kv::Version;

/// One step of a schedule, which injects or clears a fault. Nodes are numbered from 1 and groups
/// from 0. A step that needs a running node is skipped if the node is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Blocks traffic from the first node to the second.
    Cut(u64, u64),
    /// Undoes `Cut`.
    Heal(u64, u64),
    /// Blocks traffic between the nodes in this bit set and all others.
    Split(u64),
    /// Undoes `Split`.
    Rejoin(u64),
    /// Impairs the path from the first node to the second.
    Begin(u64, u64, Impairment),
    /// Undoes `Begin`.
    End(u64, u64, Impairment),
    /// Pauses a node like SIGSTOP.
    Pause(u64),
    /// Resumes a node like SIGCONT.
    Resume(u64),
    /// Crashes a node like `kill -9` or a power loss.
    Crash(u64, Tail),
    /// Cuts a node's power after this many more storage crash points.
    CrashAfter(u64, u32),
    /// Cuts a node's power after this many more changes to its snapshot files.
    CrashInSnapshot(u64, u32),
    /// Shuts a node down gracefully.
    Stop(u64),
    /// Starts a node unless it is running.
    Start(u64),
    /// Makes a node's disk syncs take up to this many milliseconds.
    SlowDisk(u64, u16),
    /// Undoes `SlowDisk`.
    HealthyDisk(u64),
    /// Stalls a node's disk for this many milliseconds.
    Stall(u64, u16),
    /// Makes a shard's state machine on a node take the first number of milliseconds for each batch,
    /// until the second number has passed.
    SlowShard(u32, u64, u16, u16),
    /// Like `SlowShard`, but for saving and loading the state.
    SlowCopies(u32, u64, u16, u16),
    /// Proposes more commands to a shard than the node admits concurrently.
    Flood(u32, u64),
    /// Makes a node's free space drop below its reserve.
    FillDisk(u64),
    /// Undoes `FillDisk`.
    FreeDisk(u64),
    /// Skews a node's wall clock by this many seconds.
    Skew(u64, i64),
    /// Sets the error in milliseconds of the clock from which a node takes the time of commands.
    SetClock(u64, i64),
    /// Sets all of those clocks back by this many milliseconds.
    SetClocksBack(u32),
    /// Crashes a node, and deletes the files of its durable states.
    LoseStates(u64),
    /// Gives a node a new certificate.
    Renew(u64),
    /// Gives a node a certificate that expires after this many seconds.
    Expire(u64, u16),
    /// Revokes a node's certificate.
    Revoke(u64),
    /// Changes a node's address while its socket stays open.
    Rebind(u64),
    /// Undoes `Rebind`.
    RebindBack(u64),
    /// Suspends the second node in the first node's roster.
    Suspend(u64, u64),
    /// Undoes `Suspend`.
    Unsuspend(u64, u64),
    /// Starts a second process with a node's identity, with a copy of its directory if the flag is
    /// set.
    Duplicate(u64, bool),
    /// Crashes a node and starts a process from an old backup of its directory.
    StartOldCopy(u64),
    /// Stops a node's second process.
    EndDuplicate(u64),
    /// Transfers a group's leadership to a node.
    Transfer(u32, u64),
    /// Drains a node, by force if its ID is odd.
    Drain(u64),
    /// Makes a node take a snapshot of a group.
    Snapshot(u32, u64),
    /// Makes a node campaign in a group.
    Elect(u32, u64),
    /// Adds a new node through another node's manager.
    Add(u64),
    /// Adds a new node as a read replica, or repeats that request.
    AddReadReplica(u64),
    /// Removes a node through another node's manager.
    Remove(u64),
    /// Cancels the operations that add, remove, drain or rebuild a node.
    Cancel(u64),
    /// Sets a node's role in some groups, or removes it from them.
    Place(Place),
    /// Crashes a node and restarts it at the same instant.
    Restart(u64, Tail),
    /// Crashes a group's current leader and restarts it at the same instant.
    RestartLeader(u32, Tail),
    /// Shuts a node down gracefully and sets the application release for its next start.
    Install(u64, Version),
    /// Shuts a node down gracefully and gives it a build of release 2 that cannot load the shards.
    InstallFaulty(u64),
    /// Holds the switch to a new release back, through this node's manager.
    HoldRelease(u64),
    /// Switches the cluster to this node's release.
    ActivateRelease(u64),
    /// Retires the shards of release 1 and creates those of release 2, if that is active.
    ChangeShards(u64),
    /// Rebuilds a node's replica of a group.
    Rebuild(u32, u64),
    /// Shuts a node down gracefully and sets the protocol versions for its next start.
    SetProtocol(u64, Protocol),
    /// Shuts a node down gracefully and makes it join the managed cluster at its next start.
    Manage(u64),
    /// Crashes a node and gives it another address for its next start.
    Move(u64),
    /// Crashes two nodes and gives them each other's addresses for their next starts.
    Swap(u64, u64),
    /// Makes all name lookups fail.
    FailDns,
    /// Makes name lookups keep returning the current addresses, even if nodes move.
    FreezeDns,
    /// Makes name lookups take this many milliseconds.
    SlowDns(u16),
    /// Undoes `FailDns`, `FreezeDns` and `SlowDns`.
    RestoreDns,
    /// Makes clients send only reads.
    ReadOnly,
    /// Lets clients write again.
    ReadWrite,
    /// Notifies the cluster of a node's current address.
    AnnounceAddress(u64),
    /// Shuts a node down gracefully and sets the timeouts for its next start.
    SetPreset(u64, Preset),
    /// Shuts a node down gracefully and copies its data.
    BackUp(u64),
    /// Restarts a running node gracefully, and keeps a copy of its data for the rest of the run.
    CopyNode(u64),
    /// Damages the data of a running node, unless another node is still damaged.
    Damage(u64, Damage),
    /// Creates the scratch group, with this node and the next two members as its voters.
    CreateGroup(u64),
    /// Deletes the scratch group through this node's manager.
    DeleteGroup(u64),
    /// Prefers the zone of this node for the leaders of all groups.
    PreferZone(u64),
    /// Sets the replication factor through this node's manager.
    SetReplicas(u64, u8),
    /// Pauses or resumes rebalancing through this node's manager.
    PauseRebalancing(u64, bool),
    /// Takes an online backup through this node's manager.
    BackUpOnline(u64),
    /// Destroys the cluster or its majority, and builds a new cluster.
    Disaster(Disaster),
    /// Heals the cluster, lets a careless operator make a mistake, and heals the cluster again.
    Mistake(Mistake),
    /// Ends the fault phase. Heals only a majority of the voters, and checks that it serves.
    Outage(Outage),
}

impl Step {
    /// Returns this step for the node that `current` maps its node to. This keeps process and disk
    /// faults effective after a node has been replaced.
    pub(super) fn redirected(mut self, current: impl Fn(u64) -> u64) -> Self {
        if let Self::Crash(node, _)
        | Self::CrashAfter(node, _)
        | Self::Stop(node)
        | Self::Start(node)
        | Self::Restart(node, _)
        | Self::Pause(node)
        | Self::Resume(node)
        | Self::SlowDisk(node, _)
        | Self::HealthyDisk(node)
        | Self::Stall(node, _)
        | Self::FillDisk(node)
        | Self::FreeDisk(node)
        | Self::Drain(node)
        | Self::AddReadReplica(node)
        | Self::BackUpOnline(node)
        | Self::BackUp(node)
        | Self::CopyNode(node)
        | Self::Damage(node, _) = &mut self
        {
            *node = current(*node);
        }
        self
    }
}

/// A lasting failure of as many nodes as every group can spare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// The first node that is left out of the healthy majority, if the groups can spare it.
    pub node: u64,
    /// What happens to the nodes that are left out, in addition to their current faults.
    pub fault: LastingFault,
}

/// The fault of the nodes outside the healthy majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastingFault {
    /// They keep only their current faults.
    Unchanged,
    /// They crash, and every sync of the majority takes this many milliseconds.
    Crash(Option<u16>),
    /// Their disks hang, and an operator then tries to remove one of the healthy voters.
    HungDisk,
    /// Their disks are almost full.
    FullDisk,
    /// All paths to and from them are impaired.
    Impaired(Impairment),
    /// They are replaced by copies that have run in a restore drill.
    DrillCopy,
}

/// The loss of a cluster or of its majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disaster {
    /// The node on which the new cluster is built, or the first lost node of a repair.
    pub node: u64,
    /// How the new cluster gets its data.
    pub remedy: Remedy,
    /// The number of crash points after which the first attempt loses power, if it does. In a repair,
    /// each point stands for 10 ms.
    pub crash_after: Option<u32>,
}

/// The way in which a new cluster gets its data after a [`Disaster`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remedy {
    /// All nodes are lost, and the latest online backup is restored.
    Restore,
    /// The node has survived, perhaps with this other node, and the cluster is recovered from them.
    Recover(Option<u64>),
    /// Only the node and this other one are lost, and the running cluster repairs its shards.
    Repair(u64),
}

/// The desired role of a node in some groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The node ID.
    pub node: u64,
    /// The groups, as a bit set.
    pub groups: u32,
    /// The desired role, or `None` to remove the node from the groups.
    pub role: Option<GroupRole>,
    /// The node whose manager receives the request.
    pub by: u64,
}

/// The steps that inject one fault and later clear it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The fault's number within its schedule.
    pub number: usize,
    /// The steps, each with its offset from the start of the run.
    pub steps: Vec<(Duration, Step)>,
}

/// All faults of a simulation run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The faults, ordered by their first step.
    pub faults: Vec<Fault>,
}

impl Schedule {
    /// Returns a schedule with only the faults that have these numbers.
    pub fn only(&self, numbers: &BTreeSet<usize>) -> Self {
        let faults = self.faults.iter();
        let kept = faults.filter(|fault| numbers.contains(&fault.number));
        Self {
            faults: kept.cloned().collect(),
        }
    }

    /// Returns the numbers of all faults.
    pub fn numbers(&self) -> BTreeSet<usize> {
        self.faults.iter().map(|fault| fault.number).collect()
    }

    /// Returns all steps in chronological order.
    pub fn steps(&self) -> Vec<(Duration, Step)> {
        let faults = self.faults.iter();
        let mut steps: Vec<_> = faults.flat_map(|fault| fault.steps.clone()).collect();
        steps.sort_by_key(|&(at, _)| at);
        steps
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for fault in &self.faults {
            let mut steps = fault.steps.clone();
            steps.sort_by_key(|&(at, _)| at);
            // Print simultaneous impairments or cuts of many paths on one line.
            for alike in steps
                .chunk_by(|(at, a), (then, b)| at == then && discriminant(a) == discriminant(b))
            {
                let (at, step) = alike[0];
                write!(f, "  {:>3}  {at:>9?}  {step:?}", fault.number)?;
                match alike.len() {
                    1 => writeln!(f)?,
                    count => writeln!(f, " and {} more", count - 1)?,
                }
            }
        }
        Ok(())
    }
}
