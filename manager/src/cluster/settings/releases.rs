//! Switches the cluster to a new release of the application and to a new protocol version, and keeps
//! older nodes out afterwards.
//!
//! Each switch is a command in the meta group. Each node also stores the active release and
//! protocol version in files, because its meta state is outdated for a moment after every restart.
//! The protocol version is always switched first, so a node that knows of a release also knows of
//! the version that came with it.
//!
//! A node with an older protocol version would apply the meta group's log by older rules. It stops
//! when it learns of the switch, and the other nodes refuse it during the handshake.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_transport::close::CloseCode;
use quicraft_transport::internal::frame::PROTOCOL_VERSION;
use quicraft_transport::{NodeId, TransportHandle};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::cluster::evidence::check_switch;
use crate::cluster::records::files::{PROTOCOL, RELEASE, keep};
use crate::cluster::replicas::Replicas;
use crate::cluster::replicas::removal::fail_requests;
use crate::data::config::STEP_TIMEOUT;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaState, NodeStanding, ReleaseCommand};
use crate::node::directory::Phase;
use crate::requests::control::{Identity, method};
use crate::requests::forward::link_problem;

/// Returns the active release in `state`.
pub(crate) fn active_in(state: &MetaState) -> u64 {
    state.release.map_or(0, |release| release.active)
}

/// The switches that this node has seen, including those before its last restart. Clones share the
/// same values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Switches {
    pub(crate) release: watch::Sender<u64>,
    pub(crate) protocol: watch::Sender<Option<u16>>,
}

impl Switches {
    /// Loads the stored switches, checks that this node may still start, and keeps older peers out.
    pub(in crate::cluster) fn load(&self, transport: &TransportHandle) -> Result<(), ClusterError> {
        let node = transport.node_id().get();
        let active = stored(transport, RELEASE).unwrap_or(0);
        check_not_older(node, transport.release(), active)?;
        if let Some(version) = stored(transport, PROTOCOL) {
            self.switch_protocol(transport, version);
            check_stored_protocol(node, version)?;
        }
        self.release.send_replace(active);
        Ok(())
    }

    /// Publishes the active protocol version, and refuses the peers below it.
    fn switch_protocol(&self, transport: &TransportHandle, version: u16) {
        transport.require_version(version);
        self.protocol.send_replace(Some(version));
    }
}

/// Checks that this node speaks the stored protocol version. The file has no checksum, so a later
/// version can mean either a rollback or damage.
fn check_stored_protocol(node: u64, stored: u16) -> Result<(), ClusterError> {
    if PROTOCOL_VERSION >= stored {
        return Ok(());
    }
    let reason = format!(
        "it uses protocol version {PROTOCOL_VERSION}, but its file incarnation/{PROTOCOL} says that \
         version {stored} is needed; upgrade it, or replace it if that file is damaged"
    );
    Err(ClusterError::NotUpgraded { node, reason })
}

fn stored<T: FromStr>(transport: &TransportHandle, file: &str) -> Option<T> {
    // Ignore a missing or damaged file, because it is rewritten when the meta group's log is
    // applied.
    let Ok(Some(text)) = transport.kept(file) else {
        return None;
    };
    text.trim().parse().ok()
}

const fn check_not_older(node: u64, release: u64, active: u64) -> Result<(), ClusterError> {
    if release < active {
        return Err(ClusterError::ReleaseTooOld {
            node,
            release,
            active,
        });
    }
    Ok(())
}

/// The versions that a connected node has announced.
#[derive(Clone, Copy, Debug)]
struct Versions {
    protocol: u16,
    release: u64,
}

/// Returns the protocol version and the release of `node`, if it is connected.
fn connected(cluster: &Cluster, node: u64) -> Option<Versions> {
    let peer = cluster.transport().peer(NodeId::new(node).ok()?);
    let versions = Versions {
        protocol: peer.version()?,
        release: peer.status().release?,
    };
    if !peer.is_linked() {
        return None;
    }
    Some(versions)
}

/// Protocol rule M9: checks that `node` is new enough to join the cluster, as far as this node can
/// tell.
pub(crate) fn check_joiner(cluster: &Cluster, node: u64) -> Result<(), ClusterError> {
    let state = cluster.meta.state();
    let (Some(switched), Some(theirs)) = (state.release, connected(cluster, node)) else {
        return Ok(());
    };
    check_not_older(node, theirs.release, switched.active)?;
    check_protocol(&state, node, theirs.protocol)
}

/// Waits until `node` turns out to be too old to join the cluster, and returns the reason.
pub(in crate::cluster) async fn refusal_of(cluster: &Cluster, node: u64) -> ClusterError {
    let started = Instant::now();
    loop {
        match check_joiner(cluster, node).and_then(|()| check_handshakes(cluster, node, started)) {
            Ok(()) => sleep(cluster.config().watch_interval).await,
            Err(error) => return error,
        }
    }
}

