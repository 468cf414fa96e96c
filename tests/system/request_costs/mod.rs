//! A request costs what it sends or what it is charged.
//!
//! The broker counts its allocations and its work (`shard/runtime/src/cost.rs`), so the results do
//! not depend on the speed of the machine.

mod http;
mod http_bodies;
mod http_resources;
mod kafka;
mod listings;
mod readers;
pub mod records;

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use bytes::Bytes;
use corelog_harness::access::Access;
use corelog_harness::scratch::Scratch;
use corelog_wire::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, SyncGroupRequest,
    SyncGroupRequestAssignment,
};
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

/// The number of requests that a client sends without waiting for a response.
pub const PIPELINED_REQUESTS: usize = 64;

/// The memory and the disk space of a log that is in use, which the tenant's `partitions` quota bounds.
const LOG_BYTES: u64 = 8 << 10;
const LOG_STORED_BYTES: u64 = 100 << 10;

/// What the broker used while it handled some requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The peak of the live heap bytes, above their level at the start.
    pub peak_bytes: u64,
    /// All heap bytes allocated, including those freed again.
    pub allocated_bytes: u64,
    /// The most work units in one uninterrupted poll.
    pub poll_work_max: u64,
    /// The growth of the data directory, without the fixed space of each log.
    pub stored_bytes: u64,
}

impl Cost {
    /// Deducts the fixed memory of `count` logs that the request may use for the first time.
    pub fn without_logs(self, count: usize) -> Self {
        let count = count as u64;
        Self {
            peak_bytes: self.peak_bytes.saturating_sub(count * LOG_BYTES),
            ..self
        }
    }

    /// Checks that the cost is proportional to the size of the request.
    pub fn check(self, request_bytes: usize) -> Result<(), String> {
        self.check_charged(request_bytes, 0)
    }

