//! Durable logs, snapshots and state machines for many openraft groups.
//!
//! | API | Purpose |
//! | --- | --- |
//! | [`Storage`] | Stores the logs and snapshots of all groups of a node in one directory. |
//! | [`State`], [`Machine`] | Turn an application's state into an openraft state machine. |
//! | [`Durable`] | Lets a state on disk continue from its own files after a restart. |
//! | [`log_store`] | Stores only the logs, for applications that have their own state machine. |
//! | [`DiskWatch`] | Tracks free space and stalled disk operations. |
//!
//! ```
//! use std::io::{self, Read, Write};
//!
//! use quicraft_storage::log_store::LogStoreOptions;
//! use quicraft_storage::{Checkpoint, State, Storage};
//! use quicraft_transport::GroupId;
//!
//! openraft::declare_raft_types!(Types: D = u64, R = u64);
//!
//! struct Sum(u64);
//!
//! impl State for Sum {
//!     type Command = u64;
//!     type Response = u64;
//!
//!     fn apply(&mut self, _index: u64, amount: u64) -> io::Result<u64> {
//!         self.0 += amount;
//!         Ok(self.0)
//!     }
//!
//!     fn checkpoint(&self) -> io::Result<Checkpoint> {
//!         let bytes = self.0.to_le_bytes();
//!         Ok(Box::new(move |output: &mut dyn Write| output.write_all(&bytes)))
//!     }
//!
//!     fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
//!         let mut bytes = [0; 8];
//!         input.read_exact(&mut bytes)?;
//!         self.0 = u64::from_le_bytes(bytes);
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let storage = Storage::open(&directory, LogStoreOptions::default())?;
//! let (log, machine) = storage.group::<Types, _>(GroupId::new(7), Sum(0)).await?;
//! // Pass `log` and a clone of `machine` to openraft, and `machine.snapshots()` to the transport.
//! assert_eq!(machine.read(|sum| sum.0).await?, 0);
//! # drop(log);
//! storage.close().await?;
//! # Ok(())
//! # }
//! ```

mod copies;
mod disk;
mod disk_space;
mod disk_watch;
mod error;
#[doc(hidden)]
pub mod internal;
mod limits;
pub mod log_store;
mod machine;
mod pacer;
mod progress;
mod restart;
mod runner;
mod shield;
mod short_work;
mod snapshot;
mod snapshot_errors;
mod stopped;
mod storage;
mod usage;

pub use copies::Copies;
pub use disk_watch::LogSizes;
pub use disk_watch::{DiskLevel, DiskOperation, DiskWatch, SpaceClaim};
pub use error::StorageError;
pub use machine::{Checkpoint, Digest, Digests, Durable, Machine, State, TakenDigest};
pub use progress::{CopyProgress, CopyStage};
pub use snapshot::{IncomingSnapshot, SnapshotData, Snapshots};
pub use snapshot_errors::SnapshotErrors;
pub use storage::Storage;
pub use usage::Usage;
