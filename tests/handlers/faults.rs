//! Bugs known from similar systems that a client can cause on a single broker.

use bytes::Bytes;
use corelog_batch::Codec;
use corelog_fixture::Broker;
use corelog_harness::message_api;
use corelog_steps::faults::{batch, batch_with_codec, bump, fetch_request, payload_for, publish};
use corelog_steps::kafka::TOPIC;
use corelog_wire::{ErrorCode, FetchPartition, FetchRequest};

fn start(partitions: u32) -> Broker {
    let broker = Broker::start();
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, partitions).unwrap();
    broker
}

#[test]
fn producer_gets_new_id_on_epoch_exhaustion() {
    let broker = start(1);
    let mut kafka = broker.kafka().unwrap();
    let (id, first_epoch) = kafka.init_producer().unwrap();
    assert_eq!(first_epoch, 0);
    let bump = |epoch: i16| bump(&broker, (id, epoch));
    assert_eq!(bump(0), (id, 1));
    assert_eq!(bump(i16::MAX - 2), (id, i16::MAX - 1));
    // Bump twice from the second-highest epoch and once from the highest.
    let mut ids = vec![id];
    for epoch in [i16::MAX - 1, i16::MAX - 1, i16::MAX] {
        let (new_id, epoch) = bump(epoch);
        assert_eq!(epoch, 0);
        assert!(
            !ids.contains(&new_id),
            "producer id {new_id} was already issued: {ids:?}"
        );
        ids.push(new_id);
    }
}

#[test]
fn large_partition_does_not_starve_others_in_a_fetch() {
    const PARTITIONS: i32 = 100;
    let broker = start(PARTITIONS.unsigned_abs());
    let mut kafka = broker.kafka().unwrap();
    for number in 0..100 {
        publish(&mut kafka, 0, batch(None, -1, &payload_for(number)));
    }
    for partition in 1..PARTITIONS {
        publish(&mut kafka, partition, batch(None, -1, b"small"));
    }
    for in_session in [false, true] {
        let mut kafka = broker.kafka().unwrap();
        let mut positions = vec![0; PARTITIONS as usize];
        let mut session_id = 0;
        let mut session_epoch = if in_session { 0 } else { -1 };
        let mut rounds = 0;
        while positions.contains(&0) {
            rounds += 1;
            assert!(rounds <= 20, "a partition is starved: {positions:?}");
            // The large partition is always listed first, and one of its batches fills the
            // response.
            let partitions = (0..)
                .zip(&positions)
                .map(|(partition, position)| FetchPartition {
                    partition,
                    fetch_offset: *position,
                    partition_max_bytes: 1 << 20,
                    ..FetchPartition::default()
                });
            let request = FetchRequest {
                session_id,
                session_epoch,
                ..fetch_request(50_000, partitions.collect())
            };
            let response = kafka.request(&request, 11).unwrap();
            assert_eq!(response.error_code, ErrorCode::NONE);
            if in_session {
                session_id = response.session_id;
                session_epoch += 1;
            }
            for partition_data in response
                .responses
                .into_iter()
                .flat_map(|topic| topic.partitions)
            {
                let records = partition_data.records.to_bytes();
                let batches = corelog_batch::batches(records).filter(Result::is_ok);
                positions[partition_data.partition_index as usize] += batches.count() as i64;
            }
        }
        assert!(rounds > 1, "the large partition did not fill a response");
    }
}

#[test]
fn corrupt_batches_are_rejected_without_closing_the_connection() {
    let broker = start(1);
    let mut kafka = broker.kafka().unwrap();
    for codec in Codec::ALL {
        let valid = batch_with_codec(codec);
        for position in [8, 16, 17, 22, 23, 57, valid.len() - 1] {
            let mut corrupt = valid.to_vec();
            corrupt[position] ^= 0x55;
            let response = kafka.produce(TOPIC, 0, Bytes::from(corrupt)).unwrap();
            assert_ne!(
                response.error_code,
                ErrorCode::NONE,
                "{codec}, byte {position}"
            );
        }
        let response = kafka.produce(TOPIC, 0, valid).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE, "{codec}");
    }
    let fetched = kafka.fetch(TOPIC, 0, 0).unwrap();
    assert_eq!(fetched.high_watermark, Codec::ALL.len() as i64);
}
