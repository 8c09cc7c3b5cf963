//! A running node: its transport, its manager and its application.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use quicraft_manager::{GroupName, RaftManager};
use quicraft_transport::{LinkStatus, Transport};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::lock;
use crate::sim::{link_until, node_id};
use crate::switch::Switch;

/// The application on one incarnation of a node, which opens and stores the node's groups. Clones
/// share the same groups.
pub trait Application: Debug + Clone + Send + Sync + 'static {
    /// The data that survives a crash. The default is an empty disk.
    type Disk: Debug + Default;
    /// A client's handle to a group that is open on the node.
    type Replica;

    /// Returns an independent copy of `disk`, which later writes to the original do not affect.
    fn copy(disk: &Self::Disk) -> Self::Disk;

    /// Returns `group` if it is open.
    fn replica(&self, group: &GroupName) -> Option<Self::Replica>;

    /// Stops the application and its manager gracefully.
    fn shut_down(&self, manager: &RaftManager) -> impl Future<Output = ()> + Send {
        async { drop(manager.shutdown().await) }
    }
}

/// The connection of one incarnation to the network and to its clients.
#[derive(Debug, Clone)]
pub struct Process {
    pub(super) id: u64,
    pub(super) incarnation: u64,
    pub(super) switch: Switch,
    pub(super) seen: Arc<Mutex<SocketAddr>>,
    pub(super) down: watch::Sender<bool>,
}

impl Process {
    /// Returns the number of this incarnation, starting at 1.
    pub const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Detaches the node's socket and notifies its clients, unless that has already happened.
    pub fn disconnect(&self) {
        if !*self.down.borrow() {
            self.switch.crash(*lock(&self.seen));
            self.down.send_replace(true);
        }
    }
}

/// A running node. It dereferences to its application.
#[derive(Debug)]
pub struct Node<A> {
    /// The node ID.
    pub id: u64,
    /// The number of this incarnation, starting at 1.
    pub incarnation: u64,
    /// When this incarnation started.
    pub started: Instant,
    /// The node's transport.
    pub transport: Transport,
    /// The node's manager.
    pub manager: RaftManager,
    /// The node's application.
    pub app: A,
    pub(super) process: Process,
    /// The application's tasks. A crash aborts them.
    pub(super) tasks: Mutex<JoinSet<()>>,
}

impl<A> Deref for Node<A> {
    type Target = A;

    fn deref(&self) -> &A {
        &self.app
    }
}

/// A task that runs on a node until it completes or the node crashes.
#[derive(Debug)]
pub struct OnNode<T>(oneshot::Receiver<T>);

impl<T> OnNode<T> {
    /// Waits for the task's result. Returns `None` if the node crashed first.
    pub async fn ended(self) -> Option<T> {
        self.0.await.ok()
    }
}

impl<A> Node<A> {
    /// Runs `work` as part of this node's application, so that a crash of the node aborts it.
    pub fn run<T, F>(&self, work: impl FnOnce(RaftManager) -> F) -> OnNode<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        let working = work(self.manager.clone());
        // The caller may have dropped the receiver.
        lock(&self.tasks).spawn(async move { drop(done.send(working.await)) });
        OnNode(result)
    }

    /// Returns whether any of the application's tasks is still running.
    pub fn is_busy(&self) -> bool {
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        !tasks.is_empty()
    }

    /// Returns the status of the link to `node`.
    pub fn link(&self, node: u64) -> LinkStatus {
        self.transport.peer(node_id(node)).status()
    }

    /// Waits until the status of the link to `node` satisfies `wanted`.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`LIMIT`](crate::sim::LIMIT).
    pub async fn link_until(&self, node: u64, wanted: impl FnMut(&LinkStatus) -> bool) {
        link_until(&self.transport, self.id, node, wanted).await;
    }
}
