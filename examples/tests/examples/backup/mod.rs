//! Tests of backups, restores and recovery, and of the runbook. They run real `kv` processes.

mod files;
mod majority;
mod restore;
pub(crate) mod runbook;
