//! Tests of the whole store: crashes, corruption and concurrent groups.

mod crashes;
mod damage;
mod erasure;
mod model;
#[cfg(unix)]
mod presence;
mod together;
mod typed;
mod wakeups;
