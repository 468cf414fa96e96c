//! Cores on disks in memory: one by itself, or several with a network between them.
#![allow(clippy::unwrap_used, clippy::panic)]

mod appends;
mod catching_up;
mod cluster;
mod damage;
mod deleting;
mod elections;
mod groups;
mod harness;
mod large_batches;
mod health;
mod look_ups;
mod mending;
mod min_insync;
mod producers;
mod random_cluster;
mod reading_ahead;
mod remembering;
mod replication;
mod serving;
