//! The evidence against the state of a replica. This module does no I/O.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The strongest evidence against the state of a replica, from none to the most serious.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Doubt {
    #[default]
    None,
    /// The replica differs from another one. It may be the right one.
    Disputed,
    /// The replica's digest has failed, but too few others have succeeded to outvote it.
    Damaged,
    /// A majority of the voters has another state.
    Outvoted,
    /// The replica has stopped or cannot be opened.
    Failed,
}

impl Doubt {
    /// Returns whether the replica is known to be bad, so that any other copy is preferred when the
    /// group is recovered.
    pub(crate) fn is_wrong(self) -> bool {
        self >= Self::Damaged
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "is not in doubt",
            Self::Disputed => "differs from another replica",
            Self::Damaged => "has a digest that fails",
            Self::Outvoted => "is outvoted",
            Self::Failed => "has failed",
        })
    }
}
