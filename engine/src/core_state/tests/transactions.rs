//! Transactions on one broker, and reads of them from a follower.

use std::boxed::Box;
use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions};

use super::cluster::{self, Cluster, orders};
use super::harness::{BILLS, Broker, ORDERS, partition};
use crate::batch_validation::VerifiedBatches;
use crate::controller::ensure_transactions_topic;
use crate::effect::Event;
use crate::ids::{
    Offset, PartitionId, Producer, ProducerEpoch, ProducerId, TenantId, TransactionSerial,
};
use crate::metadata::{
    Isolation, ManifestSummary, MetadataRecord, OffsetQuery, RemoteChange, RemoteLog,
};
use crate::operation::{Operation, PartitionOperation};
use crate::rejection::Rejection;
use crate::request::{Fetch, FetchPartition, FindOffset, Publish, Request, Response};
use crate::time::Monotonic;
use crate::transaction::Outcome::{Abort, Commit};
use crate::transaction::Protocol::{V1, V2};
use crate::transaction::*;

const LOGS: [PartitionId; 2] = [partition(ORDERS, 0), partition(BILLS, 1)];
const ID: &str = "billing";
const TIMEOUT_MS: u32 = 5_000;

fn broker() -> Broker {
    let mut broker = Broker::new();
    broker.create_coordinators();
    broker
}

fn request<T: Operation<Action = TransactionAction>>(broker: &Broker, operation: T) -> Request {
    let tenant = TenantId::ZERO;
    let id = ID.into();
    let coordinator = coordinator_of(broker.core.image(), tenant, ID).unwrap();
    ToCoordinator {
        coordinator,
        tenant,
        id,
        operation,
    }
    .into_request()
    .1
}

fn call<T: Operation<Action = TransactionAction>>(
    broker: &mut Broker,
    operation: T,
) -> Result<T::Response, Rejection> {
    Ok(ToCoordinator::<T>::response(broker.call(request(broker, operation))?).unwrap())
}

fn init(broker: &mut Broker, current: Option<Producer>) -> Result<Producer, Rejection> {
    call(
        broker,
        InitProducer {
            timeout_ms: TIMEOUT_MS,
            current,
            unused_id: ProducerId(7),
            is_exclusive: false,
        },
    )
}

fn ending(producer: Producer, outcome: Outcome, protocol: Protocol) -> EndTransaction {
    EndTransaction {
        producer,
        outcome,
        protocol,
        unused_id: Some(ProducerId(8)),
    }
}

fn add(broker: &mut Broker, producer: Producer) -> Result<(), Rejection> {
    let participants = LOGS
        .map(|partition| Participant {
            partition,
            group: None,
        })
        .into();
    call(
        broker,
        AddParticipants {
            producer,
            participants,
        },
    )
    .map(drop)
}

fn publish(
    partition: PartitionId,
    producer: Producer,
    sequence: i32,
    protocol: Protocol,
) -> Request {
    publish_records(partition, producer, sequence..sequence + 1, protocol)
}

fn publish_records(
    partition: PartitionId,
    producer: Producer,
    sequences: core::ops::Range<i32>,
    protocol: Protocol,
) -> Request {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: producer.id.0 as i64,
        producer_epoch: producer.epoch.0 as i16,
        base_sequence: sequences.start,
        transactional: true,
        ..BatchOptions::default()
    });
    for sequence in sequences {
        builder
            .append(1, Some(&sequence.to_be_bytes()), Some(b"value"), &[])
            .unwrap();
    }
    Request::Publish(Publish {
        partition,
        batches: VerifiedBatches::from_internal(builder.build().unwrap().freeze()),
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_rejected: false,
        ignores_min_insync: false,
        transaction: Some(Box::new(TransactionRef {
            id: ID.into(),
            protocol,
        })),
        serial: None,
        key_check: None,
    })
}

fn write(
    broker: &mut Broker,
    producer: Producer,
    sequence: i32,
    protocol: Protocol,
) -> Result<(), Rejection> {
    LOGS.iter().try_for_each(|log| {
        broker
            .call(publish(*log, producer, sequence, protocol))
            .map(drop)
    })
}

