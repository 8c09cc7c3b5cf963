//! Issues, inspects and revokes certificates for the nodes of a Quicraft cluster.
//!
//! This crate re-exports `quicraft-identity`, which has everything that a running node needs. An
//! application that only loads certificates can depend on that crate alone. This crate adds:
//!
//! - [`Authority`], which issues certificates and CRLs for tests and small clusters.
//! - [`IssuedNode`], which holds the certificate and the key that an authority has issued.
//!
//! The `quicraft-certs` command makes these features available to operators.
//!
//! ```
//! use std::sync::Arc;
//!
//! use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
//! use quicraft_certs::{ReplaceError, client_config, server_config};
//!
//! // An operator does this once, on a machine that is not a node.
//! let authority = Authority::new(ClusterName::new("prod.example")?)?;
//! let dir = tempfile::tempdir()?;
//! let files = authority.issue(NodeId::new(1)?)?.write(dir.path())?;
//!
//! // Each node does this when it starts.
//! let credentials = quicraft_certs::Credentials::load(&files, &Default::default())?;
//! let store = CredentialStore::new(credentials);
//! assert_eq!(store.identity().uri(), "spiffe://prod.example/node/1");
//! let dialing = client_config(&store)?;
//! let accepting = server_config(&store)?;
//! # let _ = (dialing, accepting);
//!
//! // Later, install a renewed certificate for the same node. New handshakes will use it.
//! let renewed = authority.issue(NodeId::new(1)?)?;
//! store.replace(renewed.credentials(&authority)?)?;
//! assert_eq!(store.generation(), 2);
//!
//! // Another node's certificate is refused, and the current one remains in use.
//! let other = authority.issue(NodeId::new(2)?)?;
//! let refused = store.replace(other.credentials(&authority)?);
//! assert!(matches!(refused, Err(ReplaceError::OtherIdentity { .. })));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Features
//!
//! | Feature | Default | Description |
//! | --- | --- | --- |
//! | `command` | on | Builds the `quicraft-certs` command. Applications can omit it with `default-features = false`. |
//! | `aws-lc-rs` | off | Uses aws-lc-rs instead of ring, and enables the post-quantum key exchange X25519MLKEM768. |
//! | `dangerous-key-log` | off | Writes all session keys to the file named by `SSLKEYLOGFILE`. For debugging only. |

mod authority;
mod facts;
mod pem_text;
mod staged;

pub use authority::{
    Authority, AuthorityError, CertificateRequest, IssueOptions, IssuedNode, NodeCertificate,
};
#[doc(inline)]
pub use quicraft_identity::*;
pub use staged::WriteError;

/// Items that the `quicraft-certs` command and the tests need. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use quicraft_identity::internal::*;

    pub use crate::authority::{AuthorityOptions, CrlOptions, NodeRequest, Revocation};
    pub use crate::facts::{AuthorityFacts, CertificateFacts, CrlFacts, is_crl_of};
    pub use crate::pem_text::pem_text;
    pub use crate::staged::{Audience, Overwrite, StagedFiles};
}
