//! Fetches of batches that exceed the requested size (KIP-74).

use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{Cluster, publish};
use super::harness::partition;
use crate::batch_validation::VerifiedBatches;
use crate::ids::{Offset, TopicId};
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
