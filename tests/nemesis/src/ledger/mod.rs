//! The application that runs on the `quicraft` crate, and uses all of its features.
//!
//! - [`Ledger`]: the replicated data, which has the registers, timers and two releases.
//! - [`InMemory`], [`OnDisk`]: the two kinds of state machine that hold a ledger.
//! - [`Incompatible`]: the state machine of a faulty release, which cannot read a ledger.
//! - [`AnyShard`]: a node's handle to a shard, whichever kind that node runs.
//! - [`Record`]: the data that clients store in named shards.
//! - [`Oracle`]: compares each event with the true time and with the other replicas.

mod data;
mod in_memory;
mod incompatible;
mod on_disk;
mod oracle;
mod record;
mod set;
mod shard;

pub use self::data::{Action, Command, Flaw, Ledger, Outcome, Query, Response};
pub use self::in_memory::InMemory;
pub use self::incompatible::Incompatible;
pub use self::on_disk::{OnDisk, OnDiskSettings};
pub use self::oracle::Oracle;
pub use self::record::Record;
pub(crate) use self::set::AnySet;
pub use self::shard::{AnyShard, REQUEST_TIMEOUT};
