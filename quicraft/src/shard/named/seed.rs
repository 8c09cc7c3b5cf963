//! Turns an application's state into the first snapshot of a new shard.
//!
//! The replica on this node starts from that snapshot, as it would after a restart. It is the only one
//! with a log, so it becomes the leader, and sends the snapshot to the others like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::sync::Arc;

use futures_util::FutureExt as _;
use openraft::type_config::alias::{LeaderIdOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::vote::RaftLeaderId as _;
use openraft::{Membership, RaftTypeConfig};
use quicraft_manager::internal::Seed;
use quicraft_manager::{ClusterNode as _, FactoryError, NodeRecord};
use quicraft_storage::Checkpoint;

use crate::error::Problem;
use crate::shard::client::Owner;
use crate::shard::entry::Types;
use crate::shard::tables::Tables;
use crate::{Error, StreamingStateMachine};

/// The log index of a seed. A shard without one reaches that index with its first election.
pub(in crate::shard) const SEED_INDEX: u64 = 1;

/// Writes the application's part of a snapshot. It blocks.
type Save = Arc<dyn Fn(&mut dyn Write) -> io::Result<()> + Send + Sync>;

/// Returns the seed of a shard that begins with `state`, which has been migrated to `release`.
pub(super) fn of<S: StreamingStateMachine>(
    node: &Arc<dyn Owner>,
    state: S,
    release: u64,
) -> Result<Seed, Error> {
    let save: Save = Arc::new(move |output| S::save(state.checkpoint()?, output));
    from_saved(node, save, release)
}

fn from_saved(node: &Arc<dyn Owner>, save: Save, release: u64) -> Result<Seed, Error> {
    let settings = node.host().settings;
    let me = node.id();
    // This node's release encodes the state, so the nodes with an earlier one might not load it.
    let needed = release.max(settings.release);
    if node.manager().active_release() < needed {
        return Err(Error::from(Problem::ReleaseNotActive {
            node: me,
            release: needed,
        }));
    }

    let storage = node.host().storage.clone();
    Ok(Arc::new(move |id, voters| {
        let storage = storage.clone();
        let save = Arc::clone(&save);
        async move {
            let mut tables = Tables::new(settings.sessions);
            tables.header.release = release;
            let write_tables = tables.checkpoint()?;
            let checkpoint: Checkpoint = Box::new(move |output: &mut dyn Write| {
                write_tables(output)?;
                save(output)
            });
            let position = first_position(me, &voters)?;
            Ok(storage
                .store_first::<Types>(id, position, checkpoint)
                .await?)
        }
        .boxed()
    }))
}

/// Returns the position of a snapshot in which the node `me` has made `voters` the first members.
fn first_position(me: u64, voters: &[NodeRecord]) -> Result<SnapshotMetaOf<Types>, FactoryError> {
    let nodes: BTreeMap<_, _> = voters
        .iter()
        .map(|voter| (voter.node, <Types as RaftTypeConfig>::Node::of(voter)))
        .collect();
    let ids: BTreeSet<_> = nodes.keys().copied().collect();
    let membership = Membership::new(vec![ids], nodes)?;
    let term = 1;
    let leader = LeaderIdOf::<Types>::new(term, me);
    let last_log_id = Some(LogIdOf::<Types>::new(leader.to_committed(), SEED_INDEX));
    Ok(SnapshotMetaOf::<Types> {
        last_membership: StoredMembershipOf::<Types>::new(last_log_id, membership),
        last_log_id,
    })
}
