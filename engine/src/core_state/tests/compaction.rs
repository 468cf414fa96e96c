//! Compaction on three replicas.

use std::collections::BTreeMap;
use std::vec::Vec;

use bytes::Bytes;
use corelog_batch::{
    BatchBuilder, BatchHeader, BatchOptions, CRC_COVERS_FROM, Codec, HEADER_BYTES,
    LENGTH_PREFIX_BYTES,
};

use super::cluster::{Cluster, orders};
use super::harness::{Broker, ORDERS};
use crate::batch_validation::VerifiedBatches;
use crate::core_state::CoreSettings;
use crate::disk::LogFile;
use crate::effect::{Event, Report};
use crate::ids::{Offset, PartitionId};
use crate::rejection::Rejection;
use crate::request::{Publish, Request};
use crate::tests::rng::Rng;
use crate::time::Monotonic;

/// Enough time for a roll, a checkpoint, and the passes of the leader and the followers.
const SETTLE_MS: u64 = 12_000;

fn cluster(configure: impl Fn(&mut CoreSettings)) -> Cluster {
    let mut cluster = Cluster::with(3, &[(ORDERS, "orders")], configure);
    let eager = [
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0"),
        ("delete.retention.ms", "0"),
    ];
    cluster.configure(&eager);
    cluster.configure(&[("cleanup.policy", "compact")]);
    cluster
}

/// Publishes one batch to broker 1. The value 0 is a tombstone.
fn put_with(
    cluster: &mut Cluster,
    options: BatchOptions,
    records: &[(u8, u8)],
) -> Result<(), Rejection> {
    let mut builder = BatchBuilder::new(options);
    for (key, value) in records {
        let value = (*value != 0).then_some([*value; 300]);
        builder
            .append(
                1_000,
                Some(&[*key]),
                value.as_ref().map(|value| &value[..]),
                &[],
            )
            .unwrap();
    }
    publish(cluster, builder)
}

fn publish(cluster: &mut Cluster, builder: BatchBuilder) -> Result<(), Rejection> {
    let publish = Publish {
        partition: orders(),
        batches: VerifiedBatches::from_internal(builder.build().unwrap().freeze()),
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_rejected: false,
        ignores_min_insync: false,
        transaction: None,
        serial: None,
        key_check: None,
    };
    cluster.call(1, Request::Publish(publish)).map(drop)
}

pub(super) fn put(cluster: &mut Cluster, records: &[(u8, u8)]) {
    put_with(cluster, BatchOptions::default(), records).unwrap();
}

pub(super) fn settle(cluster: &mut Cluster) {
    for _ in 0..SETTLE_MS / 1_000 {
        for broker in 1..=3 {
            if cluster.is_up(broker) {
                cluster.step(broker, Event::ControllerResponded);
            }
        }
        cluster.advance_ms(1_000);
    }
}

fn segments(cluster: &mut Cluster, broker: u32) -> BTreeMap<LogFile, Bytes> {
    let files = cluster.disk(broker, orders()).files.iter().flatten();
    let segments = files.filter(|file| matches!(file.0, LogFile::Segment(_)));
    segments
        .map(|(name, file)| (*name, file.bytes.clone().into()))
        .collect()
}

/// The batches on a broker's disk, which must be valid and contiguous.
pub(super) fn batches(cluster: &mut Cluster, broker: u32) -> Vec<(BatchHeader, Bytes)> {
    let segments = segments(cluster, broker).into_values();
    let batches = Vec::from_iter(
        segments.flat_map(|segment| corelog_batch::batches(segment).map_while(Result::ok)),
    );
    assert!(
        batches
            .iter()
            .all(|batch| corelog_batch::verify_stored_batch(&batch.1).is_ok())
    );
    assert!(batches.is_sorted_by(|a, b| a.0.next_offset() == b.0.base_offset));
    assert_eq!(
        batches.last().unwrap().0.next_offset() as u64,
        cluster.log(broker).0
    );
    batches
}

