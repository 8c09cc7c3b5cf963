//! Advances this incarnation's age on disk and announces it, so that peers can recognise a copy of
//! the data directory that was taken while this node ran. The decisions are in `admission/lineage`.
//!
//! An age is announced only once it is durable. Whatever happens to the process or its disk, the next
//! incarnation therefore finds at least the age that any peer knows. A disk that is full, slow or
//! hung only delays the next announcement.
//!
//! The same write stores the ages that the peers have announced, so a node writes one small file per
//! interval however many peers it has, and none while it has no link.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::sleep;

use crate::close::CloseCode;
use crate::frame::{Frame, FrameKind, Lane, has_ages};
use crate::incarnation::{IncarnationError, KeptFiles};
use crate::limits::AGE_INTERVAL;
use crate::link::connection::Connection;
use crate::link::node::LocalNode;
use crate::lock::lock;
use crate::task::spawn_blocking_on;

/// The name of the file in the incarnation's directory.
const FILE: &str = "ages";

/// Loads the stored ages, stores the first age of this incarnation, and starts advancing it. This
/// blocks on the disk, and must be called before the first handshake.
pub(crate) fn start_ageing(local: &Arc<LocalNode>) {
    let Ok(Some(files)) = lock(&local.incarnation).files() else {
        return;
    };
    lock(&local.restore.lineage).read_ages(&read(&files));

    let first = store_next(local, &files, 0).inspect_err(warn);
    local.spawn(age_loop(Arc::clone(local), files, first.unwrap_or(0)));
}

/// Advances the age until this node stops. `stored` is the age on disk, or 0 if there is none.
async fn age_loop(local: Arc<LocalNode>, files: Arc<KeptFiles>, mut stored: u32) {
    let mut was_linked = false;
    let mut is_failing = stored == 0;
    loop {
        sleep(AGE_INTERVAL).await;
        // Write once more after the last link has ended, to store what its peer has announced.
        let is_linked = !links(&local).is_empty();
        let is_due = is_linked || was_linked || is_failing;
        was_linked = is_linked;
        if !is_due {
            continue;
        }

        let node = Arc::clone(&local);
        let files = Arc::clone(&files);
        let tracked = local.tasks.token();
        let write = spawn_blocking_on(&local.runtime, move || {
            let result = store_next(&node, &files, stored);
            // A shutdown waits for the token, and expects the node to be released by then.
            drop(node);
            drop(tracked);
            result
        });
        match write.await {
            Ok(Ok(age)) => {
                // Only Unix can sync a rename. Elsewhere, the sync of the next file makes it durable.
                announce(&local, if cfg!(unix) { age } else { stored });
                stored = age;
                is_failing = false;
            }
            Ok(Err(error)) => {
                if !is_failing {
                    warn(&error);
                }
                is_failing = true;
            }
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}

/// Stores the next age of this incarnation, and returns it. `stored` is the last age that was stored.
fn store_next(local: &LocalNode, files: &KeptFiles, stored: u32) -> Result<u32, IncarnationError> {
    let found = read(files);
    let mut lineage = lock(&local.restore.lineage);
    // An older copy has replaced the directory. Overwriting its age would hide that from the peers.
    if lineage.own_age_in(&found).is_some_and(|age| age < stored) {
        return Err(IncarnationError::Changed(files.directory().join(FILE)));
    }
    let age = lineage.advance_age();
    let text = lineage.ages_text();
    // Handshakes must not wait for the disk.
    drop(lineage);

    files.replace(FILE, &text)?;
    Ok(age)
}

/// Reads the file. One that cannot be read has no ages, which never causes a refusal.
fn read(files: &KeptFiles) -> String {
    files.read(FILE).ok().flatten().unwrap_or_default()
}

/// Protocol rule A14: sends a durable age to all peers. A frame that does not fit into the queue is
/// dropped, because the next one replaces it.
fn announce(local: &Arc<LocalNode>, age: u32) {
    if local.is_closing() {
        return;
    }
    let uid = Bytes::copy_from_slice(&local.cluster_uid().to_be_bytes());
    let frame = Frame::new(FrameKind::Age, Lane::Control, 0, age.into(), uid);
    for link in links(local) {
        drop(link.control.send_queue.offer(frame.clone()));
    }
}

/// Returns the links that can carry ages.
fn links(local: &Arc<LocalNode>) -> Vec<Arc<Connection>> {
    local
        .peers()
        .iter()
        .filter_map(|peer| peer.state.link.load_full())
        .filter(|link| has_ages(link.handshake.version))
        .collect()
}

/// Handles an `Age` frame. Returns the code with which to close the link if the frame is invalid.
pub(crate) fn receive_age(link: &Connection, frame: &Frame) -> Result<(), CloseCode> {
    let age = u32::try_from(frame.header.id).map_err(|_| CloseCode::ProtocolError)?;
    let uid = <[u8; 16]>::try_from(&frame.body[..]).map_err(|_| CloseCode::ProtocolError)?;
    let boot = link.handshake.candidate.boot;
    let local = &link.peer.local;
    local.remember_age(link.peer.id(), boot, age, u128::from_be_bytes(uid));
    Ok(())
}

fn warn(error: &IncarnationError) {
    tracing::warn!(
        target: "quicraft::link", %error,
        "cannot store this node's age, so peers would not recognise a copy of its disk from now"
    );
}
