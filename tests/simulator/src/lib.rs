//! Deterministic simulator. Runs the real core states and controllers of one, three or four brokers
//! on virtual disks, clocks and a virtual network. Only metadata consensus is replaced by a model
//! ([`cluster::consensus`]). The seed determines the workload and the faults, so a [`Run`] replays
//! exactly until the engine or the simulator changes.
//!
//! Most runs enable a random subset of the [`features`] on one topic.
//!
//! A run has two phases. The safety phase follows a script ([`cluster::scenarios`]) or injects
//! random [`cluster::faults`]:
//!
//! - process kills between any two effects, power loss and clean shutdowns;
//! - torn and reordered writes, full, failing and corrupted disks, and clock steps;
//! - with one broker: lost and misdirected writes, failed reads, and topic changes;
//! - with several brokers: lost, delayed, duplicated and reordered messages, network partitions,
//!   pauses, stalled and wiped disks, clock drift, controller failovers and replica moves.
//!
//! [`cluster::fault_budget`] limits the data that faults destroy. In the liveness phase faults
//! stop, one of several brokers may stay down, and the cluster must recover in bounded time.
//!
//! [`cluster::invariants`] inspects replicas after every step. [`ledger`] and [`group_ledger`] check
//! responses to clients, [`cluster::delivery`] checks share groups, [`cluster::objects`] checks the
//! object store, and [`cluster::transactions`] checks transactions and compaction.
//! [`cluster::scenarios::weeks`] checks over weeks of virtual time that retention waits for groups.
//! [`mutants`] verify that these checkers detect defects.

pub mod batches;
pub mod cluster;
#[path = "../../../engine/log/src/tests/disk.rs"]
pub mod disk;
pub mod features;
pub mod group_ledger;
pub mod ledger;
pub mod mutants;
mod producer_state;
#[path = "../../../engine/log/src/tests/rng.rs"]
pub mod rng;
mod runner;
pub mod trace;
pub mod volume;

pub use corelog_delivery_checker::violation;
pub use runner::{INVARIANT_NO_PANIC, Outcome, Run, Workload, find_violation, search};
