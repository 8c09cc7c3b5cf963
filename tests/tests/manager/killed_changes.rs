//! The node that drives a membership change crashes before or after each step. Repeating the call
//! on another node completes the change, and no acknowledged write is lost.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending};
use quicraft_manager::{
    ChangeObserver, ChangeOptions, ChangePoint, ChangeStep, ClusterError, GroupGoal, GroupRole,
    GroupSelection, GroupStep, NodeRecord, NodeStanding, RaftManager,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, meta_name, orders};
use quicraft_tests::sim::{LIMIT, MS};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// A crash point: the first step of a given kind, and whether the crash comes after it (`true`) or
/// before it.
type CrashPoint = (ChangeStep, bool);

/// Records every crash point that a change passes, and blocks the change forever at one of them.
struct Holder {
    at: Option<CrashPoint>,
    passed: Mutex<BTreeSet<CrashPoint>>,
    held: watch::Sender<bool>,
}

impl Holder {
    fn new(at: Option<CrashPoint>) -> Arc<Self> {
        Arc::new(Self {
            at,
            passed: Mutex::default(),
            held: watch::Sender::new(false),
        })
    }

    fn passed(&self) -> BTreeSet<CrashPoint> {
        self.passed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl ChangeObserver for Holder {
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()> {
        let place = (point.step, point.done);
        let mut passed = self.passed.lock().unwrap_or_else(PoisonError::into_inner);
        passed.insert(place);
        if self.at == Some(place) {
            self.held.send_replace(true);
            return pending().boxed();
        }
        async {}.boxed()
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
    const ALL: [Self; 4] = [Self::Add, Self::Remove, Self::Demote, Self::Move];

    async fn call(
        self,
        manager: RaftManager,
        record: NodeRecord,
        options: ChangeOptions,
    ) -> Result<(), ClusterError> {
        let node = record.node;
        let done = match self {
            Self::Add => {
                manager
                    .add_node(record, GroupSelection::All, &options)
                    .await
            }
            Self::Remove => manager.remove_node(node, &options).await,
            Self::Demote => {
                let groups = GroupSelection::Some([orders(0), orders(1)].into());
                let role = Some(GroupRole::Learner);
                manager.place(node, groups, role, &options).await
            }
            Self::Move => {
                let addresses = vec!["10.0.0.44:7000".to_owned(), record.addresses[0].clone()];
                manager.change_address(node, addresses, &options).await
            }
        };
        done.map(drop)
    }

    /// Returns a cluster that is ready for this change.
    async fn cluster(self, seed: u64) -> ManagedCluster {
        let founders = if self == Self::Add { 3 } else { 4 };
        let mut spec = ManagedSpec::new(1..=founders, 2);
        spec.seed = seed;
        let mut cluster = ManagedCluster::formed(spec).await;
        match self {
            Self::Add => cluster.begin(4).await,
            // Make node 4 lead a group, so that the change must transfer leadership first.
            Self::Remove | Self::Demote => {
                let group = cluster
                    .node(1)
                    .manager
                    .operations(&orders(0))
                    .expect("the group is open");
                group
                    .transfer(4, Instant::now() + LIMIT)
                    .await
                    .expect("moved");
            }
            Self::Move => {}
        }
        if self == Self::Remove {
            // Stop sending client requests to node 4 before it leaves.
            cluster.serving.close(4);
        }
        cluster
    }

    /// Returns whether every running node, except a removed one, sees the change as complete.
    fn made(self, cluster: &ManagedCluster) -> bool {
        let voters: &[u64] = match self {
            Self::Add | Self::Move => &[1, 2, 3, 4],
            Self::Remove | Self::Demote => &[1, 2, 3],
        };
        let standing = match self {
            Self::Remove => NodeStanding::Removed,
            Self::Add | Self::Demote | Self::Move => NodeStanding::Member,
        };
        let mut nodes = cluster
            .nodes()
            .filter(|node| node.id != 4 || self != Self::Remove);
        nodes.all(|node| {
            let mut groups = cluster.spec().groups.iter();
            let voters = groups.all(|group| {
                let known = node.manager.operations(group);
                known.is_ok_and(|group| group.status().voters == voters)
            });
            let state = node.state();
            let entry = state.nodes.get(&4);
            voters
                && entry.is_some_and(|it| it.standing == standing)
                && (self != Self::Move || entry.is_some_and(|it| it.record.addresses.len() == 2))
        }) && (self != Self::Remove || cluster.node(4).opened.names().is_empty())
    }
}

/// Returns every crash point that an undisturbed change passes.
async fn places(kind: Kind) -> BTreeSet<CrashPoint> {
    let cluster = kind.cluster(1).await;
    let holder = Holder::new(None);
    let observer: Arc<dyn ChangeObserver> = holder.clone();
    let options = ChangeOptions::until(Instant::now() + LIMIT).observed(observer);
    let manager = cluster.node(2).manager.clone();
    let made = kind.call(manager, cluster.record(4), options).await;
    made.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
    cluster
        .until(LIMIT, "the change is complete", |it| kind.made(it))
        .await;
    holder.passed()
}

/// Returns whether a change reaches `place` only if a learner happens to be lagging when checked.
fn by_chance(place: CrashPoint) -> bool {
    place.0 == ChangeStep::AwaitLag
}

/// Crashes node 2 at `place` while it drives the change, then repeats the call on node 3. Returns
/// whether the change reached `place`.
async fn killed_at(kind: Kind, place: CrashPoint, seed: u64) -> bool {
    let mut cluster = kind.cluster(seed).await;
    let load = cluster.load(LIMIT);
    load.more(10, LIMIT).await;
    let holder = Holder::new(Some(place));
    let observer: Arc<dyn ChangeObserver> = holder.clone();
    let options = ChangeOptions::until(Instant::now() + LIMIT).observed(observer);
    let record = cluster.record(4);
    let running = {
        let record = record.clone();
        let node = cluster.node(2);
        node.run(move |manager| kind.call(manager, record, options))
    };
    let mut held = holder.held.subscribe();
    let mut running = Box::pin(running.ended());
    tokio::select! {
        biased;
        reached = timeout(LIMIT, held.wait_for(|&held| held)) => {
            assert!(reached.is_ok(), "{kind:?} hangs before {place:?}: {:?}", holder.passed());
        }
        ended = &mut running => {
            let ended = ended.expect("the node was not crashed");
            ended.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
            return false;
        }
    }
    cluster.crash(2);
    assert!(running.await.is_none(), "{kind:?} {place:?}: it died");
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    let manager = cluster.node(3).manager.clone();
    let again = kind.call(manager, record, options).await;
    again.unwrap_or_else(|error| panic!("{kind:?} after {place:?}: {error}"));
    cluster.begin(2).await;
    let made = |cluster: &ManagedCluster| kind.made(cluster);
    cluster.until(LIMIT, "the change is complete", made).await;
    load.more(10, LIMIT).await;
    let requests = load.finish().await;
    assert_eq!(
        requests.failed_reads,
        Vec::<String>::new(),
        "{kind:?} {place:?}"
    );
    cluster.assert_kept(&requests).await;
    true
}

async fn killed_everywhere(kind: Kind) {
    let places = places(kind).await;
    assert!(places.len() >= 4, "{kind:?}: {places:?}");
    for place in places {
        let mut reached = false;
        // A single run may miss a crash point between two checks of a learner's progress.
        for seed in 1..=3 {
            reached = killed_at(kind, place, seed).await;
            if reached {
                break;
            }
        }
        assert!(
            reached || by_chance(place),
            "{kind:?} never reached {place:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn w03_interrupted_addition_is_completed_by_another_node() {
    killed_everywhere(Kind::Add).await;
}

#[tokio::test(start_paused = true)]
async fn w03_interrupted_removal_is_completed_by_another_node() {
    killed_everywhere(Kind::Remove).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_demotion_is_completed_by_another_node() {
    killed_everywhere(Kind::Demote).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_address_change_is_completed_by_another_node() {
    killed_everywhere(Kind::Move).await;
}

/// The changes above cover the points before and after every step, with two exceptions. `Settle`
/// requires a leader to crash during a joint configuration, and `AwaitLag` requires a learner to be
/// lagging when checked.
#[tokio::test(start_paused = true)]
async fn crash_points_cover_every_step() {
    let mut passed = BTreeSet::new();
    for kind in Kind::ALL {
        passed.extend(places(kind).await);
    }
    let all = ChangeStep::ALL.into_iter();
    let certain = all.filter(|step| !matches!(step, ChangeStep::Settle | ChangeStep::AwaitLag));
    let places = certain.flat_map(|step| [(step, false), (step, true)]);
    let missing: Vec<_> = places.filter(|place| !passed.contains(place)).collect();
    assert_eq!(missing, []);
}

/// Three nodes in turn drive the same addition and crash partway through. The new node then
/// completes it.
#[tokio::test(start_paused = true)]
async fn change_survives_a_crash_of_each_driver() {
    let mut cluster = Kind::Add.cluster(1).await;
    let load = cluster.load(LIMIT);
    for (driver, place) in [
        (1, (ChangeStep::AwaitSeat, true)),
        (2, (ChangeStep::Promote, false)),
        (3, (ChangeStep::NoteMember, false)),
    ] {
        let holder = Holder::new(Some(place));
        let observer: Arc<dyn ChangeObserver> = holder.clone();
        let options = ChangeOptions::until(Instant::now() + LIMIT).observed(observer);
        let record = cluster.record(4);
        let node = cluster.node(driver);
        let _running = node.run(move |manager| Kind::Add.call(manager, record, options));
        let mut held = holder.held.subscribe();
        let reached = timeout(LIMIT, held.wait_for(|&held| held)).await;
        assert!(reached.is_ok(), "{driver}: {:?}", holder.passed());
        cluster.crash(driver);
        sleep(500 * MS).await;
        cluster.begin(driver).await;
    }
    cluster.add(4, 4).await;
    cluster
        .until(LIMIT, "the change is complete", |it| Kind::Add.made(it))
        .await;
    let meta = cluster
        .node(1)
        .manager
        .operations(&meta_name())
        .expect("the group is open");
    assert_eq!(meta.status().voters, [1, 2, 3, 4]);
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// A node's departure from a group is recorded before the node is removed. If the driver stops in
/// between, the node keeps its replica until a repeated call completes the change.
#[tokio::test(start_paused = true)]
async fn leaving_node_keeps_its_replica_until_it_is_removed() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(1).manager;
    let leaving = async |options: ChangeOptions| {
        let groups = GroupSelection::Some([orders(0)].into());
        manager.place(3, groups, None, &options).await
    };
    let holder = Holder::new(Some((ChangeStep::NotePlace, true)));
    let observer: Arc<dyn ChangeObserver> = holder.clone();
    let options = ChangeOptions::until(Instant::now() + LIMIT).observed(observer);
    let mut held = holder.held.subscribe();
    tokio::select! {
        reached = held.wait_for(|&held| held) => drop(reached.expect("the observer is alive")),
        left = leaving(options) => panic!("it was not held: {left:?}"),
    }
    // Node 3 checks its membership several times during this wait.
    sleep(LIMIT).await;
    assert_eq!(cluster.members(&orders(0)).len(), 3);
    let left = leaving(ChangeOptions::until(Instant::now() + LIMIT)).await;
    left.expect("the node is removed from the group");
    assert_eq!(cluster.members(&orders(0)).len(), 2);
}

/// The progress of a change observed by [`Late`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recording {
    Before,
    Waiting,
    Allowed,
    Done,
}

/// Delays a change's `NotePlace` step until it is allowed, then blocks the change forever after
/// that step.
struct Late(watch::Sender<Recording>);

impl ChangeObserver for Late {
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()> {
        if point.step != ChangeStep::NotePlace {
            return async {}.boxed();
        }
        if point.done {
            self.0.send_replace(Recording::Done);
            return pending().boxed();
        }
        self.0.send_replace(Recording::Waiting);
        let mut recording = self.0.subscribe();
        async move { drop(recording.wait_for(|&now| now == Recording::Allowed).await) }.boxed()
    }
}

/// Adds a node back as a voter just before the node is told to close the group.
struct Outdated {
    manager: RaftManager,
    node: NodeRecord,
}

impl ChangeObserver for Outdated {
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()> {
        if (point.step, point.done) != (ChangeStep::Close, false) {
            return async {}.boxed();
        }
        let group = self
            .manager
            .operations(&orders(0))
            .expect("the group is open");
        let goal = GroupGoal::new(self.node.clone(), Some(GroupRole::Voter));
        async move {
            let deadline = Instant::now() + LIMIT;
            loop {
                match group.change(goal.clone(), deadline).await {
                    Ok(changed) if changed.step == GroupStep::Done => return,
                    Ok(_) | Err(_) => sleep(MS).await,
                }
            }
        }
        .boxed()
    }
}

/// Two concurrent changes affect node 3, and the outdated one finishes last. The group then needs
/// the vote of a node that was told to close its replica. The node must keep the replica, or the
/// group would have no quorum, not even for a repair.
#[tokio::test(start_paused = true)]
async fn node_keeps_a_replica_that_its_group_still_needs() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let load = cluster.load(LIMIT);
    load.more(10, LIMIT).await;
    let groups = || GroupSelection::Some([orders(0)].into());
    let manager = cluster.node(1).manager.clone();
    let until = || ChangeOptions::until(Instant::now() + LIMIT);
    let options = until();
    let left = manager.place(2, groups(), None, &options);
    left.await.expect("the node leaves the group");
    let outdated: Arc<dyn ChangeObserver> = Arc::new(Outdated {
        manager: manager.clone(),
        node: cluster.record(3),
    });
    let options = until().observed(outdated);
    let left = manager.place(3, groups(), None, &options);
    left.await.expect("the first removal succeeds");
    load.more(10, LIMIT).await;
    let options = until();
    let left = manager.place(3, groups(), None, &options);
    left.await.expect("the second removal succeeds");
    let alone = |it: &ManagedCluster| {
        let group = it.node(1).manager.operations(&orders(0));
        let is_alone = group.is_ok_and(|group| group.status().voters == [1]);
        is_alone && it.node(3).manager.operations(&orders(0)).is_err()
    };
    cluster
        .until(LIMIT, "node 1 is alone in the group", alone)
        .await;
    load.more(10, LIMIT).await;
    drop(load.finish().await);
}

/// One change removes node 3 from a group while another adds it back. The removal is recorded last,
/// but its driver crashes before carrying it out. Node 3 then restarts while the group still needs
/// its vote.
#[tokio::test(start_paused = true)]
async fn restarted_node_opens_every_group_that_needs_its_vote() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let load = cluster.load(LIMIT);
    load.more(10, LIMIT).await;
    let groups = || GroupSelection::Some([orders(0)].into());
    let late = Arc::new(Late(watch::Sender::new(Recording::Before)));
    let observer: Arc<dyn ChangeObserver> = late.clone();
    let options = ChangeOptions::until(Instant::now() + LIMIT).observed(observer);
    let leaving = groups();
    drop(cluster.node(2).run(move |manager| async move {
        let left = manager.place(3, leaving, None, &options).await;
        left.map(drop)
    }));
    let mut recording = late.0.subscribe();
    let mut comes_to = async |point| {
        let came = timeout(LIMIT, recording.wait_for(|&now| now == point)).await;
        assert!(came.is_ok(), "not {point:?}");
    };
    comes_to(Recording::Waiting).await;
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    let manager = cluster.node(1).manager.clone();
    let back = manager.place(3, groups(), Some(GroupRole::Voter), &options);
    back.await.expect("the node is a voter again");
    late.0.send_replace(Recording::Allowed);
    comes_to(Recording::Done).await;
    let needed = |it: &ManagedCluster| {
        let group = it.node(1).manager.operations(&orders(0));
        group.is_ok_and(|group| group.status().voters == [1, 2, 3])
    };
    cluster
        .until(LIMIT, "node 1 sees node 3 as a voter", needed)
        .await;
    cluster.crash(2);
    cluster.crash(3);
    cluster.begin(3).await;
    load.more(10, LIMIT).await;
    cluster.begin(2).await;
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    let left = manager.place(3, groups(), None, &options).await;
    left.expect("the node leaves the group");
    let destroyed = |it: &ManagedCluster| it.node(3).stored() == 0;
    cluster
        .until(LIMIT, "the group data is deleted", destroyed)
        .await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// Removes the second of two nodes from its groups or, with `cluster_too`, from the cluster. The
/// leaving node crashes at `at`, instead of the driver. A group cannot commit without that node
/// while it is still a voter. Returns the crash points that were passed.
async fn leaver_killed_at(cluster_too: bool, at: Option<CrashPoint>) -> BTreeSet<CrashPoint> {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2], 2)).await;
    cluster.serving.close(2);
    let load = cluster.load(LIMIT);
    load.more(10, LIMIT).await;
    let manager = cluster.node(1).manager.clone();
    let leaving = async |options: ChangeOptions| {
        if cluster_too {
            return manager.remove_node(2, &options).await;
        }
        let groups = GroupSelection::Some([orders(0), orders(1)].into());
        manager.place(2, groups, None, &options).await
    };
    let holder = Holder::new(at);
    let observer: Arc<dyn ChangeObserver> = holder.clone();
    let options = ChangeOptions::until(Instant::now() + LIMIT).observed(observer);
    let mut held = holder.held.subscribe();
    tokio::select! {
        biased;
        reached = held.wait_for(|&held| held) => drop(reached.expect("the observer is alive")),
        left = leaving(options) => {
            left.unwrap_or_else(|error| panic!("{at:?}: {error}"));
            assert_eq!(at, None, "the crash point was never reached");
        }
    }
    if at.is_some() {
        cluster.crash(2);
        cluster.start(2);
        cluster.serving.close(2);
        cluster.initialize(2).await;
        let left = leaving(ChangeOptions::until(Instant::now() + LIMIT)).await;
        left.unwrap_or_else(|error| panic!("node 2 died at {at:?}: {error}"));
    }
    for group in [orders(0), orders(1)] {
        let group = manager.operations(&group).expect("the group is open");
        assert_eq!(group.status().voters, [1], "{at:?}");
    }
    load.more(10, LIMIT).await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
    holder.passed()
}

#[tokio::test(start_paused = true)]
async fn node_that_restarts_while_leaving_still_votes() {
    for cluster_too in [false, true] {
        let places = leaver_killed_at(cluster_too, None).await;
        assert!(places.len() >= 4, "{places:?}");
        for place in places {
            leaver_killed_at(cluster_too, Some(place)).await;
        }
    }
}