/// The visible offsets and the last stable offset, which must be the same in both partitions.
fn read(broker: &mut Broker) -> (Vec<i64>, u64) {
    let [first, second] = LOGS.map(|partition| {
        visible_offsets(
            broker
                .call(committed_fetch(partition, Offset::ZERO, 1 << 20))
                .unwrap(),
        )
    });
    assert_eq!(first, second);
    first
}

fn committed_fetch(partition: PartitionId, offset: Offset, bytes_max: usize) -> Request {
    let fetch = Fetch {
        partitions: std::vec![FetchPartition {
            partition,
            offset,
            bytes_max,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        }],
        bytes_min: 0,
        bytes_max,
        wait_until: Monotonic(0),
        client_zone: None,
        isolation: Isolation::ReadCommitted,
        reader: None,
        session: None,
        watcher: None,
    };
    Request::Fetch(fetch)
}

fn visible_offsets(response: Response) -> (Vec<i64>, u64) {
    let Response::Fetched(mut partitions) = response else {
        panic!("the fetch failed");
    };
    let fetched = partitions.remove(0).result.unwrap();
    let mut visibility = fetched.visibility();
    let chunks = fetched.batches.iter().cloned();
    let batches = chunks.flat_map(corelog_batch::batches).flatten();
    let visible = batches
        .filter(|batch| visibility.is_visible(&batch.0, &batch.1) && batch.0.record_count > 0);
    let offsets = Vec::from_iter(visible.map(|batch| batch.0.base_offset));
    (offsets, fetched.stable_end().0)
}

/// Like [`read`], from broker 2 for a consumer in its zone.
fn read_from_follower(cluster: &mut Cluster) -> (Vec<i64>, u64) {
    cluster.advance_ms(1_000);
    let mut request = cluster::fetch(0, Some("2".into()), Monotonic(0));
    if let Request::Fetch(fetch) = &mut request {
        fetch.isolation = Isolation::ReadCommitted;
    }
    visible_offsets(cluster.call(2, request).unwrap())
}

const PRODUCER: Producer = Producer {
    id: ProducerId(7),
    epoch: ProducerEpoch(0),
};

/// The test acts as the coordinator.
#[test]
fn follower_serves_only_transactions_with_a_committed_marker() {
    let mut cluster = Cluster::new();
    let mut ids = crate::tests::metadata::sequential_ids();
    let ids = &mut || ids().map(|byte| !byte);
    let records = ensure_transactions_topic(&cluster.image, &Default::default(), ids);
    cluster.commit(records.unwrap().remove(0));
    cluster.run();
    let mut visible = Vec::new();
    for (index, outcome) in (0..).zip([Abort, Commit, Abort, Commit]) {
        let first = 2 * index;
        let serial = TransactionSerial(index + 1);
        let request = cluster.send(1, publish(orders(), PRODUCER, index as i32, V1));
        let (_, id) = cluster.calls.pop().unwrap();
        let result = Ok(Response::Transaction(TransactionResponse::Add(serial)));
        cluster.step(1, Event::Response { id, result });
        cluster.run();
        cluster.published(1, request).unwrap().unwrap();
        cluster.restart(2);
        assert_eq!(read_from_follower(&mut cluster), (visible.clone(), first));

        // Only the follower stores the marker at first.
        [1, 3]
            .into_iter()
            .for_each(|broker| cluster.stall(broker, true));
        let marker = Marker {
            producer: PRODUCER,
            serial: Some(serial),
            outcome,
        };
        cluster.send(1, Request::Marker(orders(), marker));
        assert_eq!(read_from_follower(&mut cluster), (visible.clone(), first));
        let follower = cluster.replica(2, orders());
        assert_eq!(follower.log().durable_end(), Offset(first + 2));
        assert_eq!(follower.high_watermark(), Offset(first + 1));

        [1, 3]
            .into_iter()
            .for_each(|broker| cluster.stall(broker, false));
        visible.extend((outcome == Commit).then_some(first as i64));
        assert_eq!(
            read_from_follower(&mut cluster),
            (visible.clone(), first + 2)
        );
    }
}

