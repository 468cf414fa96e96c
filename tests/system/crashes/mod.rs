//! Acknowledged writes must survive crashes at random times under load: SIGKILL, and power loss,
//! which also discards unsynced data. Full, read-only or corrupt disks and malformed requests must
//! not affect unrelated operations.
//!
//! `CORELOG_CRASHES` sets the number of kills and of power cuts (default 30). `CORELOG_SEED` seeds
//! their timing.

mod damaged_disks;
mod durability;
mod lost_files;
mod malformed_frames;
mod resource_limits;
mod restarts;

use std::fs;

use corelog_harness::broker::{Broker, Options};
use corelog_harness::http::Connection;
use corelog_harness::message_api;
use corelog_harness::power_cut::{self, PowerCut};
use corelog_harness::scratch::Scratch;

/// A power-cut file system in a scratch directory. It is unmounted before the directory is removed.
struct Disk {
    power: Option<PowerCut>,
    scratch: Scratch,
}

impl Disk {
    fn new(options: power_cut::Options) -> Self {
        let scratch = Scratch::new("crashes").unwrap();
        let mount_point = scratch.path().join("mount");
        fs::create_dir(&mount_point).unwrap();
        let power = PowerCut::mount(&mount_point, options).unwrap();
        Self {
            power: Some(power),
            scratch,
        }
    }

    fn power(&self) -> &PowerCut {
        self.power.as_ref().unwrap()
    }

    fn start_broker(&self) -> Broker {
        self.start_broker_with(Options::default())
    }

    fn start_broker_with(&self, options: Options) -> Broker {
        let data_directory = Some(self.scratch.path().join("mount/data"));
        Broker::start(Options {
            data_directory,
            ..options
        })
        .unwrap()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(self.power.take());
    }
}

/// Fetches up to 10 messages for `group` and returns their count.
fn fetch_count(http: &mut Connection, group: &str, topic: &str) -> usize {
    message_api::fetch(http, group, topic, 10, 1_000)
        .unwrap()
        .len()
}
