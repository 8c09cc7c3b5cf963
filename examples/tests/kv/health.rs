//! Tests of health checks and resource limits in `kv`.