#[test]
fn transactional_write_is_rejected_without_coordinators() {
    let mut broker = Broker::new();
    for protocol in [V1, V2] {
        let result = write(&mut broker, PRODUCER, 0, protocol);
        assert_eq!(result, Err(Rejection::TransactionUnverified));
    }
    assert_eq!(read(&mut broker), (Vec::new(), 0));
}

#[test]
fn only_committed_records_are_visible_after_any_restart() {
    for (protocol, is_clean) in [(V1, false), (V1, true), (V2, false), (V2, true)] {
        let mut broker = broker();
        let mut producer = init(&mut broker, None).unwrap();
        let mut visible = Vec::new();
        for (index, outcome) in (0..).zip([Commit, Abort, Abort, Commit, Abort]) {
            if protocol == V1 {
                add(&mut broker, producer).unwrap();
            }
            write(
                &mut broker,
                producer,
                if protocol == V1 { index } else { 0 },
                protocol,
            )
            .unwrap();
            if is_clean && index % 2 == 0 {
                broker.stop_and_restart(|_| {})
            } else {
                broker.restart(|_| {})
            }
            let first = 2 * index as u64;
            assert_eq!(read(&mut broker), (visible.clone(), first));
            producer = call(&mut broker, ending(producer, outcome, protocol)).unwrap();
            visible.extend((outcome == Commit).then_some(first as i64));
            broker.restart(|_| {});
            assert_eq!(read(&mut broker), (visible.clone(), first + 2));
        }
    }
}

#[test]
fn open_transaction_stays_hidden_if_a_tiered_log_start_overtakes_the_read() {
    let mut broker = broker();
    let log = LOGS[0];
    broker.configure(ORDERS, &[("remote.storage.enable", "true")]);
    let producer = init(&mut broker, None).unwrap();
    broker.append(log, &[2], 10).unwrap();
    broker
        .call(publish_records(log, producer, 0..4, V2))
        .unwrap();
    // The restart empties the cache, so the fetch waits for the disk.
    broker.stop_and_restart(|_| {});
    let fetch = broker.send(committed_fetch(log, Offset::ZERO, 1 << 20));
    assert!(broker.take_response(fetch).is_none());

    // DeleteRecords moves the start, and with it the last stable offset, into the open transaction.
    let epoch = broker.core.describe(log).unwrap().leader_epoch;
    broker.commit(MetadataRecord::RemoteLogChanged {
        partition: log,
        epoch,
        change: RemoteChange::Start(Offset(3), None),
    });
    broker.run();
    let (visible, _) = visible_offsets(broker.take_response(fetch).unwrap().unwrap());
    assert!(!visible.contains(&1), "{visible:?}");
}

#[test]
fn waiting_fetch_wakes_when_the_log_start_passes_an_open_transaction() {
    let mut broker = broker();
    let log = LOGS[0];
    let producer = init(&mut broker, None).unwrap();
    broker
        .call(publish_records(log, producer, 0..2, V2))
        .unwrap();
    let Request::Fetch(mut fetch) = committed_fetch(log, Offset::ZERO, 1 << 20) else {
        unreachable!()
    };
    fetch.wait_until = Monotonic(u64::MAX);
    let fetch = broker.send(Request::Fetch(fetch));
    assert!(broker.take_response(fetch).is_none());
    broker
        .call(Request::DeleteRecords(log, Some(Offset(2))))
        .unwrap();
    assert!(broker.take_response(fetch).is_some());
}

