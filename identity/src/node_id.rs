//! Node IDs and their canonical text form.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use thiserror::Error;

/// The ID of a node within its cluster, which is any nonzero `u64`.
///
/// The text form is canonical decimal: `FromStr` accepts only what `Display` produces. The same
/// text appears in certificates, where two spellings would give one node two identities.
///
/// ```
/// use quicraft_identity::NodeId;
///
/// let node: NodeId = "7".parse()?;
/// assert_eq!(node.get(), 7);
/// assert!("07".parse::<NodeId>().is_err());
/// assert!(NodeId::new(0).is_err());
/// # Ok::<(), quicraft_identity::InvalidNodeId>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU64);

impl NodeId {
    /// Creates a node ID from a number.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidNodeId::Zero`] for 0, which is reserved because it is the value of an unset
    /// field.
    pub const fn new(id: u64) -> Result<Self, InvalidNodeId> {
        match NonZeroU64::new(id) {
            Some(id) => Ok(Self(id)),
            None => Err(InvalidNodeId::Zero),
        }
    }

    /// Returns the ID as a number, which is never 0.
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

/// The reason a number or string is not a valid [`NodeId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum InvalidNodeId {
    /// The number is 0.
    #[error("the node ID must not be 0")]
    Zero,
    /// The string is empty.
    #[error("the node ID is empty")]
    Empty,
    /// The string contains a character other than a decimal digit, such as a sign or a space.
    #[error("the node ID must contain only decimal digits")]
    NotDecimal,
    /// The string has a leading zero, so it is not the canonical spelling of the ID.
    #[error("the node ID has a leading zero")]
    LeadingZero,
    /// The number is larger than [`u64::MAX`].
    #[error("the node ID is larger than {}", u64::MAX)]
    TooLarge,
}

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.is_empty() {
            return Err(InvalidNodeId::Empty);
        }
        // `u64::from_str` accepts a plus sign, so check for digits first.
        if !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(InvalidNodeId::NotDecimal);
        }
        if text.bytes().all(|byte| byte == b'0') {
            return Err(InvalidNodeId::Zero);
        }
        if text.starts_with('0') {
            return Err(InvalidNodeId::LeadingZero);
        }
        let id = text.parse().map_err(|_| InvalidNodeId::TooLarge)?;
        Self::new(id)
    }
}

impl TryFrom<u64> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(id: u64) -> Result<Self, Self::Error> {
        Self::new(id)
    }
}

impl From<NodeId> for u64 {
    fn from(id: NodeId) -> Self {
        id.get()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ids_range_from_one_to_u64_max() {
        assert_eq!(NodeId::new(1).unwrap().get(), 1);
        assert_eq!(NodeId::new(u64::MAX).unwrap().get(), u64::MAX);
        assert_eq!(NodeId::new(0), Err(InvalidNodeId::Zero));
        assert_eq!(NodeId::try_from(7).map(u64::from), Ok(7));
    }

    #[test]
    fn malformed_ids_report_the_violated_rule() {
        for (text, reason) in [
            ("", InvalidNodeId::Empty),
            ("0", InvalidNodeId::Zero),
            ("00", InvalidNodeId::Zero),
            ("01", InvalidNodeId::LeadingZero),
            ("+1", InvalidNodeId::NotDecimal),
            ("-1", InvalidNodeId::NotDecimal),
            (" 1", InvalidNodeId::NotDecimal),
            ("1 ", InvalidNodeId::NotDecimal),
            ("0x1", InvalidNodeId::NotDecimal),
            ("%31", InvalidNodeId::NotDecimal),
            ("1\0", InvalidNodeId::NotDecimal),
            ("\u{661}", InvalidNodeId::NotDecimal),
            ("18446744073709551616", InvalidNodeId::TooLarge),
        ] {
            assert_eq!(text.parse::<NodeId>(), Err(reason), "{text:?}");
        }
        assert_eq!(
            "18446744073709551615".parse::<NodeId>(),
            NodeId::new(u64::MAX)
        );
    }

    proptest! {
        #[test]
        fn id_round_trips_through_text(id in 1..=u64::MAX) {
            let id = NodeId::new(id).unwrap();
            prop_assert_eq!(id.to_string().parse::<NodeId>(), Ok(id));
        }

        #[test]
        fn accepted_text_is_canonical(text in "[-+0-9 ]{0,22}") {
            if let Ok(id) = text.parse::<NodeId>() {
                prop_assert_eq!(id.to_string(), text);
            }
        }
    }
}
