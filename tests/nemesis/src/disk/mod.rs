//! The storage of a simulated node: the real log store on an in-memory disk that loses unsynced
//! writes, and the application's snapshots.
//!
//! - [`Power`]: the power supply of one incarnation. It can fail at any crash point, and it also
//!   controls the disk's latency and free space.
//! - [`Image`]: the stored data of a node that is not running. [`FileDamage`] corrupts it.
//! - [`Storage`]: the open storage of a running node.
//! - [`StateFiles`]: the files of the states that survive a restart.
//! - [`StoredFile`]: the contents of any file of a running node.
//! - [`GroupDisk`], [`ObservedLog`]: the snapshot and the log of one group.

mod files;
mod group;
mod image;
mod log;
mod power;
#[expect(dead_code, reason = "only the log store's tests use some methods")]
#[path = "../../../../storage/src/disk/simulated.rs"]
mod simulated;
mod states;
mod storage;
mod volume;

use quicraft_manager::storage::internal::simulation::{Disk, DiskFile};
use quicraft_tests::lock;

pub use self::files::{StoredFile, files_in};
pub use self::group::{DiskView, GroupDisk};
pub use self::image::{FileDamage, Image};
pub use self::log::ObservedLog;
pub use self::power::{Power, SyncTime};
pub use self::states::{StateFile, StateFiles};
pub use self::storage::{Storage, Tail};