/// Checks that this node has not refused `node` for being below the active protocol version. A refusal
/// before the time `since` does not count, because the node may have been upgraded after it.
fn check_handshakes(cluster: &Cluster, node: u64, since: Instant) -> Result<(), ClusterError> {
    let Ok(id) = NodeId::new(node) else {
        return Ok(());
    };
    let Some(refusal) = cluster.transport().peer(id).status().last_refusal else {
        return Ok(());
    };
    let is_too_old = !refusal.by_peer && refusal.code == Some(CloseCode::VersionMismatch);
    if is_too_old && refusal.at >= since && connected(cluster, node).is_none() {
        return Err(ClusterError::NotUpgraded {
            node,
            reason: refusal.detail,
        });
    }
    Ok(())
}

fn check_protocol(state: &MetaState, node: u64, version: u16) -> Result<(), ClusterError> {
    check_version(node, version, state.protocol.unwrap_or(0))
}

fn check_version(node: u64, version: u16, needed: u16) -> Result<(), ClusterError> {
    if version >= needed {
        return Ok(());
    }
    let reason =
        format!("it uses protocol version {version}, but version {needed} is needed; upgrade it");
    Err(ClusterError::NotUpgraded { node, reason })
}

/// Checks that all nodes in `state`, or all configured nodes before the bootstrap, run `release` or
/// a later one right now. A node that is down may be in the middle of a rollback, so it fails the
/// check unless it connects by the time `until`. Returns the lowest protocol version of the nodes.
async fn check_all(
    cluster: &Cluster,
    state: &MetaState,
    release: u64,
    until: Instant,
) -> Result<u16, ClusterError> {
    let nodes = if state.uid == 0 {
        cluster.spec.configured()
    } else {
        // A node that is leaving has already lost its votes, and may have been switched off for good.
        state
            .admitted()
            .filter(|entry| entry.standing != NodeStanding::Leaving)
            .map(|entry| entry.record.node)
            .collect()
    };
    loop {
        let deadline = cluster.ask_deadline();
        let responses = cluster
            .ask_all::<Identity>(nodes.iter().copied(), method::IDENTITY, &(), deadline)
            .await;

        let mut absent = None;
        let mut lowest = PROTOCOL_VERSION;
        for (node, response) in responses {
            let versions = match response {
                Ok(_) => connected(cluster, node),
                Err(_) => None,
            };
            let is_unregistered = state.nodes.get(&node).is_some_and(|entry| !entry.seated);
            match versions {
                Some(theirs) if theirs.release < release => {
                    let reason = format!(
                        "it runs release {}; upgrade it to {release}",
                        theirs.release
                    );
                    return Err(ClusterError::NotUpgraded { node, reason });
                }
                Some(theirs) => {
                    check_protocol(state, node, theirs.protocol)?;
                    lowest = lowest.min(theirs.protocol);
                }
                // The node is checked when it registers.
                None if state.uid == 0 || is_unregistered => {}
                None => absent = Some(node),
            }
        }

        let Some(node) = absent else {
            return Ok(lowest);
        };
        if Instant::now() >= until {
            let cause = link_problem(cluster.transport(), node);
            let reason = format!("it is unreachable ({cause}); start it or remove it");
            return Err(ClusterError::NotUpgraded { node, reason });
        }
        cluster.pause().await;
    }
}

/// Returns whether `state` lacks a switch to the protocol version `version`.
fn lacks_protocol(state: &MetaState, version: u16) -> bool {
    state.protocol < Some(version)
}

