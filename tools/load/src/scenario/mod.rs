//! The verified workload. `bench run`, `bench acceptance`, the fault matrix and the crash and failover tests all run a
//! [`Scenario`](corelog_analysis::scenario::Scenario) with it, and get the same report.
//!
//! Producers and consumers run on the threads of [`crate::generators`], and note what they observe in a
//! [`Ledger`](corelog_tuning::workload::Ledger). A [`Runner`] sets their rates, collects the ledger and judges it.
//! There are three ways to drive it:
//!
//! - [`run`] follows the phases and events of the scenario.
//! - The fault matrix calls the runner between the steps of its faults.
//! - Tests that block use [`Background`].

mod audit;
mod background;
mod brokers;
mod consumer;
mod http;
mod load;
mod phases;
mod process_usage;
mod producer;
mod records;
mod retention;
mod runner;
mod setup;
mod slow_disk;
mod zone;

pub use self::background::Background;
pub(crate) use self::load::ScenarioLoad;
pub use self::runner::{Runner, RunningCluster};
pub use self::setup::{RunOptions, new_topic, run};
pub use self::zone::ZoneCommands;
