//! Launches brokers on the local machine, for `dev --zones`, benchmarks, the fault matrix and the
//! system tests.
//!
//! - [`BrokerConfig`] and [`Member`] build the command line of a broker, [`PortAllocator`] finds its
//!   ports, and [`BrokerProcess`] starts, awaits, signals and stops it. The system tests use these
//!   parts directly, because they also run brokers in namespaces.
//! - [`LocalCluster`] combines them into one broker per zone in a [`ClusterDirectory`].
//! - [`TemporaryCluster`] is a local cluster whose data is removed afterward.
//! - [`setup`] writes the files of a cluster on other machines.
//!
//! The crate knows a broker only by its command line and its HTTP API, and does not link it.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod certificates;
mod config;
pub mod demo;
mod directory;
mod local;
mod ports;
mod process;
mod programs;
mod secret;
pub mod security;
pub mod setup;
mod status;
mod temporary;

pub use config::{BrokerConfig, Member, Mode, PeerListener};
pub use directory::ClusterDirectory;
pub use local::{BrokerInfo, ExitedBroker, LocalCluster, LocalClusterOptions, PROXIED_HOST};
pub use ports::{PortAllocator, Ports};
pub use process::{BrokerProcess, remove_settings_from_environment};
pub use programs::{CORELOG_VARIABLE, find_corelog, find_program};
pub use rustix::process::Signal;
pub use secret::random_hex;
pub use status::accepts_login;
pub use temporary::{TemporaryCluster, TemporaryClusterOptions, TemporaryDirectory, device_of};
