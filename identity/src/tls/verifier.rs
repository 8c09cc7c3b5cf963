//! Verifies the peer's certificate during a handshake, for both outgoing and incoming connections.
//!
//! A certificate is checked before the peer has shown that it holds the private key, and anyone can
//! present a copy of another node's certificate. This module must therefore not change any state
//! about the node that a certificate names.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::note::RefusalNote;
use crate::crypto::provider;
use crate::{CertificateRefusal, CredentialStore, PeerRole, check};

#[derive(Debug)]
pub(super) struct StoreVerifier {
    store: Arc<CredentialStore>,
    note: RefusalNote,
}

impl StoreVerifier {
    pub(super) const fn new(store: Arc<CredentialStore>, note: RefusalNote) -> Self {
        Self { store, note }
    }

    fn verify(
        &self,
        role: PeerRole,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let credentials = self.store.current();
        check(role, end_entity, intermediates, credentials.trust(), now)
            .map_err(|refusal| self.refuse(role, end_entity, refusal))?;
        Ok(())
    }

    /// Verifies the peer's handshake signature. Any error is replaced with a generic bad-signature
    /// error, because the original error would reveal algorithm names to the peer.
    fn verify_signature(
        &self,
        role: PeerRole,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
            .map_err(|_| self.refuse(role, certificate, CertificateRefusal::BadSignature))
    }

    fn refuse(
        &self,
        role: PeerRole,
        certificate: &CertificateDer<'_>,
        refusal: CertificateRefusal,
    ) -> Error {
        self.note.write(&refusal);
        self.store
            .report_refusal(role, self.note.address(), certificate, &refusal);
        refusal.into()
    }
}

/// Refuses a TLS 1.2 signature. This is never called, because TLS 1.2 is not offered.
const fn refuse_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered))
}

fn schemes() -> Vec<SignatureScheme> {
    provider()
        .signature_verification_algorithms
        .supported_schemes()
}

impl ServerCertVerifier for StoreVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(PeerRole::Acceptor, end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(PeerRole::Acceptor, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

impl ClientCertVerifier for StoreVerifier {
    fn client_auth_mandatory(&self) -> bool {
        true
    }

    /// Returns an empty list, so that the names of the trusted CAs are not revealed to anyone who
    /// connects.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(PeerRole::Dialer, end_entity, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(PeerRole::Dialer, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
