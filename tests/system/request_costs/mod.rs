//! A request costs what it sends or what it is charged.
//!
//! The broker counts its allocations and its work (`shard/runtime/src/cost.rs`), so the results do
//! not depend on the speed of the machine.

mod http;
mod http_bodies;
mod kafka;
mod readers;
pub mod records;

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use corelog_tests::access::Access;
use corelog_tests::scratch::Scratch;
use serde_json::json;

use crate::security::{Secured, Setup};

pub const TENANT: &str = "shop";
/// The admin of [`TENANT`].
pub const ADMIN: &str = "shop-admin";
/// A user of [`TENANT`] without ACLs.
pub const NOBODY: &str = "nobody";
/// A topic with one partition.
pub const TOPIC: &str = "orders";
/// A consumer group that has committed offset 0 of [`TOPIC`].
pub const GROUP: &str = "billing";

/// The memory budget of the broker's only core.
pub const BUDGET_BYTES: u64 = 256 << 20;

/// Memory that any request may use, for buffers of a fixed size.
const FIXED_BYTES: u64 = 8 << 20;
/// Memory that a request may use for each byte that it sends.
const BYTES_PER_BYTE: u64 = 32;
/// Work units that any poll may perform. A request may add one for each byte that it sends.
const FIXED_WORK: u64 = 200_000;
/// Disk space that any request may use, for preallocation and new files.
const FIXED_STORED_BYTES: u64 = 32 << 20;

/// What the broker used while it handled some requests.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The peak of the live heap bytes, above their level at the start.
    pub peak_bytes: u64,
    /// All heap bytes allocated, including those freed again.
    pub allocated_bytes: u64,
    /// The most work units in one uninterrupted poll.
    pub poll_work_max: u64,
    /// The growth of the data directory.
    pub stored_bytes: u64,
}

impl Cost {
    /// Checks that the cost is proportional to the size of the request.
    pub fn check(self, request_bytes: usize) -> Result<(), String> {
        self.check_charged(request_bytes, 0)
    }

    /// Like [`Self::check`], for a request that may also reserve `charged_bytes` from the tenant's budget.
    pub fn check_charged(self, request_bytes: usize, charged_bytes: u64) -> Result<(), String> {
        let proportional = BYTES_PER_BYTE * request_bytes as u64 + charged_bytes;
        let memory_max = FIXED_BYTES + proportional;
        let work_max = FIXED_WORK + request_bytes as u64 + charged_bytes / 1024;
        let stored_max = FIXED_STORED_BYTES + proportional;
        for (name, used, allowed) in [
            ("peak_bytes", self.peak_bytes, memory_max),
            ("allocated_bytes", self.allocated_bytes, 8 * memory_max),
            ("poll_work_max", self.poll_work_max, work_max),
            ("stored_bytes", self.stored_bytes, stored_max),
        ] {
            if used > allowed {
                return Err(format!(
                    "{name} exceeds {allowed} for a request of {request_bytes} bytes: {self:?}"
                ));
            }
        }
        Ok(())
    }
}

/// The positions of the counters in the broker's file.
#[derive(Clone, Copy)]
enum Counter {
    LiveBytes = 0,
    AllocatedBytes = 8,
    PeakBytes = 16,
    PollWorkMax = 24,
}

/// A broker with one core that counts its costs.
pub struct Fixture {
    pub secured: Secured,
    counters: File,
    directory: Scratch,
}

impl Fixture {
    pub fn start() -> Self {
        Self::start_with(Setup::standalone())
    }

    /// Starts a broker with the flags of `setup`.
    pub fn start_with(setup: Setup) -> Self {
        let directory = Scratch::new("corelog-costs").unwrap();
        let path = directory.path().join("counters");
        let secured = setup
            .cores(1)
            .flag("--memory-bytes-per-core", BUDGET_BYTES)
            .flag("--cost-file", path.display())
            .start();
        Self::populate(secured, directory)
    }

