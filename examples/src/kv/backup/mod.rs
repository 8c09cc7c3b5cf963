//! The backup, restore and recovery commands of `kv`.
