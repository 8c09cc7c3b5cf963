//! Tests of partial partitions.