#[test]
fn last_stable_offset_stays_when_the_remote_tier_becomes_known() {
    let mut broker = broker();
    let log = LOGS[0];
    let producer = init(&mut broker, None).unwrap();
    broker
        .call(publish_records(log, producer, 0..4, V2))
        .unwrap();
    // A follower gets into this state if it deletes uploaded records before it has their marker and the metadata.
    broker
        .call(Request::DeleteRecords(log, Some(Offset(2))))
        .unwrap();
    let before = broker.core.describe(log).unwrap();
    assert_eq!(before.last_stable_offset, Some(Offset(2)));

    broker.configure(ORDERS, &[("remote.storage.enable", "true")]);
    let manifest = ManifestSummary {
        epoch: before.leader_epoch,
        attempt: 1,
        start: Offset::ZERO,
        bytes: 100,
        first_bytes: 100,
        first_append_ms: 1,
        max_timestamp_ms: 1,
    };
    let uploaded = RemoteLog {
        end: Offset(2),
        version: 1,
        manifest: Some(manifest),
        ..RemoteLog::default()
    };
    broker.commit(MetadataRecord::RemoteLogChanged {
        partition: log,
        epoch: before.leader_epoch,
        change: RemoteChange::Replace(0, uploaded),
    });
    let after = broker.core.describe(log).unwrap();
    assert_eq!(after.log_start_offset, Offset::ZERO);
    assert_eq!(after.last_stable_offset, Some(Offset(2)));
}

#[test]
fn coordinator_is_unavailable_until_a_failed_read_succeeds() {
    let mut broker = broker();
    let producer = init(&mut broker, None).unwrap();
    let log = coordinator_of(broker.core.image(), TenantId::ZERO, ID).unwrap();
    broker.restart_with_failed_read(log);
    // A coordinator without its state would issue the first epoch again.
    assert_eq!(init(&mut broker, None), Err(Rejection::StorageError));

    broker.fail_next_read(log);
    broker.advance_ms(1_000);
    assert_eq!(init(&mut broker, None), Err(Rejection::StorageError));

    broker.advance_ms(1_000);
    assert!(init(&mut broker, None).unwrap().epoch > producer.epoch);
    assert_eq!(broker.core.counters().log_failures, 1);
}

#[test]
fn coordinator_with_a_record_of_an_unknown_version_is_unavailable() {
    let mut broker = broker();
    init(&mut broker, None).unwrap();
    let log = coordinator_of(broker.core.image(), TenantId::ZERO, ID).unwrap();
    // The value is the byte 7.
    broker.append(log, &[1], 1).unwrap();
    broker.restart(|_| {});
    broker.advance_ms(2_000);
    assert_eq!(init(&mut broker, None), Err(Rejection::StorageError));
    let reports = std::format!("{:?}", broker.reports);
    assert!(reports.contains("format version 7"), "{reports}");
}

#[test]
fn commit_is_atomic_whenever_the_broker_crashes() {
    for steps in 0..12 {
        let mut broker = broker();
        let producer = init(&mut broker, None).unwrap();
        write(&mut broker, producer, 0, V2).unwrap();
        let id = broker.send(request(&broker, ending(producer, Commit, V2)));
        (0..steps).for_each(|_| _ = broker.run_once());
        let is_acknowledged = broker.take_response(id).is_some();
        broker.restart(|_| {});
        broker.advance_ms(u64::from(TIMEOUT_MS) + 2_000);
        let (visible, stable) = read(&mut broker);
        assert!(stable == 2 && (visible == [0] || !is_acknowledged));
        assert_eq!(
            call(&mut broker, ending(producer, Commit, V2)).is_ok(),
            visible == [0]
        );
    }
}