/// Protocol rule M13: records `command`, and waits until this node has applied it. Unless it is a
/// hold, first switches to the highest protocol version that all nodes use.
pub(crate) fn record(
    cluster: &Cluster,
    command: ReleaseCommand,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), ClusterError>> {
    Box::pin(async move {
        let state = cluster.current_state(deadline).await?;
        // Give unreachable nodes some time to connect, because an operator often calls just after a
        // restart, when some links are still coming up.
        let half = deadline.saturating_duration_since(Instant::now()) / 2;
        let patience = half.min(STEP_TIMEOUT);
        let is_offer = matches!(command, ReleaseCommand::Offer(_));
        let is_held = state.release.is_some_and(|release| release.is_held);
        if is_offer && is_held {
            return Ok(());
        }
        let changes_hold = is_held || matches!(command, ReleaseCommand::Hold);

        let (release, patience) = match command {
            ReleaseCommand::Hold => (0, patience),
            ReleaseCommand::Offer(release) => (release, Duration::ZERO),
            ReleaseCommand::Activate(release) => (release, patience),
        };
        let is_new_release = state
            .release
            .is_none_or(|recorded| recorded.active < release);
        let should_switch_to =
            |version: u16| command != ReleaseCommand::Hold && lacks_protocol(&state, version);
        if is_new_release || should_switch_to(PROTOCOL_VERSION) {
            let until = Instant::now() + patience;
            let checked = async {
                let version = check_all(cluster, &state, release, until).await?;
                // A switch locks out the programs that ran before, so the new one must work.
                if state.uid != 0 && (release > active_in(&state) || should_switch_to(version)) {
                    check_switch(cluster, release, until).await?;
                }
                Ok(version)
            };
            match checked.await {
                Ok(version) if should_switch_to(version) => {
                    let switch = MetaCommand::Protocol(version);
                    cluster.record(switch, deadline).await?;
                }
                Ok(_) => {}
                Err(error) if is_new_release || !changes_hold => return Err(error),
                // Only log the error, so that an operator can end a hold while a node is down.
                Err(error) => tracing::warn!(
                    target: "quicraft::cluster", node = cluster.me(), %error,
                    "cannot switch to protocol version {PROTOCOL_VERSION} yet"
                ),
            }
        }

        if is_new_release || !is_offer {
            let command = MetaCommand::Release(command);
            cluster.record(command, deadline).await?;
        }
        cluster.current_state(deadline).await.map(drop)
    })
}

/// Returns whether this node should try to switch the cluster to its own release and protocol
/// version.
fn is_pending(cluster: &Cluster) -> bool {
    let state = cluster.meta.state();
    let own = cluster.transport().release();
    let is_behind = active_in(&state) < own || lacks_protocol(&state, PROTOCOL_VERSION);
    cluster.config().activates_releases && is_behind
}

/// Switches to this node's release if it works on all nodes, unless the switch is held back. Returns
/// `false` if that has failed for a reason other than a node that is not ready.
///
/// A new cluster switches even to release 0, which records the protocol version of its nodes.
pub(in crate::cluster) async fn offer(cluster: &Cluster) -> bool {
    let state = cluster.meta.state();
    let is_new = cluster.config().activates_releases && state.uid == 0 && state.release.is_none();
    let is_held = state.release.is_some_and(|release| release.is_held);
    drop(state);
    if is_held {
        return true;
    }
    let is_due = is_new || is_pending(cluster);
    if !is_due {
        return true;
    }

    let offer = ReleaseCommand::Offer(cluster.transport().release());
    let deadline = Instant::now() + STEP_TIMEOUT;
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
pub(in crate::cluster) async fn offer_until_active(cluster: Arc<Cluster>) {
    while is_pending(&cluster) {
        sleep(cluster.config().watch_interval).await;
        if cluster.group().and_then(|group| group.leader()) == Some(cluster.me()) {
            offer(&cluster).await;
        }
    }
}

/// Publishes the cluster's switches in `known` and stores them. Excludes this node if it is too old.
pub(in crate::cluster) async fn follow(
    cluster: Arc<Cluster>,
    replicas: Arc<Replicas>,
    known: Switches,
) {
    let node = cluster.me();
    let own = cluster.transport().release();
    let mut changes = cluster.meta.changes();
    let gauge = metrics::gauge!("quicraft_active_release");
    let error = loop {
        let known_protocol = *known.protocol.borrow();
        let known_release = *known.release.borrow();
        gauge.set(known_release as f64);

        let risen = changes
            .wait_for(|state| state.protocol > known_protocol || active_in(state) > known_release);
        let (protocol, active) = match risen.await {
            Ok(state) => (state.protocol, active_in(&state)),
            Err(_) => return,
        };
        if protocol > known_protocol
            && let Some(version) = protocol
        {
            known.switch_protocol(cluster.transport(), version);
            announce(&cluster, PROTOCOL, version.into()).await;
            if let Err(error) = check_version(node, PROTOCOL_VERSION, version) {
                break error;
            }
        }
        if active > known_release {
            known.release.send_replace(active);
            announce(&cluster, RELEASE, active).await;
        }
        if let Err(error) = check_not_older(node, own, active) {
            break error;
        }
    };
    tracing::error!(target: "quicraft::cluster", node, "{error}");
    cluster.set_phase(Phase::Failed(error));
    fail_requests(&cluster.local, &replicas).await;
}

/// Logs and stores a switch. `file` is also the name of what has been switched.
async fn announce(cluster: &Cluster, file: &'static str, number: u64) {
    let node = cluster.me();
    tracing::info!(target: "quicraft::cluster", node, "{file} {number} is now active");
    if let Err(error) = keep(cluster.transport(), file, number.to_string()).await {
        tracing::warn!(
            target: "quicraft::cluster",
            node, error = error.to_string(), "cannot store the active {file}"
        );
    }
}
