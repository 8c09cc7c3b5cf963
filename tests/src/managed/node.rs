//! A running node of a managed cluster: its transport, its manager and its open groups.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use quicraft_manager::{Group, GroupName, MetaState, RaftManager};
use quicraft_transport::{LinkStatus, Transport};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use super::meta::{MetaMachine, MetaTypes};
use super::opener::Opener;
use crate::raft::{InMemory, Machine, TypeConfig};
use crate::sim::node_id;

/// An application group on one node, together with its state machine.
#[derive(Debug, Clone)]
pub struct Hosted {
    /// The group.
    pub group: Group<TypeConfig, Machine<InMemory>>,
    /// The group's state machine on this node.
    pub machine: Machine<InMemory>,
}

/// The meta group on a node.
pub type MetaGroup = Group<MetaTypes, MetaMachine>;

/// The application groups that are open on a node. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub struct Opened {
    groups: Arc<Mutex<BTreeMap<GroupName, Hosted>>>,
    refused: Arc<Mutex<BTreeSet<GroupName>>>,
    delays: Arc<Mutex<BTreeMap<GroupName, Duration>>>,
}

impl Opened {
    /// Returns `group` if it is open.
    pub fn get(&self, group: &GroupName) -> Option<Hosted> {
        self.groups().get(group).cloned()
    }

    /// Returns the names of all open groups.
    pub fn names(&self) -> Vec<GroupName> {
        self.groups().keys().cloned().collect()
    }

    /// Makes every later attempt to open or destroy `group` on this node fail.
    pub fn refuse(&self, group: &GroupName) {
        self.refused().insert(group.clone());
    }

    /// Lets this node open and destroy `group` again.
    pub fn allow(&self, group: &GroupName) {
        self.refused().remove(group);
    }

    /// Makes opening `group` on this node take `delay`.
    pub fn delay(&self, group: &GroupName, delay: Duration) {
        self.delays().insert(group.clone(), delay);
    }

    pub(super) fn delay_of(&self, group: &GroupName) -> Option<Duration> {
        self.delays().get(group).copied()
    }

    pub(super) fn refuses(&self, group: &GroupName) -> bool {
        self.refused().contains(group)
    }

    fn refused(&self) -> MutexGuard<'_, BTreeSet<GroupName>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn delays(&self) -> MutexGuard<'_, BTreeMap<GroupName, Duration>> {
        self.delays.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn put(&self, hosted: Hosted) {
        let name = hosted.group.name().clone();
        self.groups().insert(name, hosted);
    }

    pub(super) fn remove(&self, group: &GroupName) {
        self.groups().remove(group);
    }

    pub(super) fn clear(&self) {
        self.groups().clear();
    }

    fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupName, Hosted>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A client's access to a node: its groups, and a signal that fires when the node crashes.
#[derive(Debug, Clone)]
pub(super) struct ClientAccess {
    pub(super) opened: Opened,
    pub(super) down: watch::Receiver<bool>,
}

/// A running node.
#[derive(Debug)]
pub struct ManagedNode {
    /// The node ID.
    pub id: u64,
    /// The node's transport.
    pub transport: Transport,
    /// The node's manager.
    pub manager: RaftManager,
    /// The meta group's state machine.
    pub meta: MetaMachine,
    /// The application groups that are open on this node.
    pub opened: Opened,
    /// The factory that opens this node's groups.
    pub opener: Opener,
    pub(super) down: watch::Sender<bool>,
    /// Tasks that tests run on this node. A crash aborts them.
    pub(super) tasks: Mutex<JoinSet<()>>,
}

/// A task that runs on a node until it completes or the node crashes.
#[derive(Debug)]
pub struct OnNode<T> {
    result: oneshot::Receiver<T>,
}

impl<T> OnNode<T> {
    /// Waits for the task's result. Returns `None` if the node crashed first.
    pub async fn ended(self) -> Option<T> {
        self.result.await.ok()
    }
}

impl ManagedNode {
    /// Runs `work` as part of this node's application, so that a crash of the node aborts it.
    pub fn run<T, F>(&self, work: impl FnOnce(RaftManager) -> F) -> OnNode<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        let working = work(self.manager.clone());
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        tasks.spawn(async move {
            // The caller may have dropped the receiver.
            drop(done.send(working.await));
        });
        OnNode { result }
    }

    /// Returns the cluster state as applied on this node.
    pub fn state(&self) -> Arc<MetaState> {
        self.meta.meta().state()
    }

    /// Returns the status of the link to `node`.
    pub fn link(&self, node: u64) -> LinkStatus {
        self.transport.peer(node_id(node)).status()
    }

    /// Returns the leader of an application group, as known to this node.
    pub fn leader(&self, group: &GroupName) -> Option<u64> {
        let hosted = self.opened.get(group)?;
        let metrics = hosted.group.raft().metrics();
        let leader = metrics.borrow_watched().current_leader?;
        Some(self.opener.ids.number(&leader))
    }

    pub(super) fn client_access(&self) -> ClientAccess {
        ClientAccess {
            opened: self.opened.clone(),
            down: self.down.subscribe(),
        }
    }
}
