//! Tests of zones in `kv`.
