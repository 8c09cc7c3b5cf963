//! Cluster names and their validation.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;

/// The name of a cluster, which is the trust domain in all of its nodes' certificates.
///
/// A name consists of one or more lower-case DNS labels joined by dots, and is at most
/// [`ClusterName::MAX_BYTES`] bytes long. The last label must not be a number, because such a DNS
/// name would be parsed as an IP address. Names are compared byte for byte. Clones share the
/// underlying string.
///
/// ```
/// use quicraft_identity::ClusterName;
///
/// let cluster = ClusterName::new("prod.example")?;
/// assert_eq!(cluster.as_str(), "prod.example");
/// assert!(ClusterName::new("Prod.example").is_err());
/// # Ok::<(), quicraft_identity::InvalidClusterName>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterName(Arc<str>);

impl ClusterName {
    /// The maximum length of a cluster name, in bytes.
    ///
    /// A node's DNS name is the cluster name with the prefix `node-<id>.`, which takes up to 26
    /// bytes. This limit keeps the DNS name below its maximum of 253 bytes, with room for a longer
    /// prefix.
    pub const MAX_BYTES: usize = 180;

    /// The maximum length of a DNS label in bytes (RFC 1035).
    const MAX_LABEL_BYTES: usize = 63;

    /// Validates `text` and creates a cluster name from it.
    ///
    /// # Errors
    ///
    /// Returns an [`InvalidClusterName`] that identifies the violated rule.
    pub fn new(text: &str) -> Result<Self, InvalidClusterName> {
        if text.is_empty() {
            return Err(InvalidClusterName::Empty);
        }
        if text.len() > Self::MAX_BYTES {
            return Err(InvalidClusterName::TooLong { bytes: text.len() });
        }
        for label in text.split('.') {
            Self::check_label(label)?;
        }
        let last = text.rsplit('.').next().unwrap_or(text);
        if last.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(InvalidClusterName::NumericLastLabel);
        }
        Ok(Self(Arc::from(text)))
    }

    fn check_label(label: &str) -> Result<(), InvalidClusterName> {
        if label.is_empty() {
            return Err(InvalidClusterName::EmptyLabel);
        }
        if label.len() > Self::MAX_LABEL_BYTES {
            return Err(InvalidClusterName::LabelTooLong { bytes: label.len() });
        }
        for character in label.chars() {
            match character {
                'a'..='z' | '0'..='9' | '-' => {}
                'A'..='Z' => return Err(InvalidClusterName::UpperCase),
                other => return Err(InvalidClusterName::Character { found: other }),
            }
        }
        if label.starts_with('-') || label.ends_with('-') {
            return Err(InvalidClusterName::HyphenAtEdge);
        }
        Ok(())
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The reason a string is not a valid [`ClusterName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum InvalidClusterName {
    /// The name is empty.
    #[error("the cluster name is empty")]
    Empty,
    /// The name is longer than [`ClusterName::MAX_BYTES`].
    #[error(
        "the cluster name has {bytes} bytes, at most {} are allowed",
        ClusterName::MAX_BYTES
    )]
    TooLong {
        /// The length of the name in bytes.
        bytes: usize,
    },
    /// The name has two consecutive dots, or starts or ends with a dot.
    #[error("the cluster name has an empty label; remove the extra dot")]
    EmptyLabel,
    /// A label is longer than 63 bytes.
    #[error("a label of the cluster name has {bytes} bytes, at most 63 are allowed")]
    LabelTooLong {
        /// The length of the label in bytes.
        bytes: usize,
    },
    /// The name contains an upper-case letter. Names are compared byte for byte, so only the
    /// lower-case spelling is allowed.
    #[error("the cluster name has an upper-case letter; write it in lower case")]
    UpperCase,
    /// The name contains a character other than a lower-case letter, digit, hyphen or dot.
    #[error("the cluster name contains {found:?}; only a-z, 0-9, hyphen and dot are allowed")]
    Character {
        /// The first invalid character.
        found: char,
    },
    /// A label begins or ends with a hyphen.
    #[error("a label of the cluster name begins or ends with a hyphen")]
    HyphenAtEdge,
    /// The last label is a number, so a node's DNS name would be parsed as an IP address.
    #[error("the last label of the cluster name is a number")]
    NumericLastLabel,
}

impl FromStr for ClusterName {
    type Err = InvalidClusterName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl AsRef<str> for ClusterName {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a valid name of exactly `bytes` bytes, with labels of at most 59 letters.
    fn name_of(bytes: usize) -> String {
        let mut text = "a".repeat(bytes);
        for dot in (59..bytes.saturating_sub(1)).step_by(60) {
            text.replace_range(dot..=dot, ".");
        }
        text
    }

    #[test]
    fn name_and_label_lengths_are_limited() {
        let limit = ClusterName::MAX_BYTES;
        assert_eq!(name_of(limit).len(), limit);
        assert!(ClusterName::new(&name_of(limit)).is_ok());
        assert_eq!(
            ClusterName::new(&name_of(limit + 1)),
            Err(InvalidClusterName::TooLong { bytes: limit + 1 })
        );
        assert!(ClusterName::new(&"a".repeat(63)).is_ok());
        assert_eq!(
            ClusterName::new(&"a".repeat(64)),
            Err(InvalidClusterName::LabelTooLong { bytes: 64 })
        );
    }

    #[test]
    fn malformed_names_report_the_violated_rule() {
        for (text, reason) in [
            ("", InvalidClusterName::Empty),
            (".", InvalidClusterName::EmptyLabel),
            ("prod.", InvalidClusterName::EmptyLabel),
            (".prod", InvalidClusterName::EmptyLabel),
            ("a..b", InvalidClusterName::EmptyLabel),
            ("Prod", InvalidClusterName::UpperCase),
            ("prod_1", InvalidClusterName::Character { found: '_' }),
            ("prod/x", InvalidClusterName::Character { found: '/' }),
            ("prod:1", InvalidClusterName::Character { found: ':' }),
            ("*.prod", InvalidClusterName::Character { found: '*' }),
            ("pröd", InvalidClusterName::Character { found: 'ö' }),
            ("prod\0", InvalidClusterName::Character { found: '\0' }),
            ("-prod", InvalidClusterName::HyphenAtEdge),
            ("prod-.x", InvalidClusterName::HyphenAtEdge),
            ("10.0.0.1", InvalidClusterName::NumericLastLabel),
            ("7", InvalidClusterName::NumericLastLabel),
        ] {
            assert_eq!(ClusterName::new(text), Err(reason), "{text:?}");
        }
        for text in ["prod", "prod.example", "1.prod", "a-b.c", "xn--prd-sna"] {
            let name: ClusterName = text.parse().unwrap();
            assert_eq!((name.as_str(), name.as_ref()), (text, text));
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics_and_preserves_valid_names(text in any::<String>()) {
            if let Ok(name) = ClusterName::new(&text) {
                prop_assert_eq!(name.as_str(), text);
            }
        }
    }
}
