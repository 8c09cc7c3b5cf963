//! Parses the facts that the public errors hold as text. No other module looks inside that text.
//!
//! The fields are strings in the released API, and peers of every version send their contents as
//! strings, so they cannot be given types of their own.

use quicraft_transport::close::CloseCode;

/// The separator between the cause and the details in a field such as `last` or `reason`.
const DETAILS_SEPARATOR: &str = "; ";

/// Returns the first clause of `text`, which names the cause without the details.
pub(crate) fn cause(text: &str) -> &str {
    match text.split_once(DETAILS_SEPARATOR) {
        Some((cause, _details)) => cause,
        None => text,
    }
}

/// The reason why a handshake was refused, as far as it decides the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HandshakeFailure {
    WrongCluster,
    VersionMismatch,
    NotMember,
    Revoked,
    /// A certificate has a problem other than its revocation.
    BadCertificate,
    /// The connection was closed with any other code.
    OtherCode,
}

impl HandshakeFailure {
    /// Parses the label of a close code, which is in upper case, or that of a problem with a
    /// certificate, which is in lower case.
    pub(super) fn from_label(label: &str) -> Self {
        if label == CloseCode::WrongCluster.label() {
            Self::WrongCluster
        } else if label == CloseCode::VersionMismatch.label() {
            Self::VersionMismatch
        } else if label == CloseCode::NotMember.label() {
            Self::NotMember
        } else if label.eq_ignore_ascii_case(CloseCode::Revoked.label()) {
            Self::Revoked
        } else if label.chars().any(char::is_lowercase) {
            Self::BadCertificate
        } else {
            Self::OtherCode
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_of_a_label_separates_close_codes_from_certificate_problems() {
        for (label, failure) in [
            ("WRONG_CLUSTER", HandshakeFailure::WrongCluster),
            ("REVOKED", HandshakeFailure::Revoked),
            ("revoked", HandshakeFailure::Revoked),
            ("expired", HandshakeFailure::BadCertificate),
            ("OF_A_LATER_VERSION", HandshakeFailure::OtherCode),
        ] {
            assert_eq!(HandshakeFailure::from_label(label), failure, "{label}");
        }
    }
}
