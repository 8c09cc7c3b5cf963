//! Human-readable group names, such as `meta`, `user/3` and `orders/17`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The maximum length in bytes of a family name, which is the part of a group name before the `/`.
/// The limit is the same as for a DNS label, so that names fit in metric labels, log fields and
/// directory names.
const FAMILY_BYTES_MAX: usize = 63;

/// The name of a group: a family name, followed by `/` and a shard number if the family is sharded.
///
/// A family name starts with a lower-case letter, contains only lower-case letters, digits and `-`,
/// and is at most 63 bytes long. A shard is a decimal number without leading zeros, so that each
/// group has exactly one name: `user/3` is valid, and `user/03` is not.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct GroupName {
    family: String,
    shard: Option<u32>,
}

/// An error from parsing a group name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not a valid group name: {reason}")]
#[non_exhaustive]
pub struct InvalidGroupName {
    /// The rejected text, truncated to 80 characters.
    pub name: String,
    /// The reason why the name is invalid.
    pub reason: &'static str,
}

impl InvalidGroupName {
    fn new(name: &str, reason: &'static str) -> Self {
        Self {
            name: name.chars().take(80).collect(),
            reason,
        }
    }
}

impl GroupName {
    /// Creates the name of an unsharded group.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidGroupName`] if `family` is not a valid family name, as described on
    /// [`GroupName`].
    pub fn single(family: &str) -> Result<Self, InvalidGroupName> {
        check_family(family).map_err(|reason| InvalidGroupName::new(family, reason))?;
        Ok(Self {
            family: family.to_owned(),
            shard: None,
        })
    }

    /// Returns `meta`, the conventional name of the group that holds the cluster state.
    pub fn meta() -> Self {
        Self {
            family: "meta".to_owned(),
            shard: None,
        }
    }

    /// Creates the name of a shard. `family` must already have been validated.
    pub(crate) fn of_shard(family: &str, shard: u32) -> Self {
        Self {
            family: family.to_owned(),
            shard: Some(shard),
        }
    }

    /// Parses a name in the format that [`Display`](fmt::Display) produces.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidGroupName`] if `name` does not have the format described on [`GroupName`].
    pub fn parse(name: &str) -> Result<Self, InvalidGroupName> {
        let Some((family, shard)) = name.split_once('/') else {
            return Self::single(name);
        };
        let invalid = |reason| InvalidGroupName::new(name, reason);
        check_family(family).map_err(invalid)?;
        let is_number = !shard.is_empty() && shard.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number {
            return Err(invalid("there is no number after the `/`"));
        }
        if shard.len() > 1 && shard.starts_with('0') {
            return Err(invalid("the shard number begins with 0"));
        }
        let shard = shard
            .parse()
            .map_err(|_| invalid("the shard number is over 4294967295"))?;
        Ok(Self::of_shard(family, shard))
    }

    /// Returns the family name, which is the whole name of an unsharded group.
    pub fn family(&self) -> &str {
        &self.family
    }

    /// Returns the shard number, or `None` for an unsharded group.
    pub const fn shard(&self) -> Option<u32> {
        self.shard
    }
}

/// Validates a family name, returning the reason if it is invalid.
fn check_family(family: &str) -> Result<(), &'static str> {
    if family.is_empty() {
        return Err("it is empty");
    }
    if family.len() > FAMILY_BYTES_MAX {
        return Err("its family is longer than 63 bytes");
    }
    if !family.starts_with(|c: char| c.is_ascii_lowercase()) {
        return Err("it does not begin with a lower-case letter");
    }
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if !family.bytes().all(allowed) {
        return Err("it has a character other than a lower-case letter, digit or `-`");
    }
    Ok(())
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shard {
            Some(shard) => write!(f, "{}/{shard}", self.family),
            None => f.write_str(&self.family),
        }
    }
}

impl FromStr for GroupName {
    type Err = InvalidGroupName;

    fn from_str(name: &str) -> Result<Self, InvalidGroupName> {
        Self::parse(name)
    }
}

impl TryFrom<String> for GroupName {
    type Error = InvalidGroupName;

    fn try_from(name: String) -> Result<Self, InvalidGroupName> {
        Self::parse(&name)
    }
}

impl From<GroupName> for String {
    fn from(name: GroupName) -> Self {
        name.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for name in ["meta", "user/0", "user/3", "orders/17", "a-1/4294967295"] {
            let parsed = GroupName::parse(name).unwrap();
            assert_eq!(parsed.to_string(), name);
            assert_eq!(name.parse(), Ok(parsed));
        }
        let name = GroupName::parse("orders/17").unwrap();
        assert_eq!((name.family(), name.shard()), ("orders", Some(17)));
    }

    #[test]
    fn invalid_and_non_canonical_names_are_rejected() {
        for (name, reason) in [
            ("", "empty"),
            ("/1", "empty"),
            ("Meta", "begin"),
            ("1st", "begin"),
            ("-a", "begin"),
            ("me ta", "character"),
            ("user_x/1", "character"),
            ("naïve", "character"),
            ("user/", "no number"),
            ("user/+1", "no number"),
            ("user/1/2", "no number"),
            ("user/01", "begins with 0"),
            ("user/4294967296", "over"),
        ] {
            let error = GroupName::parse(name).unwrap_err();
            assert!(error.reason.contains(reason), "{name}: {error}");
        }
    }

    #[test]
    fn family_name_length_is_limited() {
        let limit = "f".repeat(FAMILY_BYTES_MAX);
        assert!(GroupName::single(&limit).is_ok());
        assert!(GroupName::parse(&format!("{limit}/1")).is_ok());
        let past = "f".repeat(FAMILY_BYTES_MAX + 1);
        assert!(GroupName::single(&past).is_err());
        // The error includes the name, but truncates it.
        let absurd = "f".repeat(10_000);
        assert_eq!(GroupName::single(&absurd).unwrap_err().name.len(), 80);
    }
}
