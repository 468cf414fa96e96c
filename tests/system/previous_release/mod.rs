//! Upgrades from the real 0.2.0, which `tests/install DIRECTORY previous-release` builds.

mod upgrade;
mod workers;

use std::path::{Path, PathBuf};

use corelog_harness::broker::{Broker, binary};

/// A file of the installed release:
///
/// - `source/` is its checkout.
/// - `corelog` and `exactly_once` are its own builds.
/// - `examples/` has its Rust examples, compiled with the client of the current commit.
/// - `clients/bin/` has the launchers of its other examples.
pub fn file(name: &str) -> PathBuf {
    Path::new(&std::env::var_os("CORELOG_PREVIOUS_RELEASE").unwrap()).join(name)
}

/// Restarts a broker with the version under test.
pub fn upgrade(broker: &mut Broker) {
    assert!(broker.stop().unwrap().success());
    broker.set_program(binary().unwrap());
    broker.restart().unwrap();
}
