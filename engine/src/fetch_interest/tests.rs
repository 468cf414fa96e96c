#![allow(clippy::unwrap_used, clippy::panic)]

use alloc::collections::BTreeSet;
use alloc::vec;

use super::*;
use crate::ids::{PartitionIndex, TopicId};
use crate::request::FetchedPartition;

const PARTITIONS: usize = 128;
const RECORD_BYTES: usize = 100;
const WAIT_MS: u64 = 500;

/// A consumer of all partitions, and the cores that own them.
struct Broker {
    interest: FetchInterest,
    cores: Vec<CoreIndex>,
    ends: Vec<u64>,
    positions: Vec<u64>,
    watches: Vec<Option<Watcher>>,
    /// The partitions that cannot be watched.
    loading: BTreeSet<usize>,
    now: Monotonic,
    wait_ms: u64,
    /// The reads since the last response.
    reads: usize,
}

fn id(index: usize) -> PartitionId {
    PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(index as u32),
    }
}

impl Broker {
    fn new(cores: u16) -> Self {
        Self {
            interest: FetchInterest::new(
                WatcherId {
                    core: CoreIndex(0),
                    number: 1,
                },
                1,
            ),
            cores: (0..PARTITIONS as u16)
                .map(|index| CoreIndex(index % cores))
                .collect(),
            ends: vec![0; PARTITIONS],
            positions: vec![0; PARTITIONS],
            watches: vec![None; PARTITIONS],
            loading: BTreeSet::new(),
            now: Monotonic(0),
            wait_ms: WAIT_MS,
            reads: 0,
        }
    }

    fn begin(&mut self, indexes: impl Iterator<Item = usize> + Clone, bytes_min: usize) -> bool {
        let partitions = indexes.clone().map(|index| FetchPartition {
            partition: id(index),
            offset: Offset(self.positions[index]),
            bytes_max: 1 << 20,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        });
        let fetch = Fetch {
            partitions: partitions.collect(),
            bytes_min,
            bytes_max: 1 << 20,
            wait_until: self.now.plus_ms(self.wait_ms),
            client_zone: None,
            isolation: Default::default(),
            reader: None,
            session: None,
            watcher: None,
        };
        self.reads = 0;
        self.interest.begin(
            fetch,
            &Vec::from_iter(indexes.map(|index| self.cores[index])),
        )
    }

    /// Performs reads until the fetch needs none.
    fn run(&mut self) -> Next {
        loop {
            let reads = match self.interest.next(self.now) {
                Next::Read(reads) => reads,
                other => return other,
            };
            for (core, read) in reads {
                self.reads += 1;
                let parts = read
                    .partitions
                    .iter()
                    .map(|requested| self.read(requested, read.watcher));
                let response = Response::Fetched(parts.collect());
                self.interest.on_response(core, Ok(response));
            }
        }
    }

    fn read(&mut self, requested: &FetchPartition, watcher: Option<Watcher>) -> FetchedPartition {
        let index = requested.partition.partition.get() as usize;
        let end = Offset(self.ends[index]);
        self.watches[index] = if !self.loading.contains(&index) {
            watcher
        } else {
            None
        };
        let batch = Bytes::from_static(&[0; RECORD_BYTES]);
        FetchedPartition {
            partition: requested.partition,
            watched_from: self.watches[index].map(|_| end),
            result: Ok(Fetched {
                high_watermark: end,
                log_start_offset: Offset::ZERO,
                batches: vec![batch; (end.get() - requested.offset.get()) as usize],
                diverging: None,
                preferred_replica: None,
                last_stable_offset: None,
                aborted: Vec::new(),
            }),
        }
    }

    /// Commits a record, and returns whether the fetch can continue.
    fn publish(&mut self, index: usize) -> bool {
        self.ends[index] += 1;
        let change = |watcher: Watcher| Change {
            partition: id(index),
            round: watcher.round,
            bytes: RECORD_BYTES,
        };
        self.interest
            .on_changes(self.watches[index].map(change).as_slice())
    }

