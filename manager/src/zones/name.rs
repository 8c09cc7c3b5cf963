//! The name of a zone, and its validation.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The maximum length of a zone's name: 63 bytes, as for the value of a Kubernetes label.
pub const ZONE_BYTES_MAX: usize = 63;

/// The name of a zone, such as `eu-west-1a`.
///
/// A name has 1 to [`ZONE_BYTES_MAX`] ASCII letters, digits, `-`, `_` or `.`, and is
/// case-sensitive. Create one with [`str::parse`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Zone(String);

/// The error for an invalid zone name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name:?} is not a valid zone name; use 1 to {ZONE_BYTES_MAX} ASCII letters, digits, '-', '_' \
     or '.'"
)]
#[non_exhaustive]
pub struct InvalidZone {
    /// The rejected name, truncated if it is much too long.
    pub name: String,
}

impl Zone {
    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Zone {
    type Error = InvalidZone;

    fn try_from(name: String) -> Result<Self, InvalidZone> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if (1..=ZONE_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
            return Ok(Self(name));
        }
        let name = name.chars().take(2 * ZONE_BYTES_MAX).collect();
        Err(InvalidZone { name })
    }
}

impl FromStr for Zone {
    type Err = InvalidZone;

    fn from_str(name: &str) -> Result<Self, InvalidZone> {
        name.to_owned().try_into()
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> Self {
        zone.0
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
