//! Encodes certificates and other DER objects as PEM.
//!
//! Callers encode a parsed object again instead of copying its source file, because that file may
//! also contain a private key.

use pem::{EncodeConfig, LineEnding, Pem, encode_config};

/// Encodes DER bytes as PEM with a label such as `CERTIFICATE`, in base64 lines of 64 characters
/// (RFC 7468).
pub fn pem_text(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    encode_config(&Pem::new(label, der), config)
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn pem_text_round_trips_at_every_length() {
        for length in 0..200_u8 {
            let bytes: Vec<u8> = (0..length).collect();
            let der = CertificateDer::from(bytes);
            let text = pem_text("CERTIFICATE", &der);
            assert!(text.lines().all(|line| line.len() <= 64), "{length}");
            let back = CertificateDer::from_pem_slice(text.as_bytes());
            assert_eq!(back.ok(), Some(der), "{length}");
        }
    }
}
