//! Measures the cost of replication on the leader's core: the time and allocations in
//! `CoreState::step` per published batch with two followers, summed over all events from request to
//! response.
//!
//! `cargo run --release -p corelog-simulator --example replicated_publish -- 200000` (batches)
//!
//! Three single-core brokers exchange messages in memory. Disk operations complete immediately and
//! store nothing.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_engine::batch_validation::VerifiedBatches;
use corelog_engine::controller::{BrokerStart, initialize_log, start_broker};
use corelog_engine::core_state::{CoreSettings, CoreState};
use corelog_engine::disk::{DiskReply, DiskRequest};
use corelog_engine::effect::{Effect, Effects, Event};
use corelog_engine::ids::{
    BrokerId, CoreIndex, IncarnationId, LogId, PartitionId, PartitionIndex, TopicId,
};
use corelog_engine::log::IssuedRequest;
use corelog_engine::metadata::{
    Image, LeaderAssigned, Leadership, MetadataRecord, PartitionAssignment, Partitioner,
    ReplicaAssignment, TopicCreated, TopicSettings,
};
use corelog_engine::partition::protocol::ReplicaReport;
use corelog_engine::request::{Publish, Request, RequestId, Response};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_engine::time::{Monotonic, Now, Wall};

/// Counts allocations per thread.
struct CountingAllocator;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: every call is forwarded unchanged to the system allocator.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from the same allocator with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const PARTITION: PartitionId = PartitionId {
    topic: TopicId([7; 16]),
    partition: PartitionIndex(0),
};
const LEADER: u32 = 1;

struct Cluster {
    cores: Vec<CoreState>,
    image: Image,
    pending_events: VecDeque<(u32, Event)>,
    started_at: Instant,
    leader_time: Duration,
    leader_allocations: u64,
    leader_events: u64,
    acknowledged: u64,
}

fn broker_log_id(broker: u32) -> LogId {
    LogId([broker as u8; 16])
}

impl Cluster {
    fn new() -> Self {
        let mut image = Image::new();
        let incarnation = |broker: u32| IncarnationId([broker as u8; 16]);
        for broker in 1..=3 {
            let start = BrokerStart {
                broker: BrokerId(broker),
                incarnation: incarnation(broker),
                zone: broker.to_string(),
                cores: 1,
                addresses: Vec::new(),
            };
            for record in start_broker(&image, &start).unwrap() {
                image.apply(&record).unwrap();
            }
        }
        let mut cluster = Self {
            cores: Vec::new(),
            image,
            pending_events: VecDeque::new(),
            started_at: Instant::now(),
            leader_time: Duration::ZERO,
            leader_allocations: 0,
            leader_events: 0,
            acknowledged: 0,
        };
        for broker in 1..=3 {
            let mut settings = CoreSettings::new(BrokerId(broker), CoreIndex(0));
            settings.incarnation = incarnation(broker);
            let mut effects = Effects::new();
            let core = CoreState::new(settings, cluster.image.clone(), cluster.now(), &mut effects);
            cluster.cores.push(core);
            cluster.apply_effects(broker, effects);
        }
        cluster.commit(MetadataRecord::TopicCreated(TopicCreated {
            topic: PARTITION.topic,
            tenant: DEFAULT_TENANT.to_owned(),
            tenant_id: None,
            name: "orders".to_owned(),
            partitioner: Partitioner::Murmur2,
            slots: 64,
            internal: false,
            settings: TopicSettings::default(),
            partitions: vec![PartitionAssignment {
                leader: BrokerId(LEADER),
                replicas: (1..=3)
                    .map(|broker| ReplicaAssignment {
                        broker: BrokerId(broker),
                        log_id: broker_log_id(broker),
                        core: CoreIndex(0),
                    })
                    .collect(),
            }],
        }));
        cluster.run();
        cluster
    }

    fn now(&self) -> Now {
        let us = self.started_at.elapsed().as_micros() as u64 + 1_000_000_000;
        Now {
            monotonic: Monotonic(us),
            wall: Wall(us / 1_000),
        }
    }

    /// Commits a metadata record and delivers it to all brokers.
    fn commit(&mut self, record: MetadataRecord) {
        if self.image.apply(&record).is_ok() {
            for broker in 1..=3 {
                let event = Event::Metadata(record.clone());
                self.pending_events.push_back((broker, event));
            }
        }
    }

    fn run(&mut self) {
        while let Some((broker, event)) = self.pending_events.pop_front() {
            let now = self.now();
            let mut effects = Effects::new();
            let before = ALLOCATIONS.get();
            let started_at = Instant::now();
            self.cores[broker as usize - 1].step(event, now, &mut effects);
            if broker == LEADER {
                self.leader_time += started_at.elapsed();
                self.leader_allocations += ALLOCATIONS.get() - before;
                self.leader_events += 1;
            }
            self.apply_effects(broker, effects);
        }
    }

