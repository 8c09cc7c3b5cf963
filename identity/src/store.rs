//! Holds a node's current credentials, and replaces them while the node runs.
//!
//! New credentials are used only for new handshakes. The code that manages established links,
//! normally the transport, is notified so that it can validate those links again.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls_pki_types::UnixTime;
use thiserror::Error;

use crate::log_limit::LogLimit;
use crate::{CertificateDer, PeerCertificate};
use crate::{CertificateRefusal, CredentialError, Credentials, NodeIdentity, PeerRole, WallClock};

/// A callback that is invoked for every refused certificate.
type Observer = Box<dyn Fn(PeerRole, &CertificateRefusal) + Send + Sync>;

/// A callback that is invoked each time the credentials are replaced. It is removed when it returns
/// `false`.
type Follower = Box<dyn Fn() -> bool + Send + Sync>;

/// Holds the credentials that new handshakes use.
///
/// TLS configurations read the store on every handshake, so credentials can be replaced without
/// restarting the node or interrupting established links. Replacement is atomic: no handshake sees
/// a new certificate together with the old CAs and CRLs.
pub struct CredentialStore {
    identity: NodeIdentity,
    clock: WallClock,
    current: ArcSwap<Generation>,
    followers: Mutex<Vec<Follower>>,
    observer: OnceLock<Observer>,
    log_limit: LogLimit,
    reload_error: ArcSwapOption<String>,
}

struct Generation {
    number: u64,
    credentials: Arc<Credentials>,
}

impl CredentialStore {
    /// Creates a store that holds `credentials`. The store keeps the node identity and the clock of
    /// these initial credentials, even after the credentials are replaced.
    pub fn new(credentials: Credentials) -> Arc<Self> {
        Arc::new(Self {
            identity: credentials.identity().clone(),
            clock: credentials.clock.clone(),
            current: ArcSwap::from_pointee(Generation {
                number: 1,
                credentials: Arc::new(credentials),
            }),
            followers: Mutex::default(),
            observer: OnceLock::new(),
            log_limit: LogLimit::new(),
            reload_error: ArcSwapOption::empty(),
        })
    }

    /// Returns the credentials that the next handshake will use.
    pub fn current(&self) -> Arc<Credentials> {
        Arc::clone(&self.current.load().credentials)
    }

    /// Replaces the credentials for all future handshakes.
    ///
    /// A peer that is already connected may not be trusted under the new credentials. The code that
    /// manages established links should therefore validate them again with
    /// [`PeerCertificate::recheck`](crate::PeerCertificate::recheck).
    ///
    /// # Errors
    ///
    /// Returns a [`ReplaceError`] if the new credentials have a different identity or are not
    /// currently valid. Credentials are also invalid if one of their CRLs is overdue by more than
    /// the grace period. After an error, the previous credentials remain in use.
    pub fn replace(&self, credentials: Credentials) -> Result<(), ReplaceError> {
        if credentials.identity() != &self.identity {
            return Err(ReplaceError::OtherIdentity {
                own: self.identity.clone(),
                found: credentials.identity().clone(),
            });
        }
        // The credentials were valid when they were loaded, but that may have been long ago.
        credentials.verify(self.now())?;
        let credentials = Arc::new(credentials);
        // Concurrent replacements take effect one after another, each with its own generation.
        self.current.rcu(|former| Generation {
            number: former.number.saturating_add(1),
            credentials: Arc::clone(&credentials),
        });
        let generation = self.generation();
        // Call each follower, and remove those that return `false`.
        self.followers().retain(|follower| follower());
        tracing::info!(
            target: "quicraft::link",
            node = %self.identity.node(),
            generation,
            "credentials replaced"
        );
        Ok(())
    }

    /// Returns the error from the latest attempt to reload the credentials, or `None` if there was
    /// no error. After a failed reload, the node keeps working with its current credentials, but
    /// may be unable to restart.
    #[doc(hidden)]
    pub fn reload_error(&self) -> Option<String> {
        self.reload_error.load().as_deref().cloned()
    }

