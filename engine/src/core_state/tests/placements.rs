//! Leaders narrow the candidate partitioners of a topic before they append.

use corelog_batch::KeyHash;

use super::harness::{Broker, ORDERS, partition, producer_batch, publish_request};
use crate::batch_validation::{BatchValidator, Progress, PublishRules};
use crate::effect::Report;
use crate::partitioner::{KeyHashes, PartitionerConflict};
use crate::rejection::Rejection;
use crate::request::{Publish, Request, RequestId, Response};

/// An ordered topic with two partitions and all candidates.
fn broker() -> Broker {
    let mut broker = Broker::new();
    let settings = [("corelog.order", "key"), ("corelog.partitioner", "auto")];
    broker.configure(ORDERS, &settings);
    broker
}

/// A key that exactly these hashes put in partition 0.
fn key_of(hashes: &[KeyHash]) -> [u8; 4] {
    let fits = |key: &[u8; 4]| {
        let mut all = KeyHash::ALL.iter();
        all.all(|hash| hash.of(key).is_multiple_of(2) == hashes.contains(hash))
    };
    (0_u32..).map(u32::to_le_bytes).find(fits).unwrap()
}

/// Checks a record for partition 0 with the broker's current image.
fn request(broker: &Broker, key: Option<&[u8]>, sequence: i32) -> Request {
    let batch = producer_batch(key, sequence);
    let mut validator = BatchValidator::new(batch, PublishRules::PERMISSIVE);
    let topic = broker.core.image().topic(ORDERS).unwrap();
    validator.check_keys(topic.key_routing().unwrap(), 0, None);
    let Ok(Progress::Done(batches)) = validator.step(usize::MAX) else {
        panic!("the batch is invalid");
    };
    Request::Publish(Publish {
        key_check: validator.key_check(),
        ..publish_request(partition(ORDERS, 0), batches)
    })
}

fn send(broker: &mut Broker, key: Option<&[u8]>, sequence: i32) -> RequestId {
    let id = broker.send(request(broker, key, sequence));
    broker.run();
    id
}

/// The offset of a publish that has completed.
fn outcome(broker: &mut Broker, id: RequestId) -> Result<u64, Rejection> {
    match broker.take_response(id).unwrap()? {
        Response::Published(published) => Ok(published.first_offset.get()),
        other => panic!("unexpected response {other:?}"),
    }
}

fn candidates(broker: &Broker) -> KeyHashes {
    let topic = broker.core.image().topic(ORDERS).unwrap();
    topic.checked_hashes().unwrap()
}

#[test]
fn held_batches_keep_their_order_although_a_proposal_is_lost() {
    let mut broker = broker();
    let agreed = send(&mut broker, Some(&key_of(&KeyHash::ALL)), 0);
    assert_eq!(outcome(&mut broker, agreed), Ok(0));
    assert_eq!(candidates(&broker), KeyHashes::ALL);

    broker.drops_proposals = true;
    let held = [
        send(
            &mut broker,
            Some(&key_of(&[KeyHash::Crc32, KeyHash::Fnv1a])),
            1,
        ),
        send(&mut broker, None, 2),
        send(
            &mut broker,
            Some(&key_of(&[KeyHash::Murmur2, KeyHash::Fnv1a])),
            3,
        ),
    ];
    assert!(held.iter().all(|id| broker.take_response(*id).is_none()));
    broker.drops_proposals = false;
    broker.advance_ms(1_200);
    assert_eq!(
        held.map(|id| outcome(&mut broker, id)),
        [Ok(1), Ok(2), Ok(3)]
    );
    assert_eq!(candidates(&broker), KeyHashes::only(KeyHash::Fnv1a));
}

#[test]
fn leader_that_loses_the_race_to_narrow_stores_nothing() {
    let mut broker = broker();
    broker.drops_proposals = true;
    let key = key_of(&[KeyHash::Crc32]);
    let held = send(&mut broker, Some(&key), 0);
    let topic = broker.core.image().topic(ORDERS).unwrap();
    let late = topic.narrowing(KeyHashes::only(KeyHash::Crc32));
    let winner = topic.narrowing(KeyHashes::only(KeyHash::Murmur2));
    broker.commit(winner);
    assert!(broker.core.image().clone().apply(&late).is_err());
    // The batch was checked with outdated candidates, so only its retry gets the final error.
    assert_eq!(outcome(&mut broker, held), Err(Rejection::SlotPaused));

    let conflict = PartitionerConflict {
        topic: KeyHashes::only(KeyHash::Murmur2),
        producer: KeyHashes::only(KeyHash::Crc32),
    };
    for _ in 0..2 {
        let retry = send(&mut broker, Some(&key), 0);
        let rejection = Rejection::PartitionerConflict(Some(conflict));
        assert_eq!(outcome(&mut broker, retry), Err(rejection));
    }
    let is_conflict = |report: &&Report| matches!(report, Report::PartitionerConflict(..));
    assert_eq!(broker.reports.iter().filter(is_conflict).count(), 1);
    assert_eq!(broker.core.counters().partitioner_conflicts, [0, 2, 0, 0]);
    let first = send(&mut broker, None, 0);
    assert_eq!(outcome(&mut broker, first), Ok(0));
}

#[test]
fn batches_are_held_for_a_limited_time() {
    let mut broker = broker();
    broker.drops_proposals = true;
    let key = key_of(&[KeyHash::Crc32]);
    let held = [send(&mut broker, Some(&key), 0), send(&mut broker, None, 1)];
    broker.advance_ms(12_000);
    let outcomes = held.map(|id| outcome(&mut broker, id));
    assert_eq!(outcomes, [Err(Rejection::PartitionerUndecided); 2]);
    let overtaking = send(&mut broker, None, 1);
    let overtaking = outcome(&mut broker, overtaking);
    assert!(matches!(overtaking, Err(Rejection::OutOfOrderSequence(_))));
}
