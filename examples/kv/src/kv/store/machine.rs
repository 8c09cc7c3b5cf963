//! Implements openraft's state machine for one group. Entries are applied on the group's own task
//! if that cannot block, and otherwise on the store's writer thread. Snapshots are stored as files.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::storage::{
    ApplyResponder, EntryResponder, RaftSnapshotBuilder as _, RaftStateMachine, Snapshot,
};
use openraft::{EntryPayload, OptionalSend};

use super::apply::Applier;
use super::builder::GroupSnapshotBuilder;
use super::descriptors::with_descriptors;
use super::error::StoreError;
use super::group::Group;
use super::inner::{Inner, blocking};
use super::limits::{APPLY_BYTES, APPLY_ENTRIES, APPLY_INLINE_BYTES, META_BYTES};
use super::operation::Operation;
use super::snapshot_check::DamageFlag;
use crate::kv::lock::lock;
use crate::kv::types::{
    Applied, Command, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig,
};

/// The state machine of one group.
#[derive(Debug)]
pub struct GroupMachine {
    pub(super) store: Arc<Inner>,
    pub(super) group: Arc<Group>,
}

/// The snapshot type that openraft exchanges with the state machine.
pub(super) type GroupSnapshot =
    openraft::type_config::alias::SnapshotOf<TypeConfig, tokio::fs::File>;

impl GroupMachine {
    pub(super) const fn new(store: Arc<Inner>, group: Arc<Group>) -> Self {
        Self { store, group }
    }

    /// Returns the flag that marks this group's snapshot file as damaged. Setting the flag makes
    /// the state machine build a new snapshot.
    pub(crate) fn snapshot_damage(&self) -> DamageFlag {
        self.group.snapshot_damage.clone()
    }

    /// Builds a new snapshot because the current snapshot file is unusable. `reason` describes the
    /// problem for the log.
    ///
    /// This runs while openraft is waiting for a snapshot to send, so the group applies no entries
    /// until the build finishes.
    async fn rebuild_snapshot(&mut self, reason: &str) -> Result<GroupSnapshot, io::Error> {
        tracing::warn!(
            target: "quicraft::kv", group = self.group.id,
            "the snapshot file is {reason}; building a new one from the database"
        );
        self.get_snapshot_builder().await.build_snapshot().await
    }

    async fn apply_or_end(&self, piece: &mut Piece) -> Result<(), io::Error> {
        self.apply_piece(piece)
            .await
            .map_err(|error| self.store.fatal(error))
    }

    /// Applies `entries`, whose total size is `bytes`. See [`Applier::apply`] for the result.
    async fn apply_entries(
        &self,
        entries: Vec<Entry>,
        bytes: usize,
        is_awaited: bool,
    ) -> Result<Vec<Applied>, StoreError> {
        let store = &self.store;
        if bytes <= APPLY_INLINE_BYTES && store.buffers_applied_rows() {
            let mut applier = Applier::new(Arc::clone(&store.db), Arc::clone(&store.memtables));
            if let Some(answers) = applier.apply_in_memory(&self.group, &entries, is_awaited) {
                return answers;
            }
        }
        let apply = |done| Operation::Apply {
            entries,
            is_awaited,
            answers: Vec::new(),
            done,
        };
        store.call(&self.group, bytes, apply).await
    }

    /// Applies one batch of entries and sends the responses to any waiting clients.
    async fn apply_piece(&self, piece: &mut Piece) -> Result<(), StoreError> {
        let entries = std::mem::take(&mut piece.entries);
        if entries.is_empty() {
            return Ok(());
        }
        // Count the entries before applying them. Otherwise they could be counted after a snapshot
        // that already includes them. The next snapshot would then be no newer, and the task
        // waiting for it would hang.
        self.group.growth.applied(entries.len(), piece.bytes);
        let is_awaited = piece.responders.iter().any(Option::is_some);
        let answers = self.apply_entries(entries, piece.bytes, is_awaited).await?;
        debug_assert!(
            !is_awaited || answers.len() == piece.responders.len(),
            "each entry must have a response"
        );
        // Sync changes to the cluster state immediately, because a starting node reads the stored
        // cluster state before it replays the log.
        if piece.changes_cluster {
            piece.changes_cluster = false;
            self.store.sync(&self.group).await?;
        }
        piece.bytes = 0;
        for (responder, answer) in piece.responders.drain(..).zip(answers) {
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }
}

/// A batch of entries that are applied together.
#[derive(Default)]
struct Piece {
    entries: Vec<Entry>,
    responders: Vec<Option<ApplyResponder<TypeConfig>>>,
    bytes: usize,
    /// Whether any of the entries changes the cluster state.
    changes_cluster: bool,
}

impl Piece {
    fn add(&mut self, (entry, responder): EntryResponder<TypeConfig>) {
        if matches!(&entry.payload, EntryPayload::Normal(Command::Meta(_))) {
            self.changes_cluster = true;
        }
        self.bytes += match &entry.payload {
            EntryPayload::Normal(Command::Put { key, value }) => key.len() + value.len(),
            EntryPayload::Normal(Command::Delete { key }) => key.len(),
            EntryPayload::Normal(Command::Meta(_)) => META_BYTES,
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        };
        self.entries.push(entry);
        self.responders.push(responder);
    }

    const fn is_full(&self) -> bool {
        self.bytes >= APPLY_BYTES || self.entries.len() >= APPLY_ENTRIES
    }
}

impl RaftStateMachine<TypeConfig> for GroupMachine {
    type SnapshotData = tokio::fs::File;
    type SnapshotBuilder = GroupSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let machine = self.group.machine();
        Ok((machine.state.applied, machine.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut piece = Piece::default();
        while let Some(entry) = entries.next().await {
            piece.add(entry?);
            if piece.is_full() {
                self.apply_or_end(&mut piece).await?;
            }
        }
        self.apply_or_end(&mut piece).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        GroupSnapshotBuilder::new(Arc::clone(&self.store), Arc::clone(&self.group))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Self::SnapshotData,
    ) -> Result<(), io::Error> {
        self.install(meta, snapshot)
            .await
            .map_err(|error| self.store.fatal(error))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<GroupSnapshot>, io::Error> {
        if self.group.snapshot_damage.take() {
            return self.rebuild_snapshot("damaged").await.map(Some);
        }
        let opened = with_descriptors(|| {
            let group = Arc::clone(&self.group);
            blocking(move || {
                // Open the file under the lock, because a newer snapshot deletes its predecessor's
                // file.
                lock(&group.snapshot)
                    .as_ref()
                    .map(super::snapshot::SnapshotFile::open)
                    .transpose()
            })
        });
        let opened = match opened.await {
            Err(StoreError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                return self.rebuild_snapshot("missing").await.map(Some);
            }
            opened => opened.map_err(|error| self.store.fatal(error))?,
        };
        Ok(opened.map(|(meta, file)| Snapshot {
            meta,
            snapshot: tokio::fs::File::from_std(file),
        }))
    }
}
