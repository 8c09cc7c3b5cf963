//! Switches the cluster to a new release of the application, and keeps older releases out
//! afterwards.
//!
//! The switch is a command in the meta group. Each node also stores the active release in a file,
//! because its meta state is outdated for a moment after every restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quicraft_transport::{NodeId, TransportHandle};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::files::{RELEASE, keep};
use super::removal::fail_requests;
use super::replicas::Replicas;
use crate::control::{Identity, method};
use crate::directory::Phase;
use crate::error::ClusterError;
use crate::forward::link_problem;
use crate::meta::{
    MetaCommand, MetaState, NodeEntry, NodeStanding, RELEASES_SINCE, ReleaseCommand,
};

/// Returns the active release in `state`.
pub(crate) fn active_in(state: &MetaState) -> u64 {
    state.release.map_or(0, |it| it.active)
}

/// Returns the active release that this node has stored, after checking that it may still start.
pub(crate) fn stored(transport: &TransportHandle) -> Result<u64, ClusterError> {
    // The meta group's log repairs a file that is missing or damaged.
    let text = transport.kept(RELEASE).ok().flatten();
    let active = text.and_then(|it| it.trim().parse().ok()).unwrap_or(0);
    check_not_older(transport.node_id().get(), transport.release(), active)?;
    Ok(active)
}

const fn check_not_older(node: u64, release: u64, active: u64) -> Result<(), ClusterError> {
    match release < active {
        true => Err(ClusterError::ReleaseTooOld {
            node,
            release,
            active,
        }),
        false => Ok(()),
    }
}

/// Returns the protocol version and the release of `node`, if it is connected.
fn connected(cluster: &Cluster, node: u64) -> Option<(u16, u64)> {
    let peer = cluster.transport().peer(NodeId::new(node).ok()?);
    let known = peer.version().zip(peer.status().release);
    known.filter(|_| peer.is_linked())
}

/// Protocol rule M9: checks that `node` is new enough to join the cluster, as far as this node can
/// tell.
pub(super) fn check_joiner(cluster: &Cluster, node: u64) -> Result<(), ClusterError> {
    let state = cluster.meta.state();
    let Some((state, (version, release))) = state.release.zip(connected(cluster, node)) else {
        return Ok(());
    };
    check_not_older(node, release, state.active)?;
    check_protocol(node, version)
}

/// Waits until `node` turns out to be too old to join the cluster, and returns the reason.
pub(super) async fn refusal_of(cluster: &Cluster, node: u64) -> ClusterError {
    loop {
        match check_joiner(cluster, node) {
            Ok(()) => sleep(cluster.config().watch_interval).await,
            Err(error) => return error,
        }
    }
}

fn check_protocol(node: u64, version: u16) -> Result<(), ClusterError> {
    if version >= RELEASES_SINCE {
        return Ok(());
    }
    let reason = format!(
        "it uses protocol version {version}, but version {RELEASES_SINCE} is needed; upgrade it"
    );
    Err(ClusterError::NotUpgraded { node, reason })
}

/// Checks that all nodes in `state`, or all configured nodes before the bootstrap, run `release` or
/// a later one right now. A node that is down may be in the middle of a rollback, so it fails the
/// check unless it connects by the time `until`.
async fn check_all(
    cluster: &Cluster,
    state: &MetaState,
    release: u64,
    until: Instant,
) -> Result<(), ClusterError> {
    // A node that is leaving has already lost its votes, and may have been switched off for good.
    let stays = |it: &&NodeEntry| it.standing != NodeStanding::Leaving;
    let nodes: BTreeSet<_> = match state.uid {
        0 => cluster.spec.configured(),
        _ => state
            .admitted()
            .filter(stays)
            .map(|it| it.record.node)
            .collect(),
    };
    loop {
        let (nodes, mut absent) = (nodes.iter().copied(), None);
        let responses =
            cluster.ask_all::<Identity>(nodes, method::IDENTITY, &(), cluster.ask_deadline());
        for (node, response) in responses.await {
            match response.ok().and_then(|_| connected(cluster, node)) {
                Some((_, theirs)) if theirs < release => {
                    let reason = format!("it runs release {theirs}; upgrade it to {release}");
                    return Err(ClusterError::NotUpgraded { node, reason });
                }
                Some((version, _)) => check_protocol(node, version)?,
                // The node is checked when it registers.
                None if state.uid == 0 || state.nodes.get(&node).is_some_and(|it| !it.seated) => {}
                None => absent = Some(node),
            }
        }
        let Some(node) = absent else { return Ok(()) };
        if Instant::now() >= until {
            let cause = link_problem(cluster.transport(), node);
            let reason = format!("it is unreachable ({cause}); start it or remove it");
            return Err(ClusterError::NotUpgraded { node, reason });
        }
        cluster.pause().await;
    }
}