    /// Sets the [`reload_error`](Self::reload_error). The transport does this for the files that it
    /// watches.
    #[doc(hidden)]
    pub fn set_reload_error(&self, error: Option<String>) {
        self.reload_error.store(error.map(Arc::new));
    }

    /// Returns this node's identity, which never changes.
    pub fn identity(&self) -> NodeIdentity {
        self.identity.clone()
    }

    /// Returns a counter that starts at 1 and increases each time the credentials are replaced.
    ///
    /// Established links should be revalidated whenever this value changes, or a CA expires.
    pub fn generation(&self) -> u64 {
        self.current.load().number
    }

    /// Registers a callback that runs each time the credentials are replaced. The callback is
    /// removed when it returns `false`.
    ///
    /// Use this to trigger revalidation of established links. The callback must return quickly and
    /// must not replace the credentials itself.
    #[doc(hidden)]
    pub fn on_replace(&self, follower: impl Fn() -> bool + Send + Sync + 'static) {
        self.followers().push(Box::new(follower));
    }

    fn followers(&self) -> std::sync::MutexGuard<'_, Vec<Follower>> {
        // A panicking callback leaves the list intact, so ignore poisoning.
        self.followers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current time according to the clock that is used to validate certificates.
    pub fn now(&self) -> UnixTime {
        self.clock.now()
    }

    /// Registers a callback that runs whenever this node refuses a peer's certificate during a
    /// handshake.
    ///
    /// The callback receives the peer's role and the reason for the refusal. To count refusals in a
    /// metric, use [`CertificateRefusal::label`]. The callback runs for every refusal, whereas the
    /// log lines about refusals are rate limited.
    ///
    /// The callback runs inside the handshake, so it must return quickly. The peer has not shown
    /// that it holds the certificate's key, so the callback must not change any state about the
    /// node that the certificate names.
    ///
    /// Returns `false` if a callback was already registered. Only one callback can be set for the
    /// lifetime of the store.
    #[doc(hidden)]
    pub fn on_refusal(
        &self,
        observer: impl Fn(PeerRole, &CertificateRefusal) + Send + Sync + 'static,
    ) -> bool {
        self.observer.set(Box::new(observer)).is_ok()
    }

    /// Reports a refused certificate to the callback that was registered with [`Self::on_refusal`].
    /// Also logs the refusal, unless the rate limit for log lines has been reached.
    pub(crate) fn report_refusal(
        &self,
        role: PeerRole,
        address: Option<SocketAddr>,
        certificate: &CertificateDer<'_>,
        refusal: &CertificateRefusal,
    ) {
        if let Some(observer) = self.observer.get() {
            observer(role, refusal);
        }
        let Some(left_out) = self.log_limit.admit(self.now().as_secs()) else {
            return;
        };
        // The certificate was refused, so its contents are only claims.
        let claimed = PeerCertificate::from_chain(std::slice::from_ref(certificate)).ok();
        tracing::warn!(
            target: "quicraft::link",
            node = %self.identity.node(),
            %role,
            address = address.map(display),
            claimed_peer = claimed.as_ref().map(|certificate| certificate.identity().node().get()),
            serial = claimed.as_ref().map(|certificate| display(certificate.serial())),
            reason = refusal.label(),
            left_out,
            "refused a peer's certificate: {refusal}"
        );
    }

    pub(crate) fn time_provider(&self) -> Arc<WallClock> {
        Arc::new(self.clock.clone())
    }
}

impl fmt::Debug for CredentialStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialStore")
            .field("identity", &self.identity.uri())
            .field("generation", &self.generation())
            .finish_non_exhaustive()
    }
}

/// The reason new credentials were not installed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplaceError {
    /// The credentials belong to another node or cluster. A running node cannot change its
    /// identity.
    #[error("the new credentials belong to {found}, but this node is {own}")]
    OtherIdentity {
        /// This node's identity.
        own: NodeIdentity,
        /// The identity in the new credentials.
        found: NodeIdentity,
    },
    /// The credentials are not currently valid according to this node's clock.
    #[error("the new credentials are not currently valid")]
    NotValid(#[from] CredentialError),
}
