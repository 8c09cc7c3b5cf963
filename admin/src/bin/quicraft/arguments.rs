//! The command line.

use std::path::PathBuf;

use clap::builder::RangedU64ValueParser;
use clap::{Args, CommandFactory as _, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use quicraft_manager::GroupName;
use quicraft_manager::zones::Zone;

/// Operates a cluster of any Quicraft application, through one of its nodes
#[derive(Debug, Parser)]
#[command(
    name = "quicraft",
    version,
    after_help = "The cluster finishes a change even if the command is interrupted; see `quicraft \
                  operations` and `quicraft cancel`. To restore a backup or recover from a lost \
                  majority, run the application's own program with the subcommand restore or recover."
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Arguments {
    /// Returns a script that completes the command line in `shell`.
    pub(crate) fn completions(shell: Shell) -> String {
        let mut command = Self::command();
        let name = command.get_name().to_owned();
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut command, name, &mut script);
        String::from_utf8_lossy(&script).into_owned()
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Options for all commands")]
pub(crate) struct Options {
    /// Data directory of a running node on this machine [default: $QUICRAFT_DATA]
    #[arg(long, global = true, value_name = "DIRECTORY", conflicts_with = "url")]
    pub(crate) data: Option<PathBuf>,
    /// HTTP address of a node, which is usually read-only
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub(crate) url: Option<String>,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Do not ask for confirmation
    #[arg(long, global = true)]
    pub(crate) yes: bool,
    /// Time after which to stop waiting for a change [default: 600, or 30 for drain]
    #[arg(long, global = true, value_name = "SECONDS")]
    pub(crate) timeout: Option<u32>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show what is served, what can fail next, and what to do. Fails if a group has no leader
    Status {
        /// Show all problems and nodes, and the errors behind the problems
        #[arg(long, short)]
        verbose: bool,
        /// Exit with 0 if all is well, 1 for a warning, 2 if critical, and 3 if the check fails
        #[arg(long)]
        check: bool,
    },
    /// List the nodes
    Members,
    /// List the groups, with their leaders and replicas
    Groups {
        /// Show each group's size and write rate instead, which takes 2 s to measure
        #[arg(long)]
        load: bool,
        /// Show the load, with the largest or the busiest group first
        #[arg(long, value_name = "COLUMN")]
        sort: Option<LoadColumn>,
    },
    /// List the recent events of the node
    Events,
    /// Add a node, which must be started with an empty data directory
    ///
    /// If the node is already a member, this only adds its missing replicas. Leave the node running,
    /// and keep its data.
    Add {
        #[command(flatten)]
        new: NewNode,
        /// Add a node that has a replica of every group, but never votes or leads
        #[arg(long)]
        read_replica: bool,
    },
    /// Permanently remove nodes, after moving their replicas
    Remove {
        /// IDs of the nodes
        #[arg(required = true)]
        nodes: Vec<u64>,
    },
    /// Add a node, and then permanently remove the lost node that it replaces
    Replace {
        /// ID of the lost node
        old: u64,
        #[command(flatten)]
        new: NewNode,
    },
    /// Check that a node can be stopped, and keep leaders off it until it has restarted
    Drain {
        /// ID of the node
        node: u64,
        /// Drain the node even if stopping it would cost a group its majority
        #[arg(long)]
        force: bool,
    },
    /// List the changes that are in progress or have ended recently
    Operations,
    /// Cancel a change that is in progress, or end a drain
    Cancel {
        /// ID of the operation, as listed by `quicraft operations`
        id: u64,
    },
    /// Spread the leaders evenly now
    Balance,
    /// Make a node the leader of one group
    Transfer {
        /// Name of the group, such as `orders/7`
        group: GroupName,
        /// ID of the new leader
        node: u64,
    },
    /// Record the new address of a node that has moved
    Address {
        /// ID of the node
        node: u64,
        /// Address at which the other nodes now reach the node
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// List or delete named shards, or create or retire a whole set of shards
    Shards {
        #[command(subcommand)]
        action: Shards,
    },
    /// Show or change the zones
    Zones {
        #[command(subcommand)]
        action: Option<Zones>,
    },
    /// Show the progress of an upgrade, or control the switch to the new release
    Upgrade {
        #[command(subcommand)]
        action: Option<Upgrade>,
    },
    /// Set the number of replicas of each shard in a set
    Replicas {
        /// Name of the set of shards, such as `orders`
        name: String,
        /// Number of replicas
        #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
        replicas: usize,
    },
    /// Show or control the automatic moves of replicas and leaders
    Rebalance {
        #[command(subcommand)]
        action: Option<Rebalance>,
    },
    /// Compare the replicas of every group. Fails unless they are all equal
    Compare,
    /// Delete a node's replica of a group, and copy another replica in its place
    Rebuild {
        /// Name of the group, such as `orders/7`
        group: GroupName,
        /// ID of the node
        node: u64,
        /// ID of the node to copy from, even if its replica is outvoted. A group's only voter may be
        /// its own source, which accepts its replica as it is [default: the leader]
        #[arg(long, value_name = "NODE")]
        from: Option<u64>,
    },
    /// Permanently remove lost nodes, and continue the groups that have no majority without them.
    /// This can lose writes
    Repair {
        /// IDs of the lost nodes
        #[arg(required = true)]
        nodes: Vec<u64>,
        /// Backup to use for the groups in which it is more recent than every surviving replica
        #[arg(long, value_name = "FILE")]
        with: Option<PathBuf>,
        /// Only show what may be lost
        #[arg(long)]
        dry_run: bool,
    },
    /// Let a peer that was restored from a copy of its data directory connect to this node again
    Forget {
        /// ID of the restored peer
        node: u64,
    },
    /// Let this restored node vote without waiting for it to catch up. This can lose writes
    FinishRestore,
    /// Take a backup of the cluster
    Backup {
        /// File to create, or - for standard output
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Leave out the groups that cannot provide a snapshot
        #[arg(long)]
        partial: bool,
    },
    /// Check a backup without restoring it, and list its contents. This needs no node
    Verify {
        /// The backup, or - for standard input
        file: PathBuf,
    },
    /// Collect the status, events, metrics, settings and versions of all nodes for a bug report
    Report {
        /// Archive to create, or - for standard output
        #[arg(long, value_name = "FILE", default_value = "quicraft-report.tar.gz")]
        out: PathBuf,
    },
    /// Print a script that completes this command's arguments in a shell
    Completions {
        /// Name of the shell
        #[arg(ignore_case = true)]
        shell: Shell,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NewNode {
    /// ID of the new node
    pub(crate) node: u64,
    /// Address at which the other nodes reach the new node
    #[arg(value_name = "HOST:PORT")]
    pub(crate) address: String,
    /// HTTP address of the new node, if the application records one
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Shards {
    /// List the named shards, with their groups
    List {
        /// Name of a set of shards [default: all sets]
        set: Option<String>,
    },
    /// Permanently delete a named shard
    Delete {
        /// Name of the set of shards
        set: String,
        /// Name of the shard; put `--` before a name that begins with a dash
        name: String,
    },
    /// Create numbered shards that every node declares
    Create {
        /// Name of the set of shards
        name: String,
    },
    /// Permanently delete shards that no node declares any more
    Retire {
        /// Name of the set of shards
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Zones {
    /// Set the zone of a node
    Set {
        /// ID of the node
        node: u64,
        /// Name of the zone
        zone: Zone,
    },
    /// Keep all leaders in the first of these zones that is available, or anywhere if none is given
    Prefer {
        /// Names of the zones
        zones: Vec<Zone>,
    },
}

#[derive(Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum Upgrade {
    /// Keep the cluster from switching to a new release, so that a rollback stays possible
    Hold,
    /// Switch the cluster to this node's release. This cannot be undone
    Activate,
}

#[derive(Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum Rebalance {
    /// Begin no further moves
    Pause,
    /// Undo `pause`
    Resume,
    /// Show the progress until no replica is left to move
    Wait,
}

/// A column by which the load of the groups can be sorted.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum LoadColumn {
    Size,
    Rate,
}
