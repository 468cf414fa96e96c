//! What the replication protocol costs a leader's core: nanoseconds and allocations of `CoreState::step` for one
//! published batch with two followers, from the request to the answer, all events of it together.
//!
//! `cargo run --release -p corelog-tests --example replicated_publish -- 200000` (batches)
//!
//! Three cores, each of its own broker, speak directly; disks answer at once and keep nothing.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_engine::core_state::{CoreSettings, CoreState};
use corelog_engine::disk::{DiskReply, DiskRequest};
use corelog_engine::effect::{Effect, Effects, Event};
use corelog_engine::identity::{
    BrokerId, CoreIndex, LogId, PartitionId, PartitionIndex, ProcessId, TopicId,
};
use corelog_engine::metadata::decisions::{BrokerStart, begin_log, start_broker};
use corelog_engine::metadata::{
    DEFAULT_TENANT, Image, LeaderAppointed, MetadataRecord, Office, PartitionAssignment,
    Partitioner, ReplicaAssignment, TopicCreated, TopicSettings,
};
use corelog_engine::publish::VerifiedBatches;
use corelog_engine::replication::ReplicaReport;
use corelog_engine::request::{Publish, Request, RequestId, Response};
use corelog_engine::time::{Monotonic, Now, Wall};

/// Counts what this thread allocates.
struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: every call goes to the system's allocator as it came.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from the same allocator with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const PARTITION: PartitionId = PartitionId {
    topic: TopicId([7; 16]),
    partition: PartitionIndex(0),
};
const LEADER: u32 = 1;

struct Cluster {
    cores: Vec<CoreState>,
    image: Image,
    coming: VecDeque<(u32, Event)>,
    begun: Instant,
    leader_time: Duration,
    leader_allocations: u64,
    leader_events: u64,
    answered: u64,
}

fn log_of(broker: u32) -> LogId {
    LogId([broker as u8; 16])
}

impl Cluster {
    fn new() -> Self {
        let mut image = Image::new();
        let process = |broker: u32| ProcessId([broker as u8; 16]);
        for broker in 1..=3 {
            let start = BrokerStart {
                broker: BrokerId(broker),
                process: process(broker),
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
            coming: VecDeque::new(),
            begun: Instant::now(),
            leader_time: Duration::ZERO,
            leader_allocations: 0,
            leader_events: 0,
            answered: 0,
        };
        for broker in 1..=3 {
            let mut settings = CoreSettings::new(BrokerId(broker), CoreIndex(0));
            settings.process = process(broker);
            let mut effects = Effects::new();
            let core = CoreState::new(settings, cluster.image.clone(), cluster.now(), &mut effects);
            cluster.cores.push(core);
            cluster.perform(broker, effects);
        }
        cluster.commit(MetadataRecord::TopicCreated(TopicCreated {
            topic: PARTITION.topic,
            tenant: DEFAULT_TENANT.to_owned(),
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
                        log_id: log_of(broker),
                        core: CoreIndex(0),
                    })
                    .collect(),
            }],
        }));
        cluster.run();
        cluster
    }

    fn now(&self) -> Now {
        let us = self.begun.elapsed().as_micros() as u64 + 1_000_000_000;
        Now {
            monotonic: Monotonic(us),
            wall: Wall(us / 1_000),
        }
    }

    /// Records something and lets all brokers hear it.
    fn commit(&mut self, record: MetadataRecord) {
        if self.image.apply(&record).is_ok() {
            for broker in 1..=3 {
                let heard = Event::Metadata(record.clone());
                self.coming.push_back((broker, heard));
            }
        }
    }

    fn run(&mut self) {
        while let Some((broker, event)) = self.coming.pop_front() {
            let now = self.now();
            let mut effects = Effects::new();
            let before = ALLOCATIONS.get();
            let begun = Instant::now();
            self.cores[broker as usize - 1].step(event, now, &mut effects);
            if broker == LEADER {
                self.leader_time += begun.elapsed();
                self.leader_allocations += ALLOCATIONS.get() - before;
                self.leader_events += 1;
            }
            self.perform(broker, effects);
        }
    }

    fn perform(&mut self, broker: u32, effects: Effects) {
        for effect in effects {
            match effect {
                Effect::Disk {
                    operation, request, ..
                } => {
                    let reply = match request {
                        DiskRequest::List { .. } => DiskReply::Files(None),
                        DiskRequest::Read { .. } => panic!("nothing was kept: {request:?}"),
                        _ => DiskReply::Done,
                    };
                    let result = Ok(reply);
                    let done = Event::Disk { operation, result };
                    self.coming.push_back((broker, done));
                }
                Effect::Reply { answer, .. } => {
                    assert!(matches!(answer, Ok(Response::Published(_))), "{answer:?}");
                    self.answered += 1;
                }
                Effect::Propose(MetadataRecord::LogBegun {
                    partition,
                    log_id,
                    maker,
                }) => {
                    let records =
                        begin_log(&self.image, partition, log_id, maker).unwrap_or_default();
                    records.into_iter().for_each(|record| self.commit(record));
                }
                Effect::Propose(record) => self.commit(record),
                Effect::Send {
                    broker: to,
                    message,
                    ..
                } => self.coming.push_back((to.0, Event::Peer(message))),
                Effect::TellControl(partition, log_id, report) => {
                    self.control(partition, log_id, &report);
                }
                Effect::Report(_) => {}
            }
        }
    }

    /// Elects the first broker as soon as its promise is there.
    fn control(&mut self, partition: PartitionId, log_id: LogId, report: &ReplicaReport) {
        match report {
            ReplicaReport::Promised(promised) if log_id == log_of(LEADER) => {
                let known = self.image.partition(partition).unwrap();
                if known.office == Office::Vacant {
                    let appointed = LeaderAppointed {
                        partition,
                        epoch: promised.epoch,
                        broker: BrokerId(LEADER),
                        log_id,
                        process: promised.process,
                        without_promises: false,
                    };
                    self.commit(MetadataRecord::LeadersAppointed(vec![appointed]));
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
            batches: VerifiedBatches::own(batch),
            leader_epoch: None,
            deadline: Monotonic(u64::MAX),
            follows_refused: false,
            ignores_min_insync: false,
        });
        let id = RequestId(id);
        self.coming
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
    let wanted = std::env::args().nth(1);
    let batches = wanted.and_then(|count| count.parse().ok());
    let batches: u64 = batches.unwrap_or(200_000);
    for (bytes, in_flight) in [(1_000, 1), (1_000, 16), (100_000, 4)] {
        let mut cluster = Cluster::new();
        let batch = batch(bytes);
        let mut id = 0;
        let mut measure = |cluster: &mut Cluster, batches: u64| {
            (cluster.leader_time, cluster.leader_allocations) = (Duration::ZERO, 0);
            (cluster.leader_events, cluster.answered) = (0, 0);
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
        let answered = cluster.answered;
        assert_eq!(answered, batches / in_flight * in_flight);
        println!(
            "{bytes} bytes, {in_flight} at a time: {} ns, {:.1} allocations, {:.1} events a batch",
            cluster.leader_time.as_nanos() as u64 / answered,
            cluster.leader_allocations as f64 / answered as f64,
            cluster.leader_events as f64 / answered as f64
        );
    }
}
