//! Tests of single cores and small clusters, with in-memory disks and network.
#![allow(clippy::unwrap_used, clippy::panic)]

mod appends;
mod catch_up;
mod cluster;
mod compaction;
mod corruption;
mod delete_records;
mod elections;
mod groups;
mod harness;
mod large_batches;
mod health;
mod lookups;
mod repair;
mod min_insync;
mod producers;
mod random_cluster;
mod readahead;
mod cache_eviction;
mod replication;
mod resets;
mod shutdown;
mod payloads;
mod tiering;
mod transactions;
mod leadership;
