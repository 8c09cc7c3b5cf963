//! A running node: its transport, its manager and its application.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quicraft_manager::GroupName;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::{CallError, Event, GroupId, LinkState, LinkStatus, Transport};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{LIMIT, next_event, node_id};
use crate::lock;
use crate::switch::Switch;

/// The application on one incarnation of a node, which opens and stores the node's groups. Clones
/// share the same groups.
pub trait Application: Debug + Clone + Send + Sync + 'static {
    /// The data that survives a crash. The default is an empty disk.
    type Disk: Debug + Default;
    /// A client's handle to a group that is open on the node.
    type Replica;
    /// `RaftManager`, or `()` for an application on the bare transport.
    type Manager: Debug + Clone + Send + Sync + 'static;

    /// Returns an independent copy of `disk`, which later writes to the original do not affect.
    fn copy(disk: &Self::Disk) -> Self::Disk;

    /// Returns `group` if it is open.
    fn replica(&self, group: &GroupName) -> Option<Self::Replica>;

    /// Stops the application and its manager gracefully.
    fn shut_down(&self, manager: &Self::Manager) -> impl Future<Output = ()> + Send;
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
pub struct Node<A: Application> {
    /// The node ID.
    pub id: u64,
    /// The number of this incarnation, starting at 1.
    pub incarnation: u64,
    /// When this incarnation started.
    pub started: Instant,
    /// The node's transport.
    pub transport: Transport,
    /// The node's manager.
    pub manager: A::Manager,
    /// The node's application.
    pub app: A,
    pub(crate) process: Process,
    /// The application's tasks. A crash aborts them.
    pub(super) tasks: Mutex<JoinSet<()>>,
}

impl<A: Application> Deref for Node<A> {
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

impl<A: Application> Node<A> {
    /// Runs `work` as part of this node's application, so that a crash of the node aborts it.
    pub fn run<T, F>(&self, work: impl FnOnce(A::Manager) -> F) -> OnNode<T>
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

    /// Returns a handle to another node.
    pub fn peer(&self, node: u64) -> Peer {
        self.transport.peer(node_id(node))
    }

    /// Calls another node and returns the response.
    pub async fn call(
        &self,
        to: u64,
        lane: CallLane,
        group: GroupId,
        method: u16,
        body: impl Into<Bytes> + Send,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let request = Request::new(group, method, body.into());
        let peer = self.peer(to);
        peer.call(lane, request, Instant::now() + limit).await
    }

    /// Returns the status of the link to `node`.
    pub fn link(&self, node: u64) -> LinkStatus {
        self.peer(node).status()
    }

    /// Waits until the status of the link to `node` satisfies `wanted`.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`LIMIT`]. The other methods that wait use the same limit.
    pub async fn link_until(&self, node: u64, mut wanted: impl FnMut(&LinkStatus) -> bool) {
        let mut events = self.transport.events();
        let waiting = async {
            while !wanted(&self.link(node)) {
                let is_closed = matches!(events.recv().await, Err(RecvError::Closed));
                assert!(!is_closed, "the transport of node {} ended", self.id);
            }
        };
        if timeout(LIMIT, waiting).await.is_err() {
            panic!("node {}: {:?}", self.id, self.link(node));
        }
    }

    /// Waits until there is a link to `node`.
    pub async fn link_up(&self, node: u64) {
        self.link_until(node, |link| link.state == LinkState::Up)
            .await;
    }

    /// Waits until there is no link to `node`.
    pub async fn link_down(&self, node: u64) {
        self.link_until(node, |link| link.links == 0).await;
    }

    /// Waits for the next event of the transport that satisfies `wanted`, and returns it.
    pub async fn event(&self, mut wanted: impl FnMut(&Event) -> bool) -> Event {
        let mut events = self.transport.events();
        next_event(&mut events, |event| wanted(event).then(|| event.clone())).await
    }
}
