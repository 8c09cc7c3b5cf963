//! Runs `kv` and etcd as three processes on loopback, and puts them under load.

pub(crate) mod etcd;
pub(crate) mod footprint;
mod http2;
pub(crate) mod kv;
pub(crate) mod load;