/// The offset, key and value of each record on a broker's disk.
fn records(cluster: &mut Cluster, broker: u32) -> Vec<(i64, u8, u8)> {
    let batches = batches(cluster, broker).into_iter();
    let records = batches.flat_map(|(header, batch)| {
        let records =
            corelog_batch::records(&header, corelog_batch::decompress(&batch, 1 << 20).unwrap());
        let records = records.map(Result::unwrap);
        records.map(move |record| {
            (
                record.offset(&header),
                record.key.unwrap()[0],
                record.value.map_or(0, |value| value[0]),
            )
        })
    });
    records.collect()
}

#[track_caller]
fn assert_records(cluster: &mut Cluster, expected: &[(i64, u8, u8)]) {
    for broker in 1..=3 {
        assert_eq!(records(cluster, broker), expected, "broker {broker}");
        assert_eq!(cluster.core(broker).counters().stray_completions, 0);
    }
    assert!(cluster.log_failure_reports().is_empty());
}

#[test]
fn latest_records_keep_their_offsets_and_codec_with_any_map_size() {
    for (codec, map_bytes) in Codec::ALL
        .into_iter()
        .zip([48, 1 << 20].into_iter().cycle())
    {
        let mut cluster = cluster(|settings| settings.compaction_map_bytes = map_bytes);
        let options = BatchOptions {
            codec,
            ..BatchOptions::default()
        };
        for batch in [
            &[(1, 1), (2, 1), (3, 1)][..],
            &[(1, 2)],
            &[(1, 3), (4, 1)],
            &[(3, 2), (1, 4)],
        ] {
            put_with(&mut cluster, options, batch).unwrap();
            cluster.advance_ms(600);
        }
        settle(&mut cluster);
        assert_records(&mut cluster, &[(1, 2, 1), (5, 4, 1), (6, 3, 2), (7, 1, 4)]);
        assert_eq!(batches(&mut cluster, 2)[0].0.codec(), Ok(codec));
        assert_eq!(
            cluster.core(1).counters().compaction.full_maps > 0,
            map_bytes == 48
        );
        assert_eq!(cluster.replica(3, orders()).compaction_horizon(), Offset(8));
        // The tail cache no longer has the removed records either.
        let fetched = cluster.fetch(1, 3).unwrap().batches.remove(0);
        assert_eq!(BatchHeader::parse(&fetched).unwrap().record_count, 0);
    }
}

#[test]
fn tombstone_stays_until_a_returning_replica_has_compacted_it() {
    let mut cluster = cluster(|_| {});
    put(&mut cluster, &[(1, 1), (2, 1)]);
    settle(&mut cluster);
    cluster.configure(&[("delete.retention.ms", "11000")]);
    cluster.kill(3);
    put(&mut cluster, &[(1, 0)]);
    settle(&mut cluster);
    cluster.start(3);
    settle(&mut cluster);
    // The retention starts only now, because a consumer may just have read the old value from that replica.
    assert_records(&mut cluster, &[(1, 2, 1), (2, 1, 0)]);
    settle(&mut cluster);
    assert_records(&mut cluster, &[(1, 2, 1)]);
}

#[test]
fn tombstone_of_an_idle_partition_expires_after_its_retention_and_a_restart() {
    let mut cluster = cluster(|_| {});
    cluster.configure(&[("delete.retention.ms", "10000")]);
    put(&mut cluster, &[(1, 1), (1, 0)]);
    settle(&mut cluster);
    assert_records(&mut cluster, &[(1, 1, 0)]);
    cluster.restart(2);
    settle(&mut cluster);
    assert_records(&mut cluster, &[]);
}

#[test]
fn follower_catches_up_from_the_middle_of_a_placeholder() {
    let mut cluster = cluster(|_| {});
    (1..4).for_each(|value| put(&mut cluster, &[(1, value)]));
    cluster.kill(3);
    (4..9).for_each(|value| put(&mut cluster, &[(1, value)]));
    settle(&mut cluster);
    assert_eq!(batches(&mut cluster, 1)[0].0.next_offset(), 7);
    cluster.start(3);
    settle(&mut cluster);
    assert_records(&mut cluster, &[(7, 1, 8)]);
}