/// Records `command`, and waits until this node has applied it.
pub(crate) async fn record(
    cluster: &Cluster,
    command: ReleaseCommand,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let state = cluster.current_state(deadline).await?;
    // An operator often calls just after a restart, when some links are still coming up.
    let half = deadline.saturating_duration_since(Instant::now()) / 2;
    let patience = half.min(cluster.config().step_timeout);
    let (release, patience) = match command {
        ReleaseCommand::Hold => (0, patience),
        ReleaseCommand::Offer(release) => (release, Duration::ZERO),
        ReleaseCommand::Activate(release) => (release, patience),
    };
    if state.release.is_none_or(|it| it.active < release) {
        check_all(cluster, &state, release, Instant::now() + patience).await?;
    }
    cluster
        .record(MetaCommand::Release(command), deadline)
        .await?;
    cluster.current_state(deadline).await.map(drop)
}

/// Returns whether this node should try to switch the cluster to its own release.
fn is_pending(cluster: &Cluster) -> bool {
    let active = active_in(&cluster.meta.state());
    cluster.config().activates_releases && active < cluster.transport().release()
}

/// Switches to this node's release if all nodes run it, unless the switch is held back. Returns
/// `false` if that has failed for a reason other than an outdated node.
///
/// A new cluster switches even to release 0, which records that all its nodes use protocol 6.
pub(super) async fn offer(cluster: &Cluster) -> bool {
    let (uid, release) = {
        let state = cluster.meta.state();
        (state.uid, state.release)
    };
    let is_new = cluster.config().activates_releases && uid == 0 && release.is_none();
    if !(is_new || is_pending(cluster)) || release.is_some_and(|it| it.is_held) {
        return true;
    }
    let offer = ReleaseCommand::Offer(cluster.transport().release());
    let deadline = Instant::now() + cluster.config().step_timeout;
    let Err(error) = record(cluster, offer, deadline).await else {
        return true;
    };
    tracing::debug!(
        target: "quicraft::cluster",
        node = cluster.me(), %error, "cannot switch to this node's release yet"
    );
    matches!(error, ClusterError::NotUpgraded { .. })
}

/// Keeps offering this node's release whenever the node leads the meta group, until it is active.
pub(super) async fn offer_until_active(cluster: Arc<Cluster>) {
    while is_pending(&cluster) {
        sleep(cluster.config().watch_interval).await;
        if cluster.group().and_then(|it| it.leader()) == Some(cluster.me()) {
            offer(&cluster).await;
        }
    }
}

/// Publishes the active release in `known` and stores it. Excludes this node if it is too old.
pub(super) async fn follow(
    cluster: Arc<Cluster>,
    replicas: Arc<Replicas>,
    known: watch::Sender<u64>,
) {
    let (node, own) = (cluster.me(), cluster.transport().release());
    let (mut changes, gauge) = (
        cluster.meta.changes(),
        metrics::gauge!("quicraft_active_release"),
    );
    let error = loop {
        let before = *known.borrow();
        gauge.set(before as f64);
        let risen = changes.wait_for(|it| active_in(it) > before).await;
        let Ok(active) = risen.map(|it| active_in(&it)) else {
            return;
        };
        known.send_replace(active);
        tracing::info!(target: "quicraft::cluster", node, "release {active} is now active");
        if let Err(error) = keep(cluster.transport(), RELEASE, active.to_string()).await {
            tracing::warn!(
                target: "quicraft::cluster", node, error, "cannot store the active release"
            );
        }
        if let Err(error) = check_not_older(node, own, active) {
            break error;
        }
    };
    tracing::error!(target: "quicraft::cluster", node, "{error}");
    cluster.set_phase(Phase::Failed(error));
    fail_requests(&cluster.local, &replicas).await;
}