    /// Checks that no poll did more work for pipelined requests than it may do for one of `request_bytes`.
    pub fn check_pipelined(self, request_bytes: usize) -> Result<(), String> {
        let polls = Self {
            poll_work_max: self.poll_work_max,
            ..Self::default()
        };
        polls.check(request_bytes)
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

impl Counter {
    fn read(self, counters: &File) -> i64 {
        let mut bytes = [0; 8];
        counters.read_exact_at(&mut bytes, self as u64).unwrap();
        i64::from_ne_bytes(bytes)
    }

    fn write(self, counters: &File, value: i64) {
        let bytes = value.to_ne_bytes();
        counters.write_all_at(&bytes, self as u64).unwrap();
    }
}

/// What a broker had used before a measurement.
struct Baseline {
    stored_bytes: u64,
    live_bytes: i64,
    allocated_bytes: i64,
}

/// A broker with one core that counts its costs.
pub struct Fixture {
    pub secured: Secured,
    /// The index of the broker to which HTTP requests are sent.
    pub entry: usize,
    /// Those of the first broker, or of all.
    counters: Vec<File>,
    directory: Scratch,
}

impl Fixture {
    pub fn start() -> Self {
        Self::start_with(Setup::standalone())
    }

    /// Starts a broker with the flags of `setup`.
    pub fn start_with(setup: Setup) -> Self {
        Self::start_with_budget(setup, BUDGET_BYTES)
    }

    fn start_with_budget(setup: Setup, budget_bytes: u64) -> Self {
        let directory = Scratch::new("corelog-costs").unwrap();
        let path = directory.path().join("counters");
        let secured = setup
            .cores(1)
            .flag("--memory-bytes-per-core", budget_bytes)
            .flag("--cost-file", path.display())
            .start();
        Self::populate(secured, directory)
    }

    /// Starts the brokers of `setup`. Only the first counts its costs.
    pub fn start_cluster(setup: Setup) -> Self {
        let directory = Scratch::new("corelog-costs").unwrap();
        let path = directory.path().join("counters");
        let mut secured = Self::start_brokers(setup);
        let broker = &mut secured.cluster.brokers[0];
        broker.stop().unwrap();
        broker.set_argument("--cost-file", path.to_str().unwrap());
        broker.restart().unwrap();
        secured.cluster.wait_fully_replicated().unwrap();
        Self::populate(secured, directory)
    }

    /// Starts the brokers of `setup`, which all count their costs. [`Self::entry`] is not the controller
    /// and leads no partition, so it forwards every request.
    pub fn start_forwarding(setup: Setup) -> Self {
        let directory = Scratch::new("corelog-costs").unwrap();
        let paths =
            ["counters", "counters-2", "counters-3"].map(|name| directory.path().join(name));
        let mut secured = Self::start_brokers(setup);
        for (index, path) in paths.iter().enumerate() {
            let broker = &mut secured.cluster.brokers[index];
            broker.stop().unwrap();
            broker.set_argument("--cost-file", path.to_str().unwrap());
            broker.restart().unwrap();
            secured.cluster.wait_fully_replicated().unwrap();
        }
        let entry = (secured.cluster.controller_index().unwrap() + 1) % paths.len();
        let cordon = json!({ "change": "cordon", "broker": entry + 1 });
        secured.change("POST", "/v1/cluster/changes", &cordon);
        let open = |path| OpenOptions::new().read(true).write(true).open(path);
        Self {
            entry,
            counters: paths.map(|path| open(path).unwrap()).into(),
            ..Self::populate(secured, directory)
        }
    }

    /// After a handover, the coordinators would return to a restarted broker in the middle of a test.
    fn start_brokers(setup: Setup) -> Secured {
        setup
            .flag("--memory-bytes-per-core", BUDGET_BYTES)
            .flag("--shutdown-handover-ms", "0")
            .start()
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
            entry: 0,
            counters: vec![counters.unwrap()],
            directory,
        }
    }

    /// Starts the stopped broker again, with new counters.
    pub fn restart(&mut self) {
        let path = self.directory.path().join("counters");
        fs::remove_file(&path).unwrap();
        self.secured.cluster.brokers[0].restart().unwrap();
        let counters = OpenOptions::new().read(true).write(true).open(path);
        self.counters[0] = counters.unwrap();
    }

    pub fn admin(&self) -> Access {
        self.secured.user(ADMIN)
    }

    pub fn nobody(&self) -> Access {
        self.secured.user(NOBODY)
    }

    /// Forms a stable classic group with one member.
    pub fn form_group(
        &self,
        group: &str,
        subscription: Bytes,
        assignment: Bytes,
    ) -> JoinGroupResponse {
        let mut kafka = self.secured.kafka(0, &self.admin());
        let join = JoinGroupRequest {
            group_id: group.into(),
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "custom".into(),
                metadata: subscription,
            }],
            ..JoinGroupRequest::default()
        };
        let joined = kafka.request(&join, 3).unwrap();
        let sync = SyncGroupRequest {
            group_id: group.into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments: vec![SyncGroupRequestAssignment {
                member_id: joined.member_id.clone(),
                assignment,
            }],
            ..SyncGroupRequest::default()
        };
        assert!(kafka.request(&sync, 2).unwrap().error_code.is_none());
        joined
    }

    /// Runs `send`, which must wait for its responses, and returns the most that a broker used meanwhile.
    pub fn measure<T>(&self, send: impl FnOnce() -> T) -> (T, Cost) {
        let stored = |index| disk_usage(&self.secured.broker(index).data_directory());
        let mut baselines = Vec::new();
        for (index, counters) in self.counters.iter().enumerate() {
            let baseline = Baseline {
                stored_bytes: stored(index),
                live_bytes: Counter::LiveBytes.read(counters),
                allocated_bytes: Counter::AllocatedBytes.read(counters),
            };
            Counter::PeakBytes.write(counters, baseline.live_bytes);
            Counter::PollWorkMax.write(counters, 0);
            baselines.push(baseline);
        }
        let output = send();
        let mut cost = Cost::default();
        for (index, (counters, before)) in self.counters.iter().zip(baselines).enumerate() {
            // A poll is counted when it ends, which can be after it has sent the response. The only
            // core cannot respond to another request before that.
            let mut probe = self.secured.http(index, &self.secured.anonymous());
            probe.request("GET", "/health/live", b"").unwrap();
            let peak_bytes = (Counter::PeakBytes.read(counters) - before.live_bytes).max(0);
            let allocated_bytes = Counter::AllocatedBytes.read(counters) - before.allocated_bytes;
            let poll_work = Counter::PollWorkMax.read(counters);
            let stored_bytes = stored(index).saturating_sub(before.stored_bytes);
            cost = Cost {
                peak_bytes: cost.peak_bytes.max(peak_bytes as u64),
                allocated_bytes: cost.allocated_bytes.max(allocated_bytes as u64),
                poll_work_max: cost.poll_work_max.max(poll_work as u64),
                stored_bytes: cost.stored_bytes.max(stored_bytes),
            };
        }
        (output, cost)
    }
}

/// The bytes allocated to the files below `path`. Files that vanish meanwhile count as empty.
///
/// The fixed space of each log is left out, because an earlier request's logs may allocate it in the background.
fn disk_usage(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else {
        return fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    };
    let bytes: u64 = entries
        .flatten()
        .map(|entry| disk_usage(&entry.path()))
        .sum();
    let is_log = path
        .ancestors()
        .nth(2)
        .is_some_and(|directory| directory.ends_with("topics"));
    if is_log {
        bytes.saturating_sub(LOG_STORED_BYTES)
    } else {
        bytes
    }
}

#[test]
fn meter_counts_a_publish_and_its_readers() {
    let fixture = Fixture::start();
    let batch = corelog_steps::security::batch(900, 1_000);
    let batch_bytes = batch.len();
    let mut kafka = fixture.secured.kafka(0, &fixture.admin());
    let (response, cost) = fixture.measure(|| kafka.produce(TOPIC, 0, batch).unwrap());
    assert!(response.error_code.is_none(), "{response:?}");
    assert!(cost.allocated_bytes >= batch_bytes as u64, "{cost:?}");
    assert!(cost.peak_bytes > 0 && cost.poll_work_max > 0, "{cost:?}");
    cost.check(batch_bytes).unwrap();
    fixture.read_back();
}