#[test]
fn replica_that_copies_a_compacted_log_knows_its_producers() {
    let mut cluster = cluster(|_| {});
    cluster.kill(3);
    let options = |base_sequence| BatchOptions {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence,
        ..Default::default()
    };
    for sequence in 0..8 {
        put_with(&mut cluster, options(sequence), &[(1, 1)]).unwrap();
    }
    put(&mut cluster, &[(1, 2)]);
    settle(&mut cluster);
    cluster.start(3);
    settle(&mut cluster);
    assert_records(&mut cluster, &[(8, 1, 2)]);
    let producers = Vec::from_iter(
        batches(&mut cluster, 3)
            .iter()
            .map(|batch| batch.0.base_sequence),
    );
    assert_eq!(producers, [-1, 3, 4, 5, 6, 7, -1]);
    let last = cluster
        .replica(3, orders())
        .producers()
        .active()
        .next()
        .unwrap()
        .last_sequence;
    assert_eq!(last.map(|sequence| sequence.get()), Some(7));
}

#[test]
fn corrupt_segment_is_rewritten_even_after_the_policy_is_removed() {
    for position in [3, 30, 100, 700] {
        let mut cluster = cluster(|settings| settings.tail_cache_bytes = 0);
        [[(1, 1), (2, 1)], [(1, 2), (3, 1)], [(1, 3), (4, 1)]]
            .iter()
            .for_each(|records| put(&mut cluster, records));
        settle(&mut cluster);
        cluster.configure(&[("cleanup.policy", "delete")]);
        let original = segments(&mut cluster, 1);
        cluster
            .disk(1, orders())
            .file_mut(LogFile::Segment(Offset::ZERO))
            .bytes[position] ^= 1;
        (0..6).for_each(|offset| _ = cluster.fetch(1, offset));
        settle(&mut cluster);
        assert!(segments(&mut cluster, 1) == original, "{position}");
        assert!(cluster.core(1).counters().batches_repaired > 0);
    }
}

#[test]
fn repair_waits_for_a_peer_that_has_compacted_as_far() {
    let mut cluster = cluster(|settings| settings.tail_cache_bytes = 0);
    (1..4).for_each(|value| put(&mut cluster, &[(1, value)]));
    cluster.advance_ms(2_500);
    for broker in [2, 3] {
        cluster.disk(broker, orders()).is_full = true;
    }
    settle(&mut cluster);
    assert_eq!(records(&mut cluster, 1), [(2, 1, 3)]);
    cluster
        .disk(1, orders())
        .file_mut(LogFile::Segment(Offset::ZERO))
        .bytes[30] ^= 1;
    cluster.fetch(1, 0).unwrap_err();
    cluster.advance_ms(3_000);
    assert_eq!(cluster.core(1).counters().batches_repaired, 0);
    for broker in [2, 3] {
        cluster.disk(broker, orders()).is_full = false;
    }
    for _ in 0..3 {
        let _ = cluster.fetch(1, 0);
        settle(&mut cluster);
    }
    assert_eq!(records(&mut cluster, 1), [(2, 1, 3)]);
}

#[test]
fn uncompacted_log_is_repaired_from_a_compacted_peer() {
    let mut cluster = cluster(|settings| settings.tail_cache_bytes = 0);
    cluster.configure(&[("cleanup.policy", "delete")]);
    (1..4).for_each(|value| put(&mut cluster, &[(1, value)]));
    settle(&mut cluster);
    cluster.kill(3);
    cluster.configure(&[("cleanup.policy", "compact")]);
    settle(&mut cluster);
    cluster
        .disk(3, orders())
        .file_mut(LogFile::Segment(Offset::ZERO))
        .bytes[100] ^= 1;
    cluster.start(3);
    settle(&mut cluster);
    settle(&mut cluster);
    assert_records(&mut cluster, &[(2, 1, 3)]);
    assert_eq!(cluster.core(3).counters().batches_repaired, 1);
}

