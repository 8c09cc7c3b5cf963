//! Tests of backups, restores and recovery. They run real `kv` processes.

mod files;
mod majority;
mod restore;
