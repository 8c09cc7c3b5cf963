//! Checks at compile time that the items which programs written for 0.1.0 import from this
//! crate are still exported.

#[expect(unused_imports, reason = "the imports only need to compile")]
use quicraft_certs::{
    ALPN, AuthorityFault, CRL_NOTICE, CertificateRefusal, ClusterName, CredentialError,
    CredentialFiles, CredentialPem, CredentialSettings, CredentialStore, Credentials, CrlDue,
    CrlStage, CrlStaleness, FileStamp, InvalidClusterName, InvalidNodeId, InvalidSerial,
    InvalidTrust, InvalidUri, MAX_PRESENTED, NodeId, NodeIdentity, PeerCertificate, PeerRole,
    RefusalNote, ReplaceError, Serial, TlsError, Trust, TrustLimits, Usage, WallClock, check,
    client_config, client_config_noting, private_key_hash, read_private_key, read_public, recheck,
    server_config, server_config_noting, server_name,
};
