//! The crypto provider and the primitives that this crate uses.

use std::sync::{Arc, LazyLock};

use library::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::CryptoProvider;
#[cfg(feature = "aws-lc-rs")]
use rustls::crypto::aws_lc_rs as library;
#[cfg(not(feature = "aws-lc-rs"))]
use rustls::crypto::ring as library;
use rustls::sign::SigningKey;
use rustls_pki_types::PrivateKeyDer;

/// Returns the crypto provider used for all handshakes and certificate checks.
///
/// This crate never uses the process-wide default provider of rustls, because other libraries in
/// the application may set that default and may disagree about it.
pub(crate) fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(chosen()));
    &PROVIDER
}

#[cfg(not(feature = "aws-lc-rs"))]
#[allow(
    deprecated,
    reason = "newer rustls versions deprecate ring, which has no post-quantum algorithms"
)]
fn chosen() -> CryptoProvider {
    library::default_provider()
}

/// Builds a provider that prefers the hybrid post-quantum key exchange, so that recorded traffic
/// cannot be decrypted by a future quantum computer. An X25519 key share is also sent, so peers
/// without hybrid support need no extra round trip.
#[cfg(feature = "aws-lc-rs")]
fn chosen() -> CryptoProvider {
    use library::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};

    CryptoProvider {
        kx_groups: vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1],
        ..library::default_provider()
    }
}

/// Converts a private key to a signing key. The caller is responsible for zeroing `key` afterwards.
pub(crate) fn signing_key(key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
    library::sign::any_supported_type(key)
}

/// Returns the SHA-256 hash of `data`. The hash is computed by the rustls crypto provider, so that
/// this crate needs no second SHA-256 implementation.
#[expect(
    clippy::expect_used,
    clippy::missing_panics_doc,
    reason = "the suite is always TLS 1.3, and a fallback hash would make all keys compare equal"
)]
pub fn sha256(data: &[u8]) -> [u8; 32] {
    let suite = TLS13_AES_128_GCM_SHA256
        .tls13()
        .expect("TLS13_AES_128_GCM_SHA256 is a TLS 1.3 suite");
    let mut digest = [0; 32];
    digest.copy_from_slice(suite.common.hash_provider.hash(data).as_ref());
    digest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sha256_matches_the_fips_test_vector() {
        // The first test vector of FIPS 180-2.
        let digest = sha256(b"abc");
        let text: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            text,
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
    }
}
