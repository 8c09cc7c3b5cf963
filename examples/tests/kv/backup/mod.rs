//! Tests of backups, restores and recovery, and of the runbook. They run real `kv` processes.
#![cfg(unix)]

mod client;
mod copies;
mod files;
mod majority;
mod nodes;
mod restore;
mod runbook;