    /// Starts the brokers of `setup`. Only the first counts its costs.
    pub fn start_cluster(setup: Setup) -> Self {
        let directory = Scratch::new("corelog-costs").unwrap();
        let path = directory.path().join("counters");
        let mut secured = setup.flag("--memory-bytes-per-core", BUDGET_BYTES).start();
        let broker = &mut secured.cluster.brokers[0];
        broker.stop().unwrap();
        broker.set_argument("--cost-file", path.to_str().unwrap());
        broker.restart().unwrap();
        secured.cluster.wait_fully_replicated().unwrap();
        Self::populate(secured, directory)
    }

    fn populate(secured: Secured, directory: Scratch) -> Self {
        let path = directory.path().join("counters");
        secured.create_tenant(TENANT);
        secured.create_user(TENANT, ADMIN, "admin");
        secured.create_user(TENANT, NOBODY, "user");
        secured.create_topic(ADMIN, TOPIC, 1);
        let commit = json!({ "topic": TOPIC, "offsets": [{ "partition": 0, "offset": 0 }] });
        let route = format!("/v1/groups/{GROUP}/offsets:commit");
        secured.call(ADMIN, "POST", &route, &commit);
        let counters = OpenOptions::new().read(true).write(true).open(path);
        Self {
            secured,
            counters: counters.unwrap(),
            directory,
        }
    }

    /// Starts the stopped broker again, with new counters.
    pub fn restart(&mut self) {
        let path = self.directory.path().join("counters");
        fs::remove_file(&path).unwrap();
        self.secured.cluster.brokers[0].restart().unwrap();
        let counters = OpenOptions::new().read(true).write(true).open(path);
        self.counters = counters.unwrap();
    }

    pub fn admin(&self) -> Access {
        self.secured.user(ADMIN)
    }

    pub fn nobody(&self) -> Access {
        self.secured.user(NOBODY)
    }

    /// Runs `send`, which must wait for its responses, and returns what the broker used meanwhile.
    pub fn measure<T>(&self, send: impl FnOnce() -> T) -> (T, Cost) {
        let data_directory = self.secured.broker(0).data_directory();
        let stored_before = disk_usage(&data_directory);
        let live_before = self.read(Counter::LiveBytes);
        let allocated_before = self.read(Counter::AllocatedBytes);
        self.write(Counter::PeakBytes, live_before);
        self.write(Counter::PollWorkMax, 0);
        let output = send();
        // A poll is counted when it ends, which can be after it has sent the response. The only
        // core cannot respond to another request before that.
        let mut probe = self.secured.http(0, &self.secured.anonymous());
        probe.request("GET", "/health/live", b"").unwrap();
        let cost = Cost {
            peak_bytes: (self.read(Counter::PeakBytes) - live_before).max(0) as u64,
            allocated_bytes: (self.read(Counter::AllocatedBytes) - allocated_before) as u64,
            poll_work_max: self.read(Counter::PollWorkMax) as u64,
            stored_bytes: disk_usage(&data_directory).saturating_sub(stored_before),
        };
        (output, cost)
    }

    fn read(&self, counter: Counter) -> i64 {
        let mut bytes = [0; 8];
        let read = self.counters.read_exact_at(&mut bytes, counter as u64);
        read.unwrap();
        i64::from_ne_bytes(bytes)
    }

    fn write(&self, counter: Counter, value: i64) {
        let bytes = value.to_ne_bytes();
        self.counters.write_all_at(&bytes, counter as u64).unwrap();
    }
}

/// The bytes allocated to the files below `path`. Files that vanish meanwhile count as empty.
fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| disk_usage(&entry.path()))
            .sum(),
        Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512),
    }
}

#[test]
fn meter_counts_a_publish_and_its_readers() {
    let fixture = Fixture::start();
    let batch = crate::security::batch(900, 1_000);
    let batch_bytes = batch.len();
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    let (response, cost) = fixture.measure(|| kafka.produce(TOPIC, 0, batch).unwrap());
    assert!(response.error_code.is_none(), "{response:?}");
    assert!(cost.allocated_bytes >= batch_bytes as u64, "{cost:?}");
    assert!(cost.peak_bytes > 0 && cost.poll_work_max > 0, "{cost:?}");
    cost.check(batch_bytes).unwrap();
    fixture.read_back();
}
