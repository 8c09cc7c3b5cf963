//! Node identities, certificate validation and TLS configuration for Quicraft.
//!
//! A Quicraft node is identified by a cluster name and a numeric ID. The node authenticates with a
//! certificate that contains the URI `spiffe://<cluster>/node/<id>` and is issued by a CA that the
//! cluster trusts. This crate loads and validates such certificates, replaces them while the node
//! runs, and builds TLS configurations from them. It opens no sockets and spawns no tasks. To issue
//! certificates, use `quicraft-certs`.
//!
//! ```text
//!  local:  files -> Credentials -> CredentialStore -> client_config, server_config -> TLS
//!                                       ^
//!                                       new files, while the node runs
//!
//!  peer:   certificate -> check: chain, usage, dates, revocation, URI, cluster -> PeerCertificate
//!                                                                           \-> CertificateRefusal
//! ```
//!
//! - [`NodeId`], [`ClusterName`] and [`NodeIdentity`] identify a node.
//! - [`check()`] validates a certificate at either end of a connection, and returns a
//!   [`CertificateRefusal`] on failure.
//! - [`Trust`] holds the trusted CAs and their CRLs, and [`Credentials`] adds the node's own
//!   certificate and key. Both are validated when they are loaded.
//! - [`CredentialStore`] holds the current credentials and replaces them without a restart.
//! - [`client_config`] and [`server_config`] configure mutually authenticated TLS 1.3 without
//!   session resumption.
//! - [`PeerCertificate`] describes a peer's certificate after the handshake.
//!
//! ```no_run
//! use quicraft_identity::{CredentialFiles, CredentialStore, Credentials, client_config};
//!
//! let files = CredentialFiles::new("node-1/ca.crt", "node-1/node-1.crt", "node-1/node-1.key");
//! let store = CredentialStore::new(Credentials::load(&files, &Default::default())?);
//! let dialing = client_config(&store)?;
//!
//! // Later, load a renewed certificate for the same node. New handshakes will use it.
//! store.replace(Credentials::load(&files, &Default::default())?)?;
//! # let _ = dialing;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Features
//!
//! | Feature | Default | Description |
//! | --- | --- | --- |
//! | `aws-lc-rs` | off | Uses aws-lc-rs instead of ring, and enables the post-quantum key exchange X25519MLKEM768. |
//! | `dangerous-key-log` | off | Writes all session keys to the file named by `SSLKEYLOGFILE`. For debugging only. |

mod check;
mod clock;
mod cluster;
mod credential_error;
mod credential_files;
mod credentials;
mod crl;
mod crypto;
mod der;
mod expiry;
mod identity;
mod log_limit;
mod node_id;
mod peer;
mod pem_reader;
mod private_files;
mod refusal;
mod serial;
mod store;
mod tls;
mod trust;

pub use check::{PeerRole, check};
pub use clock::WallClock;
pub use cluster::{ClusterName, InvalidClusterName};
pub use credential_error::CredentialError;
pub use credential_files::{CredentialFiles, FileStamp};
pub use credentials::{CredentialPem, CredentialSettings, Credentials};
pub use crl::{CrlDue, CrlStage};
pub use expiry::{CredentialPart, Expiry};
pub use identity::{InvalidUri, NodeIdentity};
pub use node_id::{InvalidNodeId, NodeId};
pub use peer::PeerCertificate;
pub use refusal::{CertificateRefusal, Usage};
pub use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
pub use serial::{InvalidSerial, Serial};
pub use store::{CredentialStore, ReplaceError};
pub use tls::{TlsError, client_config, server_config, server_name};
pub use trust::{AuthorityFault, InvalidTrust, Trust, TrustLimits};

/// Helpers shared with Quicraft's other crates. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::check::{MAX_PRESENTED, recheck};
    pub use crate::clock::{after, approximately, from_timestamp};
    pub use crate::credential_files::{read_certificates, read_private_key, read_public};
    pub use crate::credentials::private_key_hash;
    pub use crate::crl::{CRL_NOTICE, CrlStaleness, CrlSummary};
    pub use crate::crypto::sha256;
    pub use crate::der::{InvalidDer, parse_der, validity};
    pub use crate::log_limit::LogLimit;
    pub use crate::pem_reader::{InvalidPem, is_encrypted, read_pem};
    pub use crate::private_files::{
        create_private, create_private_all, ignore_all_in, ignore_in_git, sync_parent,
    };
    pub use crate::refusal::malformed;
    pub use crate::tls::{ALPN, RefusalNote, client_config_noting, server_config_noting};
}
