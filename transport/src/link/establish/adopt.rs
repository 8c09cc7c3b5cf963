//! Makes an admitted connection the link to its peer ("adopts" it), and cleans up when the
//! connection ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quinn::{RecvStream, SendStream};
use tokio::time::{Instant, sleep};

use super::Finally;
use super::unadmitted::Unadmitted;
use crate::admission::{AdmissionRefusal, Candidate, Screened};
use crate::close::CloseCode;
use crate::connection_state::{
    Adoption, ConnectionAction, ConnectionEvent, ConnectionState, Ending,
};
use crate::event::Event;
use crate::frame::Introduction;
use crate::link::connection::{Connection, HandshakeResult};
use crate::link::evict::certificates::{TrustMark, recheck, trust_mark};
use crate::link::io::call_queue::LINK_ENDED;
use crate::link::lanes::call::shared_stream::share_loop;
use crate::link::lanes::control::{read_loop, write_loop};
use crate::link::lanes::serve::accept_streams;
use crate::link::peer_state::{Peer, PeerState, Problem};
use crate::link::quic::config::{link_id, open_windows};
use crate::link::quic::ending::{fault, tls_alert};
use crate::link::quic::fallback::{BATCH_CHECK_INTERVAL, Traffic};
use crate::link::stats::LastClose;
use crate::lock::lock;

/// A connection that has been registered with its peer's state machine, but whose tasks have not
/// started yet. The connection is either the new link or is already draining.
pub(crate) struct Adopted {
    pub(crate) link: Arc<Connection>,
    is_link: bool,
}

/// Registers an admitted connection with the peer's state machine, which normally makes it the new
/// link. The state machine stays locked while the connection is registered.
pub(crate) fn adopt(
    peer: &Peer,
    unadmitted: Unadmitted,
    screened: Screened,
    candidate: Candidate,
    introduction: &Introduction,
    dialled: bool,
) -> Result<Adopted, AdmissionRefusal> {
    let now = Instant::now();
    let Unadmitted {
        quic,
        certificate,
        started,
    } = unadmitted;
    let local = &peer.local;
    let state = &peer.state;
    let config = &local.config;

    let absent_since = lock(&state.history).lost_at.unwrap_or(local.started);
    let frame_bytes_max = config
        .frame_bytes_max
        .min(introduction.frame_bytes_max as usize);
    let parts_bytes_max = config
        .request_bytes_max()
        .min(introduction.request_bytes_max as usize);
    let handshake = HandshakeResult {
        node: screened.proven,
        version: screened.version,
        release: introduction.release,
        candidate,
        dialled,
        is_marked: local.fallbacks.marks(quic.remote_address()),
        frame_bytes_max,
        request_bytes_max: frame_bytes_max.max(parts_bytes_max),
        entry_bytes_max: config
            .entry_bytes_max
            .min(introduction.entry_bytes_max as usize),
        certificate_ends: certificate
            .verified_until(local.credentials.current().trust(), local.credentials.now()),
        certificate,
        took: now - started.at,
        established_in: now - absent_since,
        link_id: link_id(&quic),
        own_certificate: started.own_certificate,
    };
    let link = Connection::new(peer.clone(), quic, handshake);

    let (is_link, actions) = {
        let mut machine = lock(&state.machine);
        check_still_allowed(&link, started.trust)?;
        let (is_link, actions) = match machine.adopt(&candidate, dialled, now) {
            Adoption::Link(actions) => (true, actions),
            Adoption::Loser(actions) => (false, actions),
            Adoption::Refused(refusal) => return Err(refusal),
        };
        lock(&state.connections).push(Arc::clone(&link));
        if is_link {
            make_live(state, &link, &actions);
        }
        state.publish(&machine);
        (is_link, actions)
    };

    // This guard fails the pending calls when the connection ends or the node stops, even if the
    // `watch_end` task never ran.
    let ended = Arc::clone(&link);
    let end_calls = Finally(move || {
        ended.control.pending.end(LINK_ENDED);
        ended.calls.shared.pending.end(LINK_ENDED);
    });
    // From here on, `watch_end` cleans up the connection even if the handshake fails.
    local.spawn(watch_end(Arc::clone(&link), end_calls));
    open_windows(&link.quic, dialled);
    local.remember_incarnation(introduction);
    peer.act(actions);

    let key_hash = link.handshake.certificate.key_hash();
    if config.pin_first_key {
        let is_newly_pinned = local.roster.pin_first(peer.id(), key_hash);
        if is_newly_pinned {
            local.events.raise(Event::KeyPinned {
                peer: peer.id(),
                key_hash,
            });
        }
    }
    local.report_lowest_release();
    Ok(Adopted { link, is_link })
}

