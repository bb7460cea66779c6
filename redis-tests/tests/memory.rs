//! Memory limits of nodes and clusters. `make test-cluster` runs this suite, because it needs an
//! optimized binary.

mod bound;
mod buffers;
mod cluster_eviction;
mod compression;
mod maxmemory;
mod own_work;
mod peaks;
mod property;
mod support;
