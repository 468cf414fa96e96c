//! Fetches of batches that exceed the requested size (KIP-74).

use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{Cluster, publish};
use super::harness::{Broker, ORDERS, partition};
use crate::batch_validation::VerifiedBatches;
use crate::ids::{Offset, TopicId};
use crate::partition::gaps::search_read;
use crate::request::{Fetch, FetchPartition, Request, Response};
use crate::time::Monotonic;

#[test]
fn only_the_first_batch_read_from_disk_exceeds_the_response_limit() {
    let topics = [(71, "a"), (72, "b"), (73, "c")].map(|(id, name)| (TopicId([id; 16]), name));
    let mut cluster = Cluster::with(3, &topics, |settings| settings.tail_cache_bytes = 0);
    let partitions = topics.map(|(topic, _)| {
        let partition = partition(topic, 0);
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, Some(&[7; 100_000]), &[]).unwrap();
        let mut request = publish(partition, 0);
        if let Request::Publish(publish) = &mut request {
            publish.batches = VerifiedBatches::from_internal(builder.build().unwrap().freeze());
        }
        cluster.call(1, request).unwrap();
        FetchPartition {
            partition,
            offset: Offset::ZERO,
            bytes_max: 1_000,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        }
    });
    for (bytes_max, expected) in [(10_000, 1), (250_000, 2), (400_000, 3)] {
        let fetch = Fetch {
            partitions: partitions.to_vec(),
            bytes_min: 0,
            bytes_max,
            wait_until: Monotonic(0),
            client_zone: None,
            isolation: Default::default(),
            reader: None,
            session: None,
            watcher: None,
        };
        let Ok(Response::Fetched(parts)) = cluster.call(1, Request::Fetch(fetch)) else {
            panic!("the fetch failed")
        };
        let batches = parts
            .into_iter()
            .flat_map(|part| part.result.unwrap().batches);
        assert_eq!(batches.count(), expected, "limit {bytes_max}");
    }
}

#[test]
fn search_reads_only_the_header_of_a_large_batch() {
    let mut broker = Broker::new();
    let orders = partition(ORDERS, 0);
    broker.append(orders, &[5, 6, 7], 100_000).unwrap();
    broker.stop_and_restart(|_| {});
    let requested = FetchPartition {
        partition: orders,
        offset: Offset(1),
        bytes_max: 4_096,
        leader_epoch: None,
        last_fetched_epoch: None,
        skips_deleted: false,
    };
    let read = search_read(
        [requested].into(),
        Default::default(),
        broker.now().monotonic,
    );
    let search = broker.send(Request::FindRecords(read));
    while broker.run_once() {
        let reserved_bytes = broker.core.budget().used_bytes();
        assert!(reserved_bytes < 100_000, "{reserved_bytes}");
    }
    let Some(Ok(Response::RecordsFound(found))) = broker.take_response(search) else {
        panic!("the search has failed");
    };
    assert_eq!((found[0].timestamp_ms, found[0].is_final), (Some(5), true));
}
