//! The state machine of one group on one node. A crash loses everything except the snapshot on its
//! disk.
//!
//! The `Machine` of `quicraft-storage`, which the `api` runs use, cannot replace it. The checks need
//! the log ID of every entry and every membership, and the power can fail around each entry.

use std::io::{self, Cursor};
use std::marker::PhantomData;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta};

use super::registers::{Content, Decoded, Registers, State};
use super::release::{Command as _, EntryId, PayloadOf, Release};
use super::response::{Applied, KvResponse};
use crate::disk::GroupDisk;

/// The state machine of one group on one node. Clones share the same state.
#[derive(Debug, Clone)]
pub struct KvMachine<C: Release> {
    registers: Registers,
    disk: GroupDisk,
    release: PhantomData<C>,
}

impl<C: Release> KvMachine<C> {
    /// Creates the state machine of a new incarnation from the snapshot on `disk`.
    ///
    /// # Panics
    ///
    /// If the snapshot is invalid.
    pub fn new(disk: GroupDisk) -> Self {
        let state = disk
            .snapshot()
            .map(|(meta, bytes)| state::<C>(&meta, &bytes));
        Self {
            registers: Registers::new(state.unwrap_or_default()),
            disk,
            release: PhantomData,
        }
    }

    /// Returns the registers.
    pub const fn registers(&self) -> &Registers {
        &self.registers
    }

    /// Returns the underlying disk.
    pub const fn disk(&self) -> &GroupDisk {
        &self.disk
    }

    fn apply_one(&self, id: EntryId, payload: PayloadOf<C::D>) -> KvResponse {
        match payload {
            EntryPayload::Normal(command) => {
                let command = command.command();
                let took = self.registers.apply(id, Some(Decoded::of(command)));
                return took.map_or(KvResponse::Stale, |took| KvResponse::to(command, took));
            }
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                let members = StoredMembershipOf::<C>::new(Some(id), members);
                self.registers.set_membership(id.index, members);
            }
        }
        self.registers.apply(id, None);
        KvResponse::Plain(Applied::default())
    }
}

/// Restores the state from a snapshot.
fn state<C: Release>(meta: &SnapshotMetaOf<C>, bytes: &[u8]) -> State {
    State {
        last: meta.last_log_id,
        membership: meta.last_membership.clone(),
        content: Content::decode(bytes),
        ..State::default()
    }
}

impl<C: Release> RaftStateMachine<C> for KvMachine<C> {
    type SnapshotData = Cursor<Vec<u8>>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<EntryId>, StoredMembershipOf<C>), io::Error> {
        let state = self.registers.state();
        Ok((state.last, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<C>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.disk.point().await?;
            let response = self.apply_one(entry.log_id, entry.payload);
            // The node can crash after applying an entry but before responding.
            self.disk.point().await?;
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<C>,
        snapshot: Self::SnapshotData,
    ) -> Result<(), io::Error> {
        let bytes = Bytes::from(snapshot.into_inner());
        let state = state::<C>(meta, &bytes);
        self.disk.save_snapshot((meta.clone(), bytes)).await?;
        self.registers.install(state);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<C, Self::SnapshotData>>, io::Error> {
        self.disk.point().await?;
        let current = self.disk.snapshot();
        Ok(current.map(|(meta, bytes)| Snapshot {
            meta,
            snapshot: Cursor::new(bytes.to_vec()),
        }))
    }
}

impl<C: Release> RaftSnapshotBuilder<C> for KvMachine<C> {
    type SnapshotData = Cursor<Vec<u8>>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<C, Cursor<Vec<u8>>>, io::Error> {
        self.disk.point().await?;
        let (meta, content) = {
            let state = self.registers.state();
            let meta = SnapshotMeta {
                last_log_id: state.last,
                last_membership: state.membership.clone(),
            };
            (meta, state.content.clone())
        };
        let bytes = content.encode()?;
        self.disk
            .save_snapshot((meta.clone(), bytes.clone()))
            .await?;
        Ok(Snapshot {
            meta,
            snapshot: Cursor::new(bytes.to_vec()),
        })
    }
}
