//! The node that drives a membership change crashes between any two steps. The cluster completes
//! the change if it records operations, and a repeated call does otherwise. No acknowledged write is
//! lost.

use futures_util::future::pending;
use tokio::sync::watch;

use super::*;

/// A point of a change: the first step of a given kind, and whether the step is done.
type Point = (ChangeStep, bool);

/// Records every point that a change reaches, and blocks the change at some of them.
pub(crate) struct Breakpoints {
    blocked: watch::Sender<BTreeSet<Point>>,
    reached: watch::Sender<BTreeSet<Point>>,
}

impl Breakpoints {
    pub(crate) fn at(points: impl IntoIterator<Item = Point>) -> Arc<Self> {
        Arc::new(Self {
            blocked: watch::Sender::new(points.into_iter().collect()),
            reached: watch::Sender::default(),
        })
    }

    pub(crate) fn options(self: &Arc<Self>) -> ChangeOptions {
        change().observed(self.clone())
    }

    pub(crate) async fn wait_for(&self, point: Point) {
        let mut reached = self.reached.subscribe();
        drop(within(reached.wait_for(|it| it.contains(&point))).await);
    }

    pub(crate) fn release(&self) {
        self.blocked.send_modify(BTreeSet::clear);
    }

    /// Returns the points after the steps that were taken. A crash before a step is equivalent to a
    /// crash after the previous one.
    fn completed(&self) -> Vec<Point> {
        let reached = self.reached.borrow();
        reached.iter().copied().filter(|&(_, done)| done).collect()
    }
}

impl ChangeObserver for Breakpoints {
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()> {
        let (point, mut blocked) = ((point.step, point.done), self.blocked.subscribe());
        self.reached.send_modify(|it| it.extend([point]));
        Box::pin(async move {
            if blocked.wait_for(|it| !it.contains(&point)).await.is_err() {
                pending().await
            }
        })
    }
}

/// A change that affects node 4. The cluster starts with three nodes for `Add`, and four otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Add,
    Remove,
    Demote,
    Move,
}

impl Kind {
    /// Returns a cluster that is ready for this change.
    async fn cluster(self, seed: u64) -> ManagedCluster {
        let mut spec = ManagedSpec::new(1..=if self == Self::Add { 3 } else { 4 }, 2);
        spec.seed = seed;
        let mut cluster = ManagedCluster::formed(spec).await;
        match self {
            Self::Add => cluster.begin(4).await,
            // Make node 4 lead a group, so that the change must transfer leadership first.
            Self::Remove | Self::Demote => cluster.transfer(1, &orders(0), 4).await,
            Self::Move => {}
        }
        if self == Self::Remove {
            // Stop sending client requests to node 4 before it leaves.
            cluster.serving.close(4);
        }
        cluster
    }

    /// Starts this change on node `by`.
    fn start(
        self,
        cluster: &ManagedCluster,
        by: u64,
        options: ChangeOptions,
    ) -> OnNode<Result<ChangeReport, ClusterError>> {
        let (record, both) = (cluster.record(4), [orders(0), orders(1)].into());
        let addresses = vec!["10.0.0.44:7000".to_owned(), record.addresses[0].clone()];
        let (all, both) = (GroupSelection::All, GroupSelection::Some(both));
        cluster.node(by).run(move |manager| async move {
            match self {
                Self::Add => manager.add_node(record, all, &options).await,
                Self::Remove => manager.remove_node(4, &options).await,
                Self::Demote => manager.place(4, both, LEARNER, &options).await,
                Self::Move => manager.change_address(4, addresses, &options).await,
            }
        })
    }

    /// Waits until every running node, except a removed one, sees the change as complete.
    async fn completed(self, cluster: &ManagedCluster) {
        let (voters, standing): (&[u64], _) = match self {
            Self::Add | Self::Move => (&[1, 2, 3, 4], NodeStanding::Member),
            Self::Demote => (&[1, 2, 3], NodeStanding::Member),
            Self::Remove => (&[1, 2, 3], NodeStanding::Removed),
        };
        for node in cluster.nodes() {
            if (self, node.id) == (Self::Remove, 4) {
                until!(node.opened.names().is_empty());
                continue;
            }
            until!((0..2).all(|shard| cluster.voters(node.id, &orders(shard)) == voters));
            until!(cluster.standing(node.id, 4) == Some(standing));
            until!(self != Self::Move || node.state().nodes[&4].record.addresses.len() == 2);
        }
    }

    /// Returns the points after each step of an undisturbed change.
    async fn points(self) -> Vec<Point> {
        let (cluster, points) = (self.cluster(1).await, Breakpoints::at([]));
        let running = self.start(&cluster, 2, points.options());
        running.ended().await.unwrap().unwrap();
        self.completed(&cluster).await;
        points.completed()
    }

