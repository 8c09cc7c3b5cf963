//! Tests of backup, restore and recovery in `kv`.