#[test]
fn fenced_producer_and_illegal_transitions_change_nothing() {
    let mut broker = broker();
    let zombie = init(&mut broker, None).unwrap();
    assert_eq!(
        write(&mut broker, zombie, 0, V1),
        Err(Rejection::InvalidTxnState)
    );
    assert_eq!(
        call(&mut broker, ending(zombie, Commit, V2)),
        Err(Rejection::InvalidTxnState)
    );
    write(&mut broker, zombie, 0, V2).unwrap();
    let producer = init(&mut broker, None).unwrap();
    let fenced = Rejection::ProducerFenced;
    for protocol in [V1, V2] {
        assert_eq!(write(&mut broker, zombie, 1, protocol), Err(fenced));
        assert_eq!(
            call(&mut broker, ending(zombie, Commit, protocol)),
            Err(fenced)
        );
    }
    assert_eq!(init(&mut broker, Some(zombie)), Err(fenced));
    let other = Producer {
        id: ProducerId(9),
        ..producer
    };
    assert_eq!(
        add(&mut broker, other),
        Err(Rejection::InvalidProducerIdMapping)
    );
    assert_eq!(read(&mut broker), (Vec::new(), 2));
    assert_eq!(
        call(&mut broker, DescribeTransaction).unwrap().state,
        TransactionState::Empty
    );
}

#[test]
fn timed_out_producer_cannot_commit_but_can_continue() {
    let mut broker = broker();
    let producer = init(&mut broker, None).unwrap();
    write(&mut broker, producer, 0, V2).unwrap();
    broker.advance_ms(u64::from(TIMEOUT_MS) + 2_000);
    assert_eq!(read(&mut broker), (Vec::new(), 2));
    assert_eq!(
        call(&mut broker, ending(producer, Commit, V2)),
        Err(Rejection::InvalidTxnState)
    );
    let next = init(&mut broker, Some(producer)).unwrap();
    assert_eq!(init(&mut broker, Some(producer)), Ok(next));
    write(&mut broker, next, 0, V2).unwrap();
}

#[test]
fn only_one_exclusive_caller_gets_the_next_epoch() {
    let mut broker = broker();
    let current = init(&mut broker, None).ok();
    let [first, second, retry] = [8, 9, 8].map(|id| {
        call(
            &mut broker,
            InitProducer {
                timeout_ms: TIMEOUT_MS,
                current,
                unused_id: ProducerId(id),
                is_exclusive: true,
            },
        )
    });
    assert_eq!(
        (second, retry),
        (Err(Rejection::ProducerFenced), Ok(first.unwrap()))
    );
}

#[test]
fn tenant_cannot_exhaust_the_coordinator_with_group_names() {
    let mut broker = broker();
    let producer = init(&mut broker, None).unwrap();
    let participants = std::vec![Participant {
        partition: LOGS[0],
        group: Some("g".repeat(1 << 20))
    }];
    assert_eq!(
        call(
            &mut broker,
            AddParticipants {
                producer,
                participants
            }
        ),
        Err(Rejection::InvalidGroupId)
    );
}

#[test]
fn delayed_marker_does_not_end_the_next_transaction() {
    let mut broker = broker();
    let producer = init(&mut broker, None).unwrap();
    add(&mut broker, producer).unwrap();
    call(&mut broker, ending(producer, Commit, V1)).unwrap();
    add(&mut broker, producer).unwrap();
    write(&mut broker, producer, 0, V1).unwrap();
    broker.restart(|_| {});
    let mut marker = Marker {
        producer,
        serial: Some(TransactionSerial(1)),
        outcome: Commit,
    };
    LOGS.iter()
        .for_each(|log| _ = broker.call(Request::Marker(*log, marker)).unwrap());
    assert_eq!(read(&mut broker), (Vec::new(), 1));
    // An administrator may abort, but not commit.
    marker.serial = None;
    assert_eq!(
        broker.call(Request::Marker(LOGS[0], marker)).err(),
        Some(Rejection::InvalidTxnState)
    );
    marker.outcome = Abort;
    LOGS.iter()
        .for_each(|log| _ = broker.call(Request::Marker(*log, marker)).unwrap());
    assert_eq!(read(&mut broker), (Vec::new(), 3));
}