    fn apply_effects(&mut self, broker: u32, mut effects: Effects) {
        for effect in effects.drain() {
            match effect {
                Effect::Disk(IssuedRequest {
                    operation, request, ..
                }) => {
                    let reply = match request {
                        DiskRequest::List { .. } => DiskReply::Files(None),
                        DiskRequest::Read { .. } => {
                            panic!("unexpected read from the stub disk: {request:?}")
                        }
                        _ => DiskReply::Done,
                    };
                    let result = Ok(reply);
                    let done = Event::Disk { operation, result };
                    self.pending_events.push_back((broker, done));
                }
                Effect::Reply { response, .. } => {
                    assert!(
                        matches!(response, Ok(Response::Published(_))),
                        "{response:?}"
                    );
                    self.acknowledged += 1;
                }
                Effect::Propose(MetadataRecord::LogInitialized {
                    partition,
                    log_id,
                    creator,
                }) => {
                    let records =
                        initialize_log(&self.image, partition, log_id, creator).unwrap_or_default();
                    records.into_iter().for_each(|record| self.commit(record));
                }
                Effect::Propose(record) => self.commit(record),
                Effect::Send {
                    broker: to,
                    message,
                    ..
                } => self.pending_events.push_back((to.0, Event::Peer(message))),
                Effect::ReportToController(partition, log_id, report) => {
                    self.handle_report(partition, log_id, &report);
                }
                Effect::Report(_)
                | Effect::Store { .. }
                | Effect::Call { .. }
                | Effect::CreateDeadLetterTopic(_) => {}
            }
        }
    }

    /// Stands in for the controller: elects [`LEADER`] as soon as its promise arrives.
    fn handle_report(&mut self, partition: PartitionId, log_id: LogId, report: &ReplicaReport) {
        match report {
            ReplicaReport::Promised(promised) if log_id == broker_log_id(LEADER) => {
                let metadata = self.image.partition(partition).unwrap();
                if metadata.leadership == Leadership::Vacant {
                    let assignment = LeaderAssigned {
                        partition,
                        epoch: promised.epoch,
                        broker: BrokerId(LEADER),
                        log_id,
                        incarnation: promised.incarnation,
                        without_promises: false,
                    };
                    self.commit(MetadataRecord::LeadersAssigned(vec![assignment]));
                }
            }
            ReplicaReport::Established { epoch } => {
                let established = vec![(partition, *epoch)];
                self.commit(MetadataRecord::EpochsEstablished(established));
            }
            _ => {}
        }
    }

    fn publish(&mut self, id: u64, batch: Bytes) {
        let request = Request::Publish(Publish {
            partition: PARTITION,
            batches: VerifiedBatches::from_internal(batch),
            leader_epoch: None,
            deadline: Monotonic(u64::MAX),
            follows_rejected: false,
            ignores_min_insync: false,
            transaction: None,
            serial: None,
            key_check: None,
        });
        let id = RequestId(id);
        self.pending_events
            .push_back((LEADER, Event::Request { id, request }));
    }
}

fn batch(bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = vec![7; 1_000];
    for _ in 0..bytes / value.len() {
        builder.append(1_000, None, Some(&value), &[]).unwrap();
    }
    builder.build().unwrap().freeze()
}

fn main() {
    let argument = std::env::args().nth(1);
    let batches = argument.and_then(|count| count.parse().ok());
    let batches: u64 = batches.unwrap_or(200_000);
    for (bytes, in_flight) in [(1_000, 1), (1_000, 16), (100_000, 4)] {
        let mut cluster = Cluster::new();
        let batch = batch(bytes);
        let mut id = 0;
        let mut measure = |cluster: &mut Cluster, batches: u64| {
            (cluster.leader_time, cluster.leader_allocations) = (Duration::ZERO, 0);
            (cluster.leader_events, cluster.acknowledged) = (0, 0);
            for _ in 0..batches / in_flight {
                for _ in 0..in_flight {
                    id += 1;
                    cluster.publish(id, batch.clone());
                }
                cluster.run();
            }
        };
        measure(&mut cluster, batches / 10);
        measure(&mut cluster, batches);
        let acknowledged = cluster.acknowledged;
        assert_eq!(acknowledged, batches / in_flight * in_flight);
        println!(
            "{bytes} bytes, {in_flight} in flight: {} ns, {:.1} allocations, {:.1} events per batch",
            cluster.leader_time.as_nanos() as u64 / acknowledged,
            cluster.leader_allocations as f64 / acknowledged as f64,
            cluster.leader_events as f64 / acknowledged as f64
        );
    }
}
