//! The state in memory of a faulty release.

use quicraft::StateMachine;
use serde::{Deserialize, Deserializer, Serialize, de};

/// A state that can read neither the snapshots nor the commands of a ledger. It also fails to read its
/// own snapshots, so none of them is stored.
#[derive(Debug, Default, Serialize)]
pub struct Incompatible(u8);

impl<'de> Deserialize<'de> for Incompatible {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(de::Error::missing_field("history"))
    }
}

impl StateMachine for Incompatible {
    type Command = bool;
    type Response = ();

    fn apply(&mut self, _: bool) {}
}