/// Checks the peer against the roster, the required version and the trust roots again, just before
/// its connection is put into use. Each may have changed during the handshake. The code that closes
/// disallowed links would miss such a change, because it does not see connections that are still in
/// their handshake.
fn check_still_allowed(link: &Connection, trust: TrustMark) -> Result<(), AdmissionRefusal> {
    let local = &link.peer.local;
    if local.stop.is_cancelled() {
        let detail = "this node is shutting down";
        return Err(AdmissionRefusal::new(CloseCode::Shutdown, detail));
    }
    let standing = local.roster.standing(link.peer.id());
    if let Some(code) = standing.refuses(link.handshake.certificate.key_hash()) {
        return Err(AdmissionRefusal::new(code, "the roster has changed"));
    }
    local.check_version(link.handshake.version)?;
    // Protocol rule A9: the certificate that admitted the peer must still be valid.
    if trust_mark(local) != trust {
        recheck(link)?;
    }
    Ok(())
}

/// Makes `link` the only live connection, so that new calls use it.
fn make_live(peer: &PeerState, link: &Arc<Connection>, actions: &[ConnectionAction]) {
    for action in actions {
        if let ConnectionAction::Drain(previous) = action
            && let Some(previous) = peer.connection(*previous)
        {
            previous.leave_live();
        }
    }

    link.enter_live();
    // Store the version first, so that a caller that sees the new link also sees its version.
    peer.version
        .store(link.handshake.version, Ordering::Release);
    peer.link.store(Some(Arc::clone(link)));

    let address = link.quic.remote_address();
    let mut history = lock(&peer.history);
    history.address = Some(address);
    history.authenticated_address = Some(address);
    history.release = Some(link.handshake.release);
    // Forget any decoding failure, because the node that could not decode the entry may have been
    // upgraded.
    history.undecodable = None;
}

/// Starts the tasks of an adopted connection. They end when the connection does.
pub(crate) fn start(adopted: Adopted, send: SendStream, recv: RecvStream) {
    let Adopted { link, is_link } = adopted;
    let local = Arc::clone(&link.peer.local);
    if is_link {
        // The state is already published, so subscribers to this event will see the link as up.
        local.events.raise(Event::LinkUp {
            peer: link.peer.id(),
            address: link.quic.remote_address(),
            dialled: link.handshake.dialled,
            boot: link.handshake.candidate.boot,
            took: link.handshake.took,
        });
    }

    local.spawn(write_loop(Arc::clone(&link), send));
    local.spawn(read_loop(Arc::clone(&link), recv));
    local.spawn(share_loop(Arc::clone(&link)));
    local.spawn(accept_streams(link));
}

/// Temporarily stops a connection from batching datagrams whenever it loses about as many packets
/// as it sends in batches.
async fn watch_batches(link: &Connection) {
    let local = &link.peer.local;
    let mut before = Traffic::default();
    while local.config.segmentation_offload && !link.is_draining() {
        sleep(BATCH_CHECK_INTERVAL).await;
        let total = Traffic::of(&link.quic.stats());
        let address = link.quic.remote_address();
        let pause = local
            .fallbacks
            .check_batches(address, total.since(before), Instant::now());
        before = total;
        if let Some(pause) = pause {
            let peer = link.peer.id();
            local.events.raise(Event::BatchesLost { peer, pause });
        }
    }
}

/// Waits for a connection to end, then updates the peer's state and raises events.
///
/// While the connection is open, this task also fails calls whose deadlines have passed. It closes
/// the connection if the peer sends too many bytes of incomplete frames.
async fn watch_end(link: Arc<Connection>, end_calls: Finally<impl FnMut() + Send>) {
    let overload = async {
        link.partial_frames.too_much().await;
        link.close(CloseCode::Overloaded);
    };
    let watchers = async {
        tokio::join!(
            link.control.pending.sweep(),
            link.calls.shared.pending.sweep(),
            overload,
            watch_batches(&link)
        )
    };
    let error = tokio::select! {
        error = link.quic.closed() => error,
        _ = watchers => return,
    };

    link.leave_live();
    drop(end_calls);

    let peer = &link.peer;
    let events = &peer.local.events;
    let was_link = peer.state.forget(&link);
    let (ending, mut reason) = link.ending(&error);
    let fault = fault(&error);
    if let Some(fault) = &fault {
        reason = format!("{reason}, after a fault: {fault}");
    }

    let code = ending.code();
    let at = Instant::now();
    {
        let mut history = lock(&peer.state.history);
        history.problem = Some(Problem {
            text: reason.clone(),
            tls_alert: tls_alert(&error),
        });
        history.close = Some(LastClose {
            code,
            reason: reason.clone(),
            fault,
            at,
        });
        if was_link {
            history.lost_at = Some(at);
        }
    }

    peer.feed(ConnectionEvent::Lost {
        connection: link.id(),
        ending,
    });
    let state = *lock(&peer.state.machine).state();
    if let (ConnectionState::Parked { code, .. }, Ending::ByPeer(_)) = (state, ending) {
        // Report this like a refused dial, because it is the only notice that this node gets.
        events.raise(Event::Parked {
            peer: peer.id(),
            code,
        });
    }
    if link.counters().live.load(Ordering::Acquire) == 0 {
        events.raise(Event::LinkDown {
            peer: peer.id(),
            address: link.quic.remote_address(),
            reason,
            code,
        });
    }
}
