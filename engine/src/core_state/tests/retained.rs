//! The disk reads of fetches that use only a part of their response.

use alloc::vec::Vec;

use super::harness::{BILLS, Broker, ORDERS, partition};
use crate::core_state::CoreSettings;
use crate::disk::DiskRequest;
use crate::ids::{Offset, PartitionId};
use crate::request::{Fetch, FetchPartition, Request, Response};
use crate::time::Monotonic;

const VALUE_BYTES: usize = 200;

const PARTITIONS: [PartitionId; 4] = [
    partition(ORDERS, 0),
    partition(ORDERS, 1),
    partition(BILLS, 0),
    partition(BILLS, 1),
];

/// A broker with at least `records` in each partition, and an empty tail cache.
fn broker_with_backlog(
    records: usize,
    batch_records: usize,
    configure: impl FnOnce(&mut CoreSettings),
) -> Broker {
    let mut broker = Broker::with(configure);
    let timestamps_ms = std::vec![1_000; batch_records];
    for id in PARTITIONS {
        for _ in 0..records.div_ceil(batch_records) {
            broker.append(id, &timestamps_ms, VALUE_BYTES).unwrap();
        }
    }
    broker.stop_and_restart(|_| {});
    broker
}

fn read_bytes(broker: &Broker) -> usize {
    let requests = broker.disks.values().flat_map(|disk| &disk.requests);
    let length = |request: &DiskRequest| match request {
        DiskRequest::Read { length_bytes, .. } => *length_bytes,
        _ => 0,
    };
    requests.map(length).sum()
}

/// Fetches as the HTTP API does, with another partition first each time.
struct Reader {
    positions: Vec<(PartitionId, u64)>,
    records_max: u64,
}

impl Reader {
    fn new(partitions: &[PartitionId], records_max: u64) -> Self {
        Self {
            positions: partitions.iter().map(|id| (*id, 0)).collect(),
            records_max,
        }
    }

    /// Returns the number of records that each partition has available, without advancing.
    fn peek(&mut self, broker: &mut Broker) -> Vec<u64> {
        self.positions.rotate_left(1);
        let entry = |&(partition, offset): &(PartitionId, u64)| FetchPartition {
            partition,
            offset: Offset(offset),
            bytes_max: FetchPartition::PARTIAL,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        };
        let response = broker.call(Request::Fetch(Fetch {
            partitions: self.positions.iter().map(entry).collect(),
            bytes_min: 1,
            bytes_max: 256 * self.records_max as usize,
            wait_until: Monotonic(0),
            client_zone: None,
            isolation: Default::default(),
            reader: None,
            session: None,
            watcher: None,
        }));
        let Ok(Response::Fetched(parts)) = response else {
            panic!("{response:?}");
        };
        let mut available = Vec::new();
        for (part, (_, position)) in parts.into_iter().zip(&self.positions) {
            let chunks = part.result.unwrap().batches.into_iter();
            let mut next = *position;
            for (header, _) in chunks.flat_map(corelog_batch::batches).map(Result::unwrap) {
                assert!((header.base_offset..header.next_offset()).contains(&(next as i64)));
                next = header.next_offset() as u64;
            }
            available.push(next - position);
        }
        available
    }

    fn receive(&mut self, broker: &mut Broker, records: u64) {
        let mut received = 0;
        while received < records {
            let available = self.peek(broker);
            let mut room = self.records_max;
            for ((_, position), available) in self.positions.iter_mut().zip(available) {
                let taken = room.min(available);
                *position += taken;
                room -= taken;
            }
            assert!(room < self.records_max, "a fetch has returned nothing");
            received += self.records_max - room;
        }
    }
}

#[test]
fn backlog_is_read_at_most_three_times() {
    const RECORDS: usize = 3_000;
    for batch_records in [7, 160, 320, 1_500] {
        let mut broker = broker_with_backlog(RECORDS, batch_records, |_| {});
        for partitions in [&PARTITIONS[..1], &PARTITIONS] {
            for records_max in [1, 50, 500, 4_000] {
                broker.stop_and_restart(|_| {});
                // The first read of a small segment rebuilds its index.
                for id in partitions {
                    broker.fetch(*id, 0).unwrap();
                }
                let before = read_bytes(&broker);
                Reader::new(partitions, records_max).receive(&mut broker, RECORDS as u64);
                let bytes = read_bytes(&broker) - before;
                assert!(
                    (1..=3 * RECORDS * VALUE_BYTES).contains(&bytes),
                    "{bytes} bytes for fetches of {records_max} from {} partitions with batches of {batch_records}",
                    partitions.len()
                );
            }
        }
    }
}

#[test]
fn partition_in_which_a_reader_is_stuck_does_not_starve_the_others() {
    let mut broker = broker_with_backlog(1_000, 1_000, |_| {});
    let mut reader = Reader::new(&PARTITIONS, 50);
    let mut served = Vec::new();
    for _ in 0..400 {
        let available = reader.peek(&mut broker);
        let parts = reader.positions.iter().zip(available);
        served.extend(parts.filter_map(|((id, _), count)| (count > 0).then_some(*id)));
    }
    assert!(PARTITIONS.iter().all(|id| served.contains(id)));
}

#[test]
fn retained_reads_are_bounded_and_reclaimed() {
    const BUDGET_BYTES: usize = 8 << 20;
    let mut broker = broker_with_backlog(3_000, 500, |settings| {
        settings.memory_bytes = BUDGET_BYTES;
        settings.tail_cache_bytes = BUDGET_BYTES / 4;
    });
    let read = |broker: &mut Broker| {
        Reader::new(&PARTITIONS, 50).receive(broker, 12_000);
        assert!((1..=BUDGET_BYTES / 8).contains(&broker.core.readahead_bytes()));
    };
    read(&mut broker);
    assert_eq!(broker.core.reserve(BUDGET_BYTES), Ok(()));
    broker.core.budget().release(BUDGET_BYTES);

    read(&mut broker);
    broker.stall_ms(301_000);
    assert_eq!(broker.core.readahead_bytes(), 0);

    read(&mut broker);
    broker.delete_topic(ORDERS);
    broker.delete_topic(BILLS);
    broker.advance_ms(400);
    assert_eq!(broker.core.readahead_bytes(), 0);
}
