//! Read-only topics and mirrored batches on three replicas.

use std::vec::Vec;

use corelog_batch::compaction::{empty_batch, placeholder};
use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{self, Cluster, orders};
use crate::batch_validation::{BatchValidator, Progress, PublishRules};
use crate::ids::{Offset, Producer, ProducerEpoch, ProducerId, TopicId, TransactionSerial};
use crate::partition::mirror::MirrorFence;
use crate::rejection::Rejection;
use crate::request::Request;
use crate::transaction::{Marker, Outcome};

const SOURCE: TopicId = TopicId([0xab; 16]);

fn make_mirror(cluster: &mut Cluster) {
    cluster.configure(&[("corelog.mirror.source", &"ab".repeat(16))]);
}

fn record_at(offset: i64, options: BatchOptions) -> Vec<u8> {
    let mut builder = BatchBuilder::new(options);
    builder.append(5, None, Some(b"value"), &[]).unwrap();
    let mut batch = builder.build().unwrap().to_vec();
    corelog_batch::stamp(&mut batch, offset, -1);
    batch
}

fn record(offset: i64) -> Vec<u8> {
    record_at(offset, BatchOptions::default())
}

fn append(cluster: &mut Cluster, source: TopicId, batches: &[Vec<u8>]) -> Result<(), Rejection> {
    let rules = PublishRules {
        mirror_source: Some(source),
        ..PublishRules::PERMISSIVE
    };
    let validated = BatchValidator::new(batches.concat().into(), rules).step(usize::MAX);
    let (Progress::Done(batches), Request::Publish(mut publish)) = (
        validated.map_err(|error| error.rejection)?,
        cluster::publish(orders(), 0),
    ) else {
        panic!("the validation is incomplete");
    };
    publish.batches = batches;
    cluster.call(1, Request::Publish(publish)).map(drop)
}

#[test]
fn mirrored_batches_are_stored_once_at_their_own_offsets() {
    let mut cluster = Cluster::new();
    let conflict = Err(Rejection::MirrorConflict);
    assert_eq!(append(&mut cluster, SOURCE, &[record(0)]), conflict);
    make_mirror(&mut cluster);
    cluster.configure(&[("message.timestamp.type", "LogAppendTime")]);
    assert_eq!(append(&mut cluster, TopicId::ZERO, &[record(0)]), conflict);
    assert_eq!(append(&mut cluster, SOURCE, &[record(1)]), conflict);

    let gap = empty_batch(&placeholder(1, 999_998, -1)).to_vec();
    let batches = [record(0), gap, record(1_000_000)];
    append(&mut cluster, SOURCE, &batches).unwrap();
    assert_eq!(append(&mut cluster, SOURCE, &batches), conflict);
    let stored = cluster.fetch(1, 1_000_000).unwrap().batches.concat();
    let header = corelog_batch::verify_stored_batch(&stored).unwrap();
    assert_eq!(
        (header.base_offset, header.max_timestamp_ms),
        (1_000_000, 5)
    );
    for broker in 1..=3 {
        let log = cluster.replica(broker, orders()).log();
        assert_eq!((log.end(), log.is_compacted()), (Offset(1_000_001), true));
    }

    cluster.configure(&[("corelog.mirror.source", "")]);
    assert_eq!(append(&mut cluster, SOURCE, &[record(1_000_001)]), conflict);
    let published = cluster.publish(1, 0).unwrap();
    assert_eq!(published.first_offset, Offset(1_000_001));
}

#[test]
fn mirrored_batches_have_no_gap_and_no_producer() {
    let mut cluster = Cluster::new();
    make_mirror(&mut cluster);
    let idempotent = BatchOptions {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: 0,
        ..BatchOptions::default()
    };
    for batches in [
        &[record(0), record(2)][..],
        &[record_at(0, idempotent)],
        &[record(1 << 52)],
        &[
            empty_batch(&placeholder(0, i32::MAX - 1, -1)).to_vec(),
            record(i32::MAX.into()),
        ],
    ] {
        let appended = append(&mut cluster, SOURCE, batches);
        assert_eq!(appended, Err(Rejection::InvalidRecord));
    }
}

#[test]
fn read_only_log_recognizes_duplicates_but_does_not_grow() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    let end = cluster.latest_offset(1).unwrap();
    make_mirror(&mut cluster);
    assert!(cluster.publish(1, 0).unwrap().is_duplicate);
    let rejected = cluster.send_publish(1, orders(), 1);
    // The quorum confirms the leader.
    cluster.advance_ms(5);
    assert_eq!(
        cluster.published(1, rejected),
        Some(Err(Rejection::TopicReadOnly))
    );
    let marker = Marker {
        producer: Producer {
            id: ProducerId(9),
            epoch: ProducerEpoch(0),
        },
        outcome: Outcome::Abort,
        serial: Some(TransactionSerial(1)),
    };
    cluster.call(1, Request::Marker(orders(), marker)).unwrap();
    assert_eq!(cluster.replica(1, orders()).log().end(), end);
}

#[test]
fn former_leader_does_not_claim_that_a_stored_batch_was_rejected() {
    let mut cluster = Cluster::new();
    make_mirror(&mut cluster);
    cluster.isolate(1, true);
    cluster.pause_metadata(1, true);
    cluster.configure(&[("corelog.mirror.source", "")]);
    cluster.elect(orders());
    cluster.advance_ms(100);
    let successor = cluster.image.partition(orders()).unwrap().leader;
    cluster.publish(successor.0, 0).unwrap();

    let retry = cluster.send_publish(1, orders(), 0);
    assert_eq!(cluster.published(1, retry), None);
    cluster.advance_ms(4_000);
    assert_eq!(cluster.published(1, retry), Some(Err(Rejection::NotLeader)));
}

#[test]
fn fence_holds_only_while_the_topic_mirrors_its_source() {
    let mut cluster = Cluster::new();
    let fence = MirrorFence(std::vec![(orders().topic, SOURCE)]);
    make_mirror(&mut cluster);
    assert_eq!(fence.check(&cluster.image), Ok(()));
    for frozen_or_promoted in ["0".repeat(32).as_str(), ""] {
        cluster.configure(&[("corelog.mirror.source", frozen_or_promoted)]);
        assert_eq!(fence.check(&cluster.image), Err(Rejection::MirrorConflict));
    }
}
