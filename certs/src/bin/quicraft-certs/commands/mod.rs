//! The subcommands. Each module defines its arguments, calls the library and reports the result.

pub(crate) mod bundle;
pub(crate) mod ca_adopt;
pub(crate) mod ca_init;
pub(crate) mod completions;
pub(crate) mod crl;
pub(crate) mod doctor;
pub(crate) mod fingerprint;
pub(crate) mod init;
pub(crate) mod inspect;
pub(crate) mod needs_renewal;
pub(crate) mod node_csr;
pub(crate) mod node_issue;
pub(crate) mod node_sign;
pub(crate) mod refresh;
pub(crate) mod renew;
pub(crate) mod revoke;
pub(crate) mod verify;
