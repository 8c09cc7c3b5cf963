//! One group on this node, with its types: proposals and reads from any node, and the Raft itself.

mod act;
mod action;
mod answer;
mod change;
mod founding;
mod goal;
mod leading;
mod lent;
mod local_raft;
mod operations;
mod plan;
mod purging;
mod returning;
mod service;
mod transfer;
mod writes;

use std::fmt;
use std::future::ready;
use std::sync::{Arc, Mutex};

use openraft::errors::Fatal;
use openraft::raft::linearizable_read::Linearizer;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{Raft, RaftTypeConfig, ReadPolicy};
use quicraft_transport::openraft_010::{NodeIds, RaftFactory, SnapshotIo};
use quicraft_transport::{GroupId, Registration, TransportHandle};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;

pub use action::{ActionOutcome, GroupAction};
pub use goal::{Changed, GroupGoal, GroupProgress, GroupRefusal, GroupStep, Transferred};
pub use operations::{GroupOperations, GroupStatus};

use crate::config::RaftManagerConfig;
use crate::forward::{GroupClient, Origin, ProposeHere, Proposed, RequestOptions};
use crate::raft_config::staggered;
use crate::{ClusterNode, GroupName, RequestError, StartGroupError};
use lent::LentLog;
pub(crate) use local_raft::LocalRaft;
pub(crate) use returning::{Left, Returned};
use service::GroupService;
pub(crate) use service::policy_byte;
use writes::Writes;

/// What a group is started with.
#[derive(Debug)]
#[non_exhaustive]
pub struct GroupSpec<L, SM, S> {
    /// Its name, for people.
    pub name: GroupName,
    /// Its number on the wire: the same on every node, and never given to another group.
    pub id: GroupId,
    /// openraft's settings, before [`RaftManagerConfig::stagger_elections`].
    pub raft: Arc<openraft::Config>,
    /// The log.
    pub log: L,
    /// The state machine.
    pub machine: SM,
    /// How a snapshot becomes bytes.
    pub snapshots: S,
}

impl<L, SM, S> GroupSpec<L, SM, S> {
    /// All of it.
    pub const fn new(
        name: GroupName,
        id: GroupId,
        raft: Arc<openraft::Config>,
        log: L,
        machine: SM,
        snapshots: S,
    ) -> Self {
        Self {
            name,
            id,
            raft,
            log,
            machine,
            snapshots,
        }
    }
}

/// A group that runs on this node. Cloning gives another handle on the same one.
///
/// Dropping handles stops nothing: the manager holds the group until it is removed.
pub struct Group<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(crate) inner: Arc<GroupInner<C, SM>>,
}

pub(crate) struct GroupInner<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(crate) client: GroupClient,
    pub(crate) raft: Arc<LocalRaft<C, SM>>,
    /// Empty when the state machine has ended, which is later than the Raft.
    machine: TaskTracker,
    /// Peers reach the group as long as it is here.
    registration: Mutex<Option<Registration>>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Clone for Group<C, SM> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> fmt::Debug for Group<C, SM> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("name", self.name())
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Group<C, SM> {
    /// Its name.
    pub fn name(&self) -> &GroupName {
        self.inner.client.name()
    }

    /// Its number on the wire.
    pub fn id(&self) -> GroupId {
        self.inner.client.id()
    }

    /// openraft's own handle, for what the manager does not offer.
    ///
    /// Its `client_write` does not look at the size of a command, as [`Group::propose`] does: an entry over
    /// [`frame_bytes_max`](quicraft_transport::TransportConfig::frame_bytes_max) stops the group.
    pub fn raft(&self) -> &Raft<C, SM> {
        &self.inner.raft
    }
}