#[test]
fn flood_of_empty_transactions_is_throttled_and_evicts_no_recent_marker() {
    let mut broker = super::producers::broker_with_capacity(16);
    let marker = |broker: &mut Broker, id| {
        let marker = Marker {
            producer: Producer {
                id: ProducerId(id),
                epoch: ProducerEpoch::ZERO,
            },
            serial: Some(TransactionSerial(1)),
            outcome: Commit,
        };
        let response = broker.call(Request::Marker(LOGS[0], marker))?;
        Ok(matches!(response, Response::Published(published) if published.is_duplicate))
    };
    let results = Vec::from_iter((0..200).map(|id| marker(&mut broker, id)));
    broker.advance_ms(super::producers::HORIZON_MS / 2);
    assert_eq!(marker(&mut broker, 0), Ok(true));
    assert_eq!(results[199], Err(Rejection::Overloaded));
    (0..3).for_each(|_| broker.advance_ms(super::producers::HORIZON_MS));
    assert_eq!(marker(&mut broker, 199), Ok(false));
}

#[test]
fn markers_are_throttled_only_for_the_tenant_that_fills_the_producer_state() {
    let mut broker = super::producers::broker_with_capacity(64);
    let other = broker.create_tenant();
    for log in LOGS {
        super::producers::flood(&mut broker, log, 100..200);
    }
    let marker = Marker {
        producer: PRODUCER,
        serial: Some(TransactionSerial(1)),
        outcome: Commit,
    };
    let write = |broker: &mut Broker, log| broker.call(Request::Marker(log, marker)).map(drop);
    let unused = partition(ORDERS, 1);
    assert_eq!(write(&mut broker, unused), Err(Rejection::Overloaded));
    assert_eq!(write(&mut broker, other), Ok(()));
    broker.advance_ms(3 * super::producers::HORIZON_MS);
    assert_eq!(write(&mut broker, unused), Ok(()));
}

#[test]
fn pipelined_batches_wait_for_the_verification_of_the_first() {
    let mut broker = broker();
    let producer = init(&mut broker, None).unwrap();
    let ids = [0, 1, 2].map(|sequence| broker.send(publish(LOGS[0], producer, sequence, V2)));
    broker.run();
    for (offset, id) in (0..).zip(ids) {
        let response = broker.take_response(id);
        assert!(
            matches!(response, Some(Ok(Response::Published(published))) if published.first_offset.0 == offset)
        );
    }
}

#[test]
fn exhausted_epochs_lead_to_a_new_id_and_the_log_is_truncated() {
    let mut broker = broker();
    let mut producer = init(&mut broker, None).unwrap();
    while !needs_unused_id(producer) {
        for _ in 0..1_000.min(ProducerEpoch::MAX.0 - 2 - producer.epoch.0) {
            broker.send(request(&broker, ending(producer, Abort, V2)));
            broker.send(request(&broker, ending(producer, Abort, V2)));
            producer.epoch.0 += 1;
        }
        broker.run();
    }
    write(&mut broker, producer, 0, V2).unwrap();
    let next = call(&mut broker, ending(producer, Commit, V2)).unwrap();
    assert_eq!((next.id, next.epoch), (ProducerId(8), ProducerEpoch::ZERO));
    write(&mut broker, next, 0, V2).unwrap();
    broker.advance_ms(2_000);
    let coordinator = coordinator_of(broker.core.image(), TenantId::ZERO, ID).unwrap();
    assert!(broker.core.describe(coordinator).unwrap().log_start_offset > Offset(60_000));
    broker.restart(|_| {});
    call(&mut broker, ending(next, Commit, V2)).unwrap();
    assert_eq!(read(&mut broker), (std::vec![0, 2], 4));
}