#[test]
fn records_are_deleted_only_with_the_delete_policy() {
    let mut cluster = cluster(|_| {});
    put(&mut cluster, &[(1, 1), (2, 1)]);
    put(&mut cluster, &[(3, 1), (4, 1), (5, 1)]);
    let delete = || Request::DeleteRecords(orders(), Some(Offset(3)));
    assert_eq!(
        cluster.call(1, delete()).unwrap_err(),
        Rejection::TopicCompacted
    );
    cluster.configure(&[("cleanup.policy", "delete, compact")]);
    cluster.send(1, delete());
    put(&mut cluster, &[(4, 2)]);
    settle(&mut cluster);
    assert_records(&mut cluster, &[(2, 3, 1), (4, 5, 1), (5, 4, 2)]);
    assert_eq!(cluster.replica(2, orders()).log().start(), Offset(3));
}

#[test]
fn surviving_batch_of_an_expired_producer_loses_its_sequence() {
    let mut cluster = cluster(|settings| {
        (
            settings.producer_expiry_ms,
            settings.config.producer_horizon_ms,
        ) = (1_000, 1_000)
    });
    let options = BatchOptions {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: 0,
        ..Default::default()
    };
    put_with(&mut cluster, options, &[(1, 1)]).unwrap();
    settle(&mut cluster);
    assert_eq!(batches(&mut cluster, 1)[0].0.producer_id, 7);
    put(&mut cluster, &[(2, 1)]);
    settle(&mut cluster);
    assert_records(&mut cluster, &[(0, 1, 1), (1, 2, 1)]);
    assert!(!batches(&mut cluster, 1)[0].0.has_producer_id());
}

#[test]
fn interrupted_pass_is_completed_by_all_replicas_without_the_policy() {
    let mut cluster = cluster(|settings| settings.config.compaction_bytes_per_s_per_core = 1_000);
    (1..4).for_each(|value| put(&mut cluster, &[(1, value)]));
    while cluster.core(1).counters().compaction.bytes_read == 0 {
        cluster.advance_ms(5);
    }
    cluster.configure(&[("cleanup.policy", "delete")]);
    cluster.restart(1);
    cluster.elect(orders());
    cluster.run();
    assert_eq!(cluster.replica(1, orders()).compaction_reach(), Offset(3));
    (0..3).for_each(|_| settle(&mut cluster));
    assert_records(&mut cluster, &[(2, 1, 3)]);
}

#[test]
fn pass_is_charged_for_large_records_and_resumes_after_its_turn() {
    let mut cluster = cluster(|settings| settings.config.compaction_bytes_per_s_per_core = 8 << 20);
    let options = BatchOptions {
        codec: Codec::Zstd,
        batch_bytes_max: 8 << 20,
        ..Default::default()
    };
    for _ in 0..4 {
        let mut builder = BatchBuilder::new(options);
        builder
            .append(1_000, Some(&[1]), Some(&std::vec![1; 4 << 20]), &[])
            .unwrap();
        publish(&mut cluster, builder).unwrap();
    }
    put(&mut cluster, &[(1, 2)]);
    while cluster.core(1).counters().compaction.bytes_read == 0 {
        cluster.advance_ms(5);
    }
    cluster.advance_ms(3_000);
    assert_eq!(cluster.core(1).counters().compaction.passes, 0);
    (0..2).for_each(|_| settle(&mut cluster));
    assert_records(&mut cluster, &[(4, 1, 2)]);
}

const EAGER: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("max.compaction.lag.ms", "1"),
    ("delete.retention.ms", "0"),
];

/// A batch of keys and values. An empty value is a tombstone.
fn keyed_batch(codec: Codec, records: &[(u8, &[u8])]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: 64 << 20,
        ..BatchOptions::default()
    });
    for &(key, value) in records {
        let value = Some(value).filter(|value| !value.is_empty());
        builder.append(1_000, Some(&[key]), value, &[]).unwrap();
    }
    builder.build().unwrap().freeze()
}

fn store(broker: &mut Broker, log: PartitionId, batch: Bytes) {
    let batches = VerifiedBatches::from_internal(batch);
    broker.publish_batches(log, batches).unwrap();
}

fn record_counts(broker: &mut Broker, log: PartitionId, offsets: &[u64]) -> Vec<i32> {
    let count = |offset: &u64| broker.read(log, *offset, 1).unwrap()[0].0.record_count;
    offsets.iter().map(count).collect()
}