    /// Crashes node 2 at `point` while it drives the change. Repeats the call on node 3 if
    /// `is_repeated`. Returns whether the change reached `point`.
    async fn kill_at(self, point: Point, seed: u64, is_repeated: bool) -> bool {
        println!("{self:?} is interrupted at {point:?}");
        let mut cluster = self.cluster(seed).await;
        let (load, points) = (cluster.load(), Breakpoints::at([point]));
        load.more(10).await;
        tokio::select! {
            biased;
            () = points.wait_for(point) => cluster.crash(2),
            ended = self.start(&cluster, 2, points.options()).ended() => {
                ended.unwrap().unwrap();
                return false;
            }
        }
        if is_repeated {
            let again = self.start(&cluster, 3, change());
            again.ended().await.unwrap().unwrap();
        } else {
            until!(!cluster.node(3).state().operations.ended.is_empty());
        }
        cluster.begin(2).await;
        self.completed(&cluster).await;
        load.more(10).await;
        assert_eq!(cluster.verify(load).await.failed_reads, [""; 0]);
        true
    }

    async fn kill_at_every_point(self, is_repeated: bool) {
        let points = self.points().await;
        assert!(points.len() >= 2, "{points:?}");
        for point in points {
            let mut is_reached = false;
            // A single run may miss a point between two checks of a learner's progress.
            for seed in 1..=3 {
                is_reached = is_reached || self.kill_at(point, seed, is_repeated).await;
            }
            assert!(is_reached || point.0 == ChangeStep::AwaitLag, "{point:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_addition_is_completed_by_another_node() {
    Kind::Add.kill_at_every_point(true).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_removal_is_completed_by_another_node() {
    Kind::Remove.kill_at_every_point(true).await;
}

#[tokio::test(start_paused = true)]
async fn recorded_addition_is_completed_without_its_caller() {
    Kind::Add.kill_at_every_point(false).await;
}

#[tokio::test(start_paused = true)]
async fn recorded_removal_is_completed_without_its_caller() {
    Kind::Remove.kill_at_every_point(false).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_demotion_is_completed_by_another_node() {
    Kind::Demote.kill_at_every_point(true).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_address_change_is_completed_by_another_node() {
    Kind::Move.kill_at_every_point(true).await;
}

/// The changes above take every step, with two exceptions. `Settle` requires a leader to crash
/// during a joint configuration, and `AwaitLag` requires a learner to be lagging when checked.
#[tokio::test(start_paused = true)]
async fn crash_points_cover_every_step() {
    let mut missing = BTreeSet::from(ChangeStep::ALL);
    for kind in [Kind::Add, Kind::Remove, Kind::Demote, Kind::Move] {
        for (step, _) in kind.points().await {
            missing.remove(&step);
        }
    }
    missing.retain(|step| !matches!(step, ChangeStep::Settle | ChangeStep::AwaitLag));
    assert_eq!(missing, [].into());
}

/// Three nodes in turn drive the same addition and crash partway through. The new node then
/// completes it.
#[tokio::test(start_paused = true)]
async fn change_survives_a_crash_of_each_driver() {
    let mut cluster = Kind::Add.cluster(1).await;
    let load = cluster.load();
    for (driver, point) in [
        (1, (ChangeStep::AwaitSeat, true)),
        (2, (ChangeStep::Promote, false)),
        (3, (ChangeStep::NoteMember, false)),
    ] {
        let points = Breakpoints::at([point]);
        Kind::Add.start(&cluster, driver, points.options());
        points.wait_for(point).await;
        cluster.crash(driver);
        sleep(500 * MS).await;
        cluster.begin(driver).await;
    }
    cluster.add(4, 4).await;
    Kind::Add.completed(&cluster).await;
    assert_eq!(cluster.voters(1, &meta_name()), [1, 2, 3, 4]);
    cluster.verify(load).await;
}

/// A node's departure from a group is recorded before the node is removed. If the driver stops in
/// between, the leader of `meta` completes the change.
#[tokio::test(start_paused = true)]
async fn recorded_departure_is_completed_without_its_caller() {
    let (cluster, point) = (
        ManagedCluster::of(3, 1).await,
        (ChangeStep::NotePlace, true),
    );
    let points = Breakpoints::at([point]);
    let options = points.options();
    tokio::select! {
        () = points.wait_for(point) => {}
        left = cluster.manager(1).place(3, only(0), None, &options) => panic!("{left:?}"),
    }
    until!(cluster.hosts(0) == [1, 2]);
    // The node has kept its replica for as long as the group counted on it.
    assert_eq!(cluster.status(1).voters, [1, 2]);
}

/// Two concurrent changes affect node 3, and the outdated one finishes last. The group then needs
/// the vote of a node that was told to close its replica. The node must keep the replica, or the
/// group would have no quorum, not even for a repair.
#[tokio::test(start_paused = true)]
async fn node_keeps_a_replica_that_its_group_still_needs() {
    let (cluster, closing) = (ManagedCluster::of(3, 1).await, (ChangeStep::Close, false));
    let (load, points) = (cluster.load(), Breakpoints::at([closing]));
    load.more(10).await;
    cluster.place(1, 2, None).await.unwrap();
    let options = points.options();
    let (left, ()) = join!(
        cluster.manager(1).place(3, only(0), None, &options),
        async {
            points.wait_for(closing).await;
            let group = cluster.replica(1);
            let step = async || group.change(cluster.goal(3, VOTER), soon()).await;
            until!(step().await.is_ok_and(|it| it.step == GroupStep::Done));
            points.release();
        }
    );
    left.unwrap();
    load.more(10).await;

    cluster.place(1, 3, None).await.unwrap();
    until!(cluster.status(1).voters == [1] && cluster.manager(3).operations(&orders(0)).is_err());
    load.more(10).await;
    load.finish().await;
}

/// One change removes node 3 from a group while another adds it back. The removal is recorded last,
/// but its driver crashes before carrying it out. Node 3 then restarts while the group still needs
/// its vote.
#[tokio::test(start_paused = true)]
async fn restarted_node_opens_every_group_that_needs_its_vote() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    let [recording, recorded] = [false, true].map(|done| (ChangeStep::NotePlace, done));
    let (load, points) = (cluster.load(), Breakpoints::at([recording, recorded]));
    load.more(10).await;
    let options = points.options();
    let leave = |it: RaftManager| async move { it.place(3, only(0), None, &options).await };
    cluster.node(2).run(leave);
    points.wait_for(recording).await;
    cluster.place(1, 3, VOTER).await.unwrap();
    points.blocked.send_replace([recorded].into());
    points.wait_for(recorded).await;
    until!(cluster.status(1).voters == [1, 2, 3]);

    cluster.crash(2);
    cluster.restart(3).await;
    load.more(10).await;
    cluster.begin(2).await;
    cluster.place(1, 3, None).await.unwrap();
    until!(cluster.node(3).stored() == 0);
    cluster.verify(load).await;
}

/// Removes the second of two nodes from its groups or from the whole cluster. The leaving node
/// crashes at `point`, instead of the driver. Returns the points after the steps that were taken.
async fn crash_leaving_node(from_cluster: bool, point: Option<Point>) -> Vec<Point> {
    let mut cluster = ManagedCluster::of(2, 2).await;
    cluster.serving.close(2);
    let (load, manager) = (cluster.load(), cluster.manager(1).clone());
    load.more(10).await;
    let both = || GroupSelection::Some([orders(0), orders(1)].into());
    let leave = async |options| match from_cluster {
        true => manager.remove_node(2, &options).await.unwrap(),
        false => manager.place(2, both(), None, &options).await.unwrap(),
    };
    let points = Breakpoints::at(point);
    if let Some(point) = point {
        tokio::select! {
            biased;
            () = points.wait_for(point) => cluster.restart(2).await,
            _ = leave(points.options()) => panic!("{point:?} was never reached"),
        }
        cluster.serving.close(2);
        points.release();
    }
    leave(points.options()).await;
    for shard in 0..2 {
        assert_eq!(cluster.voters(1, &orders(shard)), [1], "{point:?}");
    }
    load.more(10).await;
    cluster.verify(load).await;
    points.completed()
}

/// A group of two cannot commit without the leaving node while that node is still a voter.
#[tokio::test(start_paused = true)]
async fn node_that_restarts_while_leaving_still_votes() {
    for from_cluster in [false, true] {
        let points = crash_leaving_node(from_cluster, None).await;
        assert!(points.len() >= 2, "{points:?}");
        for point in points {
            crash_leaving_node(from_cluster, Some(point)).await;
        }
    }
}

/// Rebalancing can move a replica away from the node that is driving a change in its group.
#[tokio::test(start_paused = true)]
async fn change_continues_when_the_callers_replica_stops_during_a_step() {
    let cluster = ManagedCluster::of(5, 1).await;
    let leader = cluster.leader().await;
    let caller = cluster.manager(leader % 5 + 1);
    let demoted = (leader + 1) % 5 + 1;

    let point = (ChangeStep::Demote, false);
    let breakpoints = Breakpoints::at([point]);
    let options = breakpoints.options();
    let change = caller.place(demoted, only(0), Some(GroupRole::Learner), &options);
    let (changed, ()) = join!(change, async {
        breakpoints.wait_for(point).await;
        caller.stop_group(&orders(0)).await.unwrap();
        breakpoints.release();
    });
    changed.unwrap();
    assert_eq!(cluster.status(leader).learners, [demoted]);
}