#[test]
fn remote_tier_has_only_stable_records_and_knows_the_aborted_ones() {
    let mut broker = broker();
    let log = LOGS[0];
    let settings = [
        ("remote.storage.enable", "true"),
        ("segment.bytes", "65536"),
        ("local.retention.bytes", "1"),
    ];
    broker.configure(ORDERS, &settings);
    let mut producer = init(&mut broker, None).unwrap();
    let remote_end = |broker: &Broker| broker.core.image().remote_log(log).unwrap().end;
    let mut expected = Vec::new();
    for outcome in [Abort, Commit, Abort, Abort, Commit] {
        let first = broker.core.describe(log).unwrap().log_end_offset;
        // Each transaction spans several segments.
        for sequence in 0..3 {
            let offset = first.to_wire() + 2 * i64::from(sequence);
            broker.call(publish(log, producer, sequence, V2)).unwrap();
            broker.append(log, &[2], 40_000).unwrap();
            expected.extend(
                (outcome == Commit)
                    .then_some(offset)
                    .into_iter()
                    .chain([offset + 1]),
            );
        }
        broker.advance_ms(3_000);
        assert!(remote_end(&broker) <= first);
        producer = call(&mut broker, ending(producer, outcome, V2)).unwrap();
    }
    broker.append(log, &[2], 65_000).unwrap();
    broker.advance_ms(5_000);
    broker.stop_and_restart(|_| {});
    assert_eq!(
        broker
            .core
            .describe(log)
            .unwrap()
            .remote
            .unwrap()
            .local_start
            .0,
        35
    );

    for (start, bytes_max) in (0..35).flat_map(|start| [(start, 1), (start, 1 << 20)]) {
        let mut offset = Offset(start);
        let mut visible = Vec::new();
        while offset < remote_end(&broker) {
            let fetch = committed_fetch(log, offset, bytes_max);
            let Ok(Response::Fetched(mut partitions)) = broker.call(fetch) else {
                panic!("the fetch failed");
            };
            let fetched = partitions.remove(0).result.unwrap();
            let mut visibility = fetched.visibility();
            for (header, batch) in fetched
                .batches
                .into_iter()
                .flat_map(corelog_batch::batches)
                .flatten()
            {
                visible.extend(
                    visibility
                        .is_visible(&header, &batch)
                        .then_some(header.base_offset),
                );
                offset = Offset(header.next_offset() as u64);
            }
        }
        assert_eq!(
            visible,
            expected[expected.partition_point(|offset| *offset < start as i64)..]
        );
    }

    // Only the markers have later timestamps, in both tiers.
    write(&mut broker, producer, 0, V2).unwrap();
    call(&mut broker, ending(producer, Commit, V2)).unwrap();
    for (query, offset) in [
        (OffsetQuery::AtOrAfterMs(3), None),
        (OffsetQuery::MaxTimestamp, Some(Offset(1))),
    ] {
        let find = FindOffset {
            partition: log,
            query,
            leader_epoch: None,
            isolation: Isolation::ReadCommitted,
            reader: None,
        };
        let found = broker.call(Request::FindOffset(find));
        assert!(
            matches!(found, Ok(Response::OffsetFound(record)) if record.offset == offset),
            "{found:?}"
        );
    }
}

#[test]
fn compaction_removes_aborted_records_and_stops_at_an_open_transaction() {
    let mut broker = broker();
    let eager = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
        ("delete.retention.ms", "0"),
    ];
    LOGS.iter()
        .for_each(|log| broker.configure(log.topic, &eager));
    let mut producer = init(&mut broker, None).unwrap();
    // All records have the same key.
    for outcome in [Commit, Abort] {
        write(&mut broker, producer, 0, V2).unwrap();
        producer = call(&mut broker, ending(producer, outcome, V2)).unwrap();
    }
    broker.advance_ms(1_000);
    write(&mut broker, producer, 0, V2).unwrap();
    broker.advance_ms(4_000);
    assert_eq!(read(&mut broker), (std::vec![0], 4));
    assert_eq!(
        broker
            .core
            .describe(LOGS[0])
            .unwrap()
            .compaction
            .unwrap()
            .clean_offset,
        Offset(4)
    );
    call(&mut broker, ending(producer, Commit, V2)).unwrap();
    broker.advance_ms(8_000);
    broker.restart(|_| {});
    let batches = broker.read(LOGS[0], 0, 1 << 20).unwrap();
    let batches = Vec::from_iter(batches.iter().map(|batch| {
        (
            batch.0.base_offset,
            batch.0.record_count,
            batch.0.attributes.is_transactional(),
        )
    }));
    assert_eq!(batches, [(0, 0, false), (4, 1, false), (5, 1, true)]);
}