    /// Completes a fetch of these partitions, and returns its number of records.
    fn respond(&mut self, indexes: impl Iterator<Item = usize>) -> usize {
        assert!(matches!(self.run(), Next::Respond));
        let mut records = 0;
        for (index, result) in indexes.zip(self.interest.finish()) {
            let count = result.unwrap().batches.len();
            self.positions[index] += count as u64;
            records += count;
        }
        records
    }

    fn wait(&mut self, bytes_min: usize) {
        assert!(self.begin(0..PARTITIONS, bytes_min));
        assert!(matches!(self.run(), Next::Wait(_)));
    }
}

#[test]
fn repeated_fetch_of_one_record_reads_from_one_core() {
    for cores in [4, 64] {
        let mut broker = Broker::new(cores);
        for round in 0..200 {
            broker.wait(1);
            assert!(broker.publish(round * 7 % PARTITIONS));
            assert_eq!(broker.respond(0..PARTITIONS), 1);
            let first_reads = if round == 0 { usize::from(cores) } else { 0 };
            assert_eq!(broker.reads, first_reads + 1);
        }
    }
}

#[test]
fn minimum_size_applies_to_all_cores_together() {
    for spread in [0, 1] {
        let mut broker = Broker::new(64);
        broker.publish(0);
        broker.wait(10 * RECORD_BYTES);
        assert!((1..9).all(|index| !broker.publish(index * spread)));
        assert!(broker.publish(9 * spread));
        assert_eq!(broker.respond(0..PARTITIONS), 10);
    }
}

#[test]
fn lost_change_is_found_at_the_deadline_or_when_its_watch_expires() {
    let mut broker = Broker::new(4);
    broker.wait(1);
    broker.ends[5] += 1;
    broker.now = broker.now.plus_ms(WAIT_MS);
    assert_eq!(broker.respond(0..PARTITIONS), 1);

    broker.ends[5] += 1;
    for _ in 0..=WATCH_MS / 100 {
        broker.now = broker.now.plus_ms(100);
        broker.publish(0);
        broker.begin(0..PARTITIONS, 1);
        broker.respond(0..PARTITIONS);
    }
    assert_eq!(broker.positions[5], 2);
}

#[test]
fn long_poll_renews_its_watches() {
    let mut broker = Broker::new(4);
    broker.wait_ms = 300_000;
    broker.wait(1);
    let expiry = broker.now.plus_ms(WATCH_MS);
    assert!(matches!(broker.run(), Next::Wait(until) if until == expiry));
    assert!(
        broker
            .watches
            .iter()
            .flatten()
            .all(|watcher| watcher.until == expiry)
    );
    broker.ends[5] += 1;
    broker.now = expiry;
    assert_eq!(broker.respond(0..PARTITIONS), 1);
}

#[test]
fn seek_and_changes_of_the_assignment_are_followed() {
    let mut broker = Broker::new(4);
    broker.wait(1);
    broker.publish(3);
    assert_eq!(broker.respond(0..PARTITIONS), 1);
    broker.positions[3] = 0;
    broker.begin((0..8).rev(), 1);
    assert_eq!((broker.respond((0..8).rev()), broker.positions[3]), (1, 1));

    assert!(!broker.publish(100));
    broker.begin(0..PARTITIONS, 1);
    assert_eq!(
        (broker.respond(0..PARTITIONS), broker.positions[100]),
        (1, 1)
    );
}

#[test]
fn repeated_and_unwatched_partitions_are_left_to_their_owners() {
    let mut broker = Broker::new(4);
    assert!(!broker.begin([1, 2, 1].into_iter(), 1));
    broker.loading.insert(2);
    broker.begin(0..PARTITIONS, 1);
    assert!(matches!(broker.run(), Next::Park));
}
