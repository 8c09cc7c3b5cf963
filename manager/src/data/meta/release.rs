//! The application release that the cluster has switched to.

use serde::{Deserialize, Serialize};

/// The cluster's record of the application's releases. See
/// [`RaftManager::active_release`](crate::RaftManager::active_release).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReleaseState {
    /// The release that the cluster has switched to. It never decreases.
    pub active: u64,
    /// Whether an operator has stopped the cluster from switching by itself.
    pub is_held: bool,
}

/// A change to the [`ReleaseState`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReleaseCommand {
    /// Makes the cluster ignore [`ReleaseCommand::Offer`].
    Hold,
    /// Switches to this release, unless the switch is held back.
    Offer(u64),
    /// Switches to this release, and ends a hold.
    Activate(u64),
}

impl ReleaseState {
    pub(super) fn apply(&mut self, command: ReleaseCommand) {
        match command {
            ReleaseCommand::Hold => self.is_held = true,
            ReleaseCommand::Offer(_) if self.is_held => {}
            ReleaseCommand::Offer(release) | ReleaseCommand::Activate(release) => {
                self.active = self.active.max(release);
                self.is_held = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ReleaseCommand::{Activate, Hold, Offer};
    use super::*;

    #[test]
    fn release_never_falls_and_only_an_operator_ends_a_hold() {
        let mut state = ReleaseState::default();
        for (command, expected) in [
            (Offer(2), (2, false)),
            (Offer(1), (2, false)),
            (Hold, (2, true)),
            (Offer(3), (2, true)),
            (Activate(1), (2, false)),
            (Hold, (2, true)),
            (Activate(3), (3, false)),
        ] {
            state.apply(command);
            assert_eq!((state.active, state.is_held), expected, "{command:?}");
        }
    }
}