impl<C, SM> Group<C, SM>
where
    C: RaftTypeConfig,
    C::D: Clone,
    SM: RaftStateMachine<C>,
{
    /// Starts a group: peers reach it before it may campaign. A node that comes back to it does not
    /// campaign before somebody [lets it](crate::cluster::Cluster::bring_back).
    pub(crate) async fn start<L, S>(
        handle: &TransportHandle,
        config: Arc<RaftManagerConfig>,
        mut spec: GroupSpec<L, SM, S>,
        ids: NodeIds<C::NodeId>,
        left: Left,
        keep_nodes: bool,
    ) -> Result<Self, StartGroupError>
    where
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        S: SnapshotIo<Data = SM::SnapshotData> + Clone,
    {
        let id = spec.id;
        let origin = Arc::new(Origin::new(spec.name, id, handle.clone(), config));
        let failed = |reason: String| StartGroupError::Raft {
            group: origin.name.clone(),
            reason,
        };
        let returned = Returned::of(left, &mut spec.log).await;
        let returned = returned.map_err(|error| failed(error.to_string()))?;
        let factory = RaftFactory::with_ids(handle, id, spec.snapshots.clone(), ids.clone());
        let mut settings = if origin.config.stagger_elections {
            staggered(&spec.raft, id.get(), handle.node_id().get())
        } else {
            openraft::Config::clone(&spec.raft)
        };
        let entries_wanted = purging::keep_more(&mut settings, origin.config.catch_up_entries_max);
        let machine = TaskTracker::new();
        let log = LentLog::new(spec.log, machine.clone());
        let me = ids.raft(handle.node_id());
        let built = Raft::build(me, Arc::new(settings), factory, log, spec.machine).await;
        machine.close();
        let raft = built.map_err(|error| failed(error.to_string()))?;
        let raft = Arc::new(LocalRaft {
            now: raft.metrics(),
            server_now: raft.server_metrics(),
            raft,
            ids,
            origin: Arc::clone(&origin),
            keep_nodes,
            returned,
            writes: Writes::<C>::new(),
            forwarded: TaskTracker::new(),
        });
        let service = GroupService::new(Arc::clone(&raft), spec.snapshots);
        let registration = handle.register(id, Arc::new(service)).map_err(|source| {
            StartGroupError::Registered {
                group: origin.name.clone(),
                source,
            }
        })?;
        if raft.returned.is_some() {
            raft.runtime_config().elect(false);
        }
        raft.run();
        let purging = purging::purge_behind_snapshots(Arc::downgrade(&raft), entries_wanted);
        drop(handle.runtime().spawn(purging));
        Ok(Self {
            inner: Arc::new(GroupInner {
                client: GroupClient::new(origin, Arc::clone(&raft) as _, true),
                raft,
                machine,
                registration: Mutex::new(Some(registration)),
            }),
        })
    }

    /// Proposes a command from whatever node this is, and returns what applying it on the leader
    /// gave.
    ///
    /// This node is asked first if it leads, then whoever it takes for the leader; hints are
    /// followed at once, and elections are waited out, up to the deadline. A command whose fate is
    /// unknown is not sent again, unless it is [`RequestOptions::idempotent`].
    ///
    /// Proposals that come while two batches are under way make the next one. They wait for it for
    /// 1 ms at most, or 25 ms where every voter is within a round trip of 1 ms.
    ///
    /// # Errors
    ///
    /// [`RequestError`]; [`RequestError::Unknown`] is the only one after which the command may have
    /// been run, beside [`RequestError::Failed`].
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the command may have been run or not, and may still be.
    pub async fn propose(
        &self,
        command: C::D,
        options: RequestOptions,
    ) -> Result<Proposed<C>, RequestError> {
        let GroupInner { client, raft, .. } = &*self.inner;
        client.origin.accepts()?;
        let here = ProposeHere {
            seems_to_lead: raft.seems_to_lead(),
            propose: |command: &C::D, bytes| raft.propose(command.clone(), bytes, options.deadline),
        };
        client.propose(command, options, Some(here)).await
    }

    /// Waits until a read of the state machine of this node sees everything that was acknowledged
    /// before the call, and returns the log index that it has applied at least. It works on every
    /// node that has the group, leader or not.
    ///
    /// [`ReadPolicy::LeaseRead`] saves the leader a round trip. With it this is only true as long as the
    /// clocks of the nodes run equally fast, and nobody is made to campaign ([`GroupAction::Elect`]) while
    /// a leader is there.
    ///
    /// # Errors
    ///
    /// [`RequestError`]; a read has no fate, so it may always be made again: after
    /// [`RequestError::Stopped`] and [`RequestError::Failed`] on another node, because the group runs no
    /// more on this one.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn read(&self, policy: ReadPolicy, deadline: Instant) -> Result<u64, RequestError> {
        let GroupInner { client, raft, .. } = &*self.inner;
        client.origin.accepts()?;
        let here = || raft.read_point(policy.clone());
        let point = client.read_point(policy.clone(), deadline, Some(here));
        let (asked, point) = point.await?;
        let wait = deadline.saturating_duration_since(Instant::now());
        let linearizer = Linearizer::new(raft.node_id().clone(), point.clone(), None);
        match linearizer.try_await_ready(raft, Some(wait)).await {
            Ok(Ok(_)) => Ok(point.index()),
            Ok(Err(behind)) => {
                let last = format!("this node has applied {:?} of {point}", behind.applied());
                Err(client.origin.no_leader(Some(asked), wait, last))
            }
            Err(error) => Err(self.ended(error)),
        }
    }

    /// Looks at the state machine of this node, after [`Group::read`]: what `look` sees holds everything
    /// that was acknowledged before the call. It runs between two entries, so it should be quick; the
    /// machine must not be changed by it.
    ///
    /// # Errors
    ///
    /// As [`Group::read`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe; `look` may still run.
    pub async fn query<T, F>(
        &self,
        policy: ReadPolicy,
        deadline: Instant,
        look: F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: FnOnce(&SM) -> T + Send + 'static,
    {
        let started = Instant::now();
        self.read(policy, deadline).await?;
        let looking = self
            .raft()
            .with_state_machine(move |machine| Box::pin(ready(look(machine))));
        match timeout_at(deadline, looking).await {
            Ok(Ok(seen)) => Ok(seen),
            Ok(Err(error)) => Err(self.ended(error)),
            Err(_) => {
                let last = "the state machine of this node is busy".to_owned();
                let origin = &self.inner.client.origin;
                Err(origin.no_leader(None, started.elapsed(), last))
            }
        }
    }

    /// What the end of its Raft on this node is for a read.
    fn ended(&self, error: Fatal<C>) -> RequestError {
        let origin = &self.inner.client.origin;
        match error {
            Fatal::Stopped => origin.stopped(),
            error => origin.error(origin.me(), error.into()),
        }
    }
}