#[test]
fn long_pass_is_paused_for_another_tenant() {
    let mut broker =
        Broker::with(|settings| settings.config.compaction_bytes_per_s_per_core = 4 << 20);
    let large = orders();
    let small = broker.create_tenant();
    for (log, value_bytes) in [(large, 4 << 20), (small, 1)] {
        let batch = keyed_batch(Codec::Zstd, &[(1, &std::vec![1; value_bytes])]);
        (0..4).for_each(|_| store(&mut broker, log, batch.clone()));
    }
    let advance_until = |broker: &mut Broker, condition: fn(&Broker) -> bool| {
        assert!((0..1_000).any(|_| {
            broker.advance_ms(200);
            condition(broker)
        }));
    };
    broker.configure(large.topic, &EAGER);
    advance_until(&mut broker, |broker| {
        broker.core.counters().compaction.bytes_read > 0
    });
    broker.configure(small.topic, &EAGER);
    advance_until(&mut broker, |broker| {
        broker.core.counters().compaction.passes == 1
    });
    assert_eq!(record_counts(&mut broker, small, &[2, 3]), [0, 1]);
    assert_eq!(record_counts(&mut broker, large, &[2, 3]), [1, 1]);
    advance_until(&mut broker, |broker| {
        broker.core.counters().compaction.passes == 2
    });
    assert_eq!(record_counts(&mut broker, large, &[2, 3]), [0, 1]);
}

/// The broker compresses Snappy in blocks of this size, so it finds no repetition at this distance.
const SNAPPY_BLOCK_BYTES: u16 = 32 << 10;

/// Compresses a batch as one raw Snappy block, with back references of [`SNAPPY_BLOCK_BYTES`].
fn with_distant_references(plain: &[u8]) -> Bytes {
    const ELEMENT_BYTES: usize = 60;
    let (header, body) = plain.split_at(HEADER_BYTES);
    let mut batch = header.to_vec();
    batch.extend([0, 7, 14].map(|shift| (body.len() >> shift) as u8 | 0x80));
    batch.push((body.len() >> 21) as u8);
    for (index, element) in body.chunks(ELEMENT_BYTES).enumerate() {
        let tag = (element.len() as u8 - 1) << 2;
        let earlier = (index * ELEMENT_BYTES).checked_sub(SNAPPY_BLOCK_BYTES.into());
        if earlier.is_some_and(|position| body[position..].starts_with(element)) {
            batch.push(tag | 2);
            batch.extend(SNAPPY_BLOCK_BYTES.to_le_bytes());
        } else {
            batch.push(tag);
            batch.extend(element);
        }
    }
    let length = (batch.len() - LENGTH_PREFIX_BYTES) as u32;
    batch[LENGTH_PREFIX_BYTES - 4..LENGTH_PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    batch[CRC_COVERS_FROM + 1] |= Codec::Snappy as u8;
    let crc = crc32c::crc32c(&batch[CRC_COVERS_FROM..]);
    batch[CRC_COVERS_FROM - 4..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

#[test]
fn batch_that_cannot_be_recompressed_is_kept_with_its_tombstones() {
    let mut broker = Broker::with(|settings| settings.config.compaction_bytes_per_s_per_core = 0);
    let mut rng = Rng::new(1);
    let noise = Vec::from_iter((0..SNAPPY_BLOCK_BYTES).map(|_| rng.below(256) as u8));
    let value = noise.repeat((17 << 20) / noise.len());
    let plain = keyed_batch(Codec::None, &[(1, b"deleted"), (2, &value), (3, &value)]);
    store(&mut broker, orders(), with_distant_references(&plain));
    for (key, value) in [(1, ""), (4, "old"), (4, "new")] {
        store(
            &mut broker,
            orders(),
            keyed_batch(Codec::None, &[(key, value.as_bytes())]),
        );
    }
    broker.configure(ORDERS, &EAGER);
    broker.advance_ms(SETTLE_MS);
    let is_warning = |report: &&Report| matches!(report, Report::CompactionFailed(..));
    assert_eq!(broker.reports.iter().filter(is_warning).count(), 1);

    broker.restart(|_| {});
    broker.advance_ms(SETTLE_MS);
    assert_eq!(
        record_counts(&mut broker, orders(), &[0, 3, 4, 5]),
        [3, 1, 0, 1]
    );
}
