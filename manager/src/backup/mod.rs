//! Backs up a running cluster, and restores a backup as a new cluster.
