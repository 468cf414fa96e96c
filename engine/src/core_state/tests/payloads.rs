//! Large payloads on one broker, with a store in memory.

use std::boxed::Box;
use std::string::String;
use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef, headers};

use super::harness::{BILLS, Broker, ORDERS, partition, publish_request};
use crate::batch_validation::{BatchValidator, Progress, PublishRules, VerifiedBatches};
use crate::ids::{Offset, PartitionId, ProducerId, TenantId, TopicId};
use crate::metadata::{ClusterConfigChange, MetadataRecord};
use crate::objects::{AdoptObject, OpenUpload, PayloadRef, catalog_for, catalog_of, payload_path};
use crate::operation::{PartitionOperation, ToLeader};
use crate::rejection::Rejection;
use crate::request::{Publish, Request, Response};
use crate::transaction::{InitProducer, Protocol, ToCoordinator, TransactionRef, coordinator_of};

const LOG: PartitionId = partition(ORDERS, 0);
const TRANSACTIONAL_ID: &str = "billing";
const TTL_MS: u64 = 3_000;
const GRACE_MS: u64 = 4_000;

fn broker() -> Broker {
    let mut broker = Broker::with(|settings| {
        settings.config.object_url_ttl_ms = TTL_MS;
        settings.config.object_grace_ms = GRACE_MS;
        settings.config.object_sweep_interval_ms = 5_000;
        settings.store.snapshot_bytes = 300;
    });
    broker.create_catalog();
    broker
}

pub(super) fn open(broker: &mut Broker, nonce: u64) -> PayloadRef {
    let catalog = catalog_for(broker.core.image(), nonce).unwrap();
    let open = OpenUpload {
        topic: ORDERS,
        size: 3,
        sha256: Some([7; 32]),
        encryption: "AES256".into(),
        nonce,
    };
    let response = broker
        .call(ToLeader(catalog, open).into_request().1)
        .unwrap();
    ToLeader::<OpenUpload>::response(response)
        .unwrap()
        .reference
}

pub(super) fn put(broker: &mut Broker, reference: &PayloadRef) -> String {
    let path = payload_path(TenantId::ZERO, reference.id);
    broker.objects.insert(path.clone(), std::vec![1, 2, 3]);
    path
}

fn validate(codec: Codec, name: &str, value: &str) -> Result<VerifiedBatches, Rejection> {
    let options = BatchOptions {
        codec,
        ..BatchOptions::default()
    };
    validate_with(options, name, value)
}

fn validate_with(
    options: BatchOptions,
    name: &str,
    value: &str,
) -> Result<VerifiedBatches, Rejection> {
    let mut builder = BatchBuilder::new(options);
    let header = HeaderRef {
        key: name.as_bytes(),
        value: Some(value.as_bytes()),
    };
    builder.append(1, Some(b"key"), None, &[header]).unwrap();
    let batch = builder.build().unwrap().freeze();
    match BatchValidator::new(batch, PublishRules::PERMISSIVE).step(usize::MAX) {
        Ok(Progress::Done(batches)) => Ok(batches),
        other => Err(other.unwrap_err().rejection),
    }
}

pub(super) fn publish(
    broker: &mut Broker,
    to: PartitionId,
    upload: &PayloadRef,
) -> Result<u64, Rejection> {
    let batches = validate(Codec::Zstd, headers::UPLOAD_ID, &upload.upload_id())?;
    broker
        .publish_batches(to, batches)
        .map(|published| published.first_offset.0)
}

#[test]
fn clients_cannot_store_reserved_headers() {
    let reference = PayloadRef::default().upload_id();
    for codec in [Codec::None, Codec::Gzip] {
        for name in [headers::OBJECT, headers::ATTEMPT, headers::dead_letter::MAC] {
            let stored = validate(codec, name, "1").unwrap();
            let message = crate::share::Message::find(stored.bytes(), Offset::ZERO).unwrap();
            assert_eq!(message.headers.refs().len(), 0);
            assert!(stored.references().is_empty());
        }
        for (name, value) in [(headers::UPLOAD_ID, "1"), (headers::OBJECT, &reference)] {
            assert_eq!(
                validate(codec, name, value).err(),
                Some(Rejection::InvalidRecord)
            );
        }
        for name in [headers::MESSAGE_ID, headers::DELIVER_AT] {
            assert!(validate(codec, name, "1").is_ok());
        }
    }
}

#[test]
fn references_survive_forwarding() {
    let upload_id = PayloadRef::default().upload_id();
    let batches = validate(Codec::None, headers::UPLOAD_ID, &upload_id).unwrap();
    let bytes = crate::encoding::encode(&batches, 0);
    let decoded: VerifiedBatches = crate::encoding::decode(&bytes).unwrap();
    assert_eq!(decoded.references(), [PayloadRef::default()]);
    assert_eq!(decoded.bytes(), batches.bytes());
}

#[test]
fn catalog_with_a_record_of_an_unknown_version_is_unavailable_and_deletes_nothing() {
    let mut broker = broker();
    let upload = open(&mut broker, 1);
    let path = put(&mut broker, &upload);
    let log = catalog_for(broker.core.image(), 1).unwrap();
    // The value is the byte 7.
    broker.append(log, &[1], 1).unwrap();
    broker.restart(|_| {});
    assert_eq!(
        publish(&mut broker, LOG, &upload),
        Err(Rejection::CatalogUnavailable)
    );
    // An empty catalog would take the object for an orphan.
    broker.advance_ms(10 * (TTL_MS + GRACE_MS));
    assert!(broker.objects.contains_key(&path));
    let reports = std::format!("{:?}", broker.reports);
    assert!(reports.contains("format version 7"), "{reports}");
}

#[test]
fn only_a_stored_upload_of_the_topic_is_published() {
    let mut broker = broker();
    let upload = open(&mut broker, 1);
    assert_eq!(
        publish(&mut broker, LOG, &upload),
        Err(Rejection::UploadIncomplete)
    );
    put(&mut broker, &upload);
    let other_topic = publish(&mut broker, partition(BILLS, 0), &upload);
    assert_eq!(other_topic, Err(Rejection::UnknownUpload));
    for change in [
        |reference: &mut PayloadRef| reference.size = 4,
        |reference: &mut PayloadRef| reference.sha256[0] = 0,
        |reference: &mut PayloadRef| reference.encryption.clear(),
        |reference: &mut PayloadRef| reference.id.0[15] ^= 1,
    ] {
        let mut forged = upload.clone();
        change(&mut forged);
        assert_eq!(
            publish(&mut broker, LOG, &forged),
            Err(Rejection::UnknownUpload)
        );
    }
    assert_eq!(publish(&mut broker, LOG, &upload), Ok(0));
    let (header, batch) = broker.read(LOG, 0, 1).unwrap().remove(0);
    let body = batch.slice(corelog_batch::HEADER_BYTES..);
    let record = corelog_batch::records(&header, body)
        .next()
        .unwrap()
        .unwrap();
    assert_eq!(record.value.unwrap(), upload.to_json());
    assert_eq!(
        PayloadRef::from_headers(record.headers.refs()),
        Some(upload)
    );
    assert!(batch.len() < 1_024);
}

#[test]
fn payload_lives_until_a_grace_period_after_its_last_reference() {
    let mut broker = broker();
    let upload = open(&mut broker, 1);
    let path = put(&mut broker, &upload);
    let logs = [LOG, partition(ORDERS, 1)];
    logs.iter()
        .for_each(|log| _ = publish(&mut broker, *log, &upload).unwrap());
    for log in logs {
        broker.advance_ms(4 * GRACE_MS);
        broker.restart(|_| {});
        broker.call(Request::DeleteRecords(log, None)).unwrap();
        broker.advance_ms(GRACE_MS);
        assert!(broker.objects.contains_key(&path));
    }
    broker.advance_ms(2 * GRACE_MS);
    assert!(broker.objects.is_empty());
    assert_eq!(broker.core.object_usage().count(), 0);
    assert_eq!(
        publish(&mut broker, LOG, &upload),
        Err(Rejection::UnknownUpload)
    );
}

#[test]
fn retry_of_a_stored_batch_is_a_duplicate_after_its_payload_is_deleted() {
    let mut broker = broker();
    let upload = open(&mut broker, 1);
    put(&mut broker, &upload);
    let send = |broker: &mut Broker, base_sequence| {
        let options = BatchOptions {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence,
            ..BatchOptions::default()
        };
        let batches = validate_with(options, headers::UPLOAD_ID, &upload.upload_id()).unwrap();
        let published = broker.publish_batches(LOG, batches);
        published.map(|published| published.first_offset.0)
    };
    assert_eq!(send(&mut broker, 0), Ok(0));
    broker.call(Request::DeleteRecords(LOG, None)).unwrap();
    broker.advance_ms(6 * GRACE_MS);
    assert!(broker.objects.is_empty());
    assert_eq!(send(&mut broker, 0), Ok(0));
    assert_eq!(send(&mut broker, 1), Err(Rejection::UnknownUpload));
}

#[test]
fn expired_and_late_uploads_are_deleted() {
    let mut broker = broker();
    let upload = open(&mut broker, 1);
    put(&mut broker, &upload);
    broker.advance_ms(TTL_MS + 2_000);
    assert!(broker.objects.is_empty());
    put(&mut broker, &upload);
    assert_eq!(
        publish(&mut broker, LOG, &upload),
        Err(Rejection::UploadExpired)
    );
    for _ in 0..2 {
        broker.advance_ms(3 * GRACE_MS);
        assert!(broker.objects.is_empty());
        put(&mut broker, &upload);
    }
}

#[test]
fn compaction_keeps_every_pin() {
    let mut broker = broker();
    for nonce in (0..80).step_by(8) {
        let upload = open(&mut broker, nonce);
        put(&mut broker, &upload);
        publish(&mut broker, LOG, &upload).unwrap();
    }
    broker.advance_ms(3_000);
    let catalog = catalog_for(broker.core.image(), 0).unwrap();
    assert!(broker.core.describe(catalog).unwrap().log_start_offset.0 >= 30);
    broker.restart(|_| {});
    broker.advance_ms(4 * GRACE_MS);
    assert_eq!(broker.objects.len(), 10);
    broker.delete_topic(ORDERS);
    broker.advance_ms(3 * GRACE_MS);
    assert!(broker.objects.is_empty());
}

#[test]
fn payloads_stay_readable_after_a_loss_of_the_catalog() {
    let mut broker = broker();
    let upload = open(&mut broker, 1);
    let catalog = catalog_for(broker.core.image(), 1).unwrap();
    let files = broker.disks[&catalog].files.clone();
    let path = put(&mut broker, &upload);
    publish(&mut broker, LOG, &upload).unwrap();
    broker.restart(|broker| {
        broker.disks.get_mut(&catalog).unwrap().files = files;
        broker.accept_loss(catalog);
    });
    broker.advance_ms(5 * GRACE_MS);
    assert!(broker.objects.contains_key(&path));
    let find = crate::objects::FindObject {
        topic: ORDERS,
        reference: upload,
    };
    broker
        .call(ToLeader(catalog, find).into_request().1)
        .unwrap();
}

#[test]
fn payload_is_deleted_after_compaction_has_removed_its_last_reference() {
    let mut broker = broker();
    let eager = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    broker.configure(ORDERS, &eager);
    let uploads = [8, 16, 24].map(|nonce| open(&mut broker, nonce));
    let paths = uploads.each_ref().map(|upload| put(&mut broker, upload));
    // All records have the same key. The first upload is published again after the second.
    for index in [0, 1, 2, 0] {
        let log = if index == 2 {
            partition(ORDERS, 1)
        } else {
            LOG
        };
        publish(&mut broker, log, &uploads[index]).unwrap();
    }
    let stored = |broker: &Broker| {
        paths
            .each_ref()
            .map(|path| broker.objects.contains_key(path))
    };
    broker.advance_ms(GRACE_MS);
    assert_eq!(stored(&broker), [true; 3]);
    broker.restart(|_| {});
    broker.advance_ms(5 * GRACE_MS);
    assert_eq!(stored(&broker), [true, false, true]);
    let replacement = validate(Codec::None, "header", "value").unwrap();
    broker.publish_batches(LOG, replacement).unwrap();
    broker.advance_ms(5 * GRACE_MS);
    assert_eq!(stored(&broker), [false, false, true]);
}

/// Makes producer 7 the owner of [`TRANSACTIONAL_ID`].
fn init_transactions(broker: &mut Broker) {
    broker.create_coordinators();
    let tenant = TenantId::ZERO;
    let id = TRANSACTIONAL_ID;
    let init = ToCoordinator {
        coordinator: coordinator_of(broker.core.image(), tenant, id).unwrap(),
        tenant,
        id: id.into(),
        operation: InitProducer {
            timeout_ms: 5_000,
            current: None,
            unused_id: ProducerId(7),
            is_exclusive: false,
        },
    };
    let (_, request) = init.into_request();
    broker.call(request).unwrap();
}

fn transactional_publish(sequence: i32, header: &str, upload: &PayloadRef) -> Publish {
    let options = BatchOptions {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: sequence,
        transactional: true,
        ..BatchOptions::default()
    };
    let batches = validate_with(options, header, &upload.upload_id()).unwrap();
    Publish {
        transaction: Some(Box::new(TransactionRef {
            id: TRANSACTIONAL_ID.into(),
            protocol: Protocol::V2,
        })),
        ..publish_request(LOG, batches)
    }
}

#[test]
fn publishes_that_wait_for_pins_leave_memory_for_transactions() {
    let mut broker = Broker::with(|settings| settings.memory_bytes = 8 << 20);
    broker.create_catalog();
    init_transactions(&mut broker);
    let upload = open(&mut broker, 1);
    put(&mut broker, &upload);

    // Nothing is confirmed until the broker runs. An eighth of the memory holds 64 such publishes.
    let responses = Vec::from_iter((0..65).map(|_| {
        let batches = validate(Codec::None, headers::UPLOAD_ID, &upload.upload_id()).unwrap();
        let request = broker.send(Request::Publish(publish_request(LOG, batches)));
        broker.take_response(request)
    }));
    assert!(responses[..64].iter().all(Option::is_none));
    assert!(matches!(responses[64], Some(Err(Rejection::Overloaded))));
    let transactional = transactional_publish(0, "plain", &upload);
    broker.call(Request::Publish(transactional)).unwrap();
}

#[test]
fn publish_that_only_follows_pins_times_out_like_them() {
    let mut broker = broker();
    let upload = open(&mut broker, 1);
    put(&mut broker, &upload);
    let [pinned, plain] = [(0, headers::UPLOAD_ID), (1, "plain")].map(|(base_sequence, header)| {
        let options = BatchOptions {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence,
            ..BatchOptions::default()
        };
        let batches = validate_with(options, header, &upload.upload_id()).unwrap();
        publish_request(LOG, batches)
    });
    let deadline = broker.now().monotonic;
    let pinned = broker.send(Request::Publish(pinned));
    let late = broker.send(Request::Publish(Publish { deadline, ..plain }));
    broker.run();
    assert!(matches!(broker.take_response(pinned), Some(Ok(_))));
    assert!(matches!(
        broker.take_response(late),
        Some(Err(Rejection::CatalogUnavailable))
    ));
    assert_eq!(broker.core.describe(LOG).unwrap().log_end_offset, Offset(1));
}

#[test]
fn publishes_keep_their_order_through_verification_and_pins() {
    let mut broker = broker();
    init_transactions(&mut broker);
    let upload = open(&mut broker, 1);
    put(&mut broker, &upload);

    // The first publish needs both confirmations, the second none, and the third a pin.
    let mut requests = Vec::new();
    for (sequence, header) in (0..).zip([headers::UPLOAD_ID, "plain", headers::UPLOAD_ID]) {
        let publish = transactional_publish(sequence, header, &upload);
        requests.push(broker.send(Request::Publish(publish)));
    }
    assert_eq!(
        broker.core.describe(LOG).unwrap().log_end_offset,
        Offset::ZERO
    );
    broker.run();
    for (offset, request) in (0..).zip(requests) {
        match broker.take_response(request) {
            Some(Ok(Response::Published(published))) => {
                assert_eq!(published.first_offset, Offset(offset))
            }
            other => panic!("{other:?}"),
        }
    }
}

fn configure(broker: &mut Broker, name: &str, value: &str) {
    broker.commit(MetadataRecord::ClusterConfigChanged(ClusterConfigChange {
        values: std::vec![(name.into(), Some(value.into()))],
        ..ClusterConfigChange::default()
    }));
}

/// The topic of a restore that has not created it.
const RESTORED: TopicId = TopicId([9; 16]);

/// Pins the default payload for [`RESTORED`], and returns its partition of the catalog.
fn adopt(broker: &mut Broker) -> Result<PartitionId, Rejection> {
    let reference = PayloadRef::default();
    let catalog = catalog_of(broker.core.image(), reference.id).unwrap();
    let adopt = AdoptObject {
        tenant: TenantId::ZERO,
        partition: partition(RESTORED, 0),
        offset: Offset::ZERO,
        reference,
    };
    let (catalog, request) = ToLeader(catalog, adopt).into_request();
    broker.call(request).map(|_| catalog)
}

#[test]
fn payload_of_an_aborted_restore_is_deleted_if_the_collector_is_late() {
    let mut broker = broker();
    adopt(&mut broker).unwrap();
    let path = put(&mut broker, &PayloadRef::default());
    // The next pass of the collector is then more than a grace period away.
    configure(&mut broker, "object_grace_ms", "3600000");
    configure(&mut broker, "object_url_ttl_ms", "3000");
    broker.advance_ms(1_000);
    configure(&mut broker, "object_grace_ms", "4000");
    assert!(broker.objects.contains_key(&path));
    broker.commit(MetadataRecord::RestoreAborted(RESTORED));
    broker.advance_ms(10 * GRACE_MS);
    assert!(broker.objects.is_empty());
    assert_eq!(broker.core.image().deleted_remote_topics().count(), 0);
}

#[test]
fn aborted_restore_adopts_no_payloads() {
    let mut broker = broker();
    broker.commit(MetadataRecord::RestoreAborted(RESTORED));
    assert_eq!(adopt(&mut broker), Err(Rejection::InvalidRequest));
}

#[test]
fn aborted_restore_is_purged_after_a_loss_of_the_catalog() {
    let mut broker = broker();
    let catalog = adopt(&mut broker).unwrap();
    broker.restart(|broker| broker.accept_loss(catalog));
    broker.commit(MetadataRecord::RestoreAborted(RESTORED));
    broker.advance_ms(10 * GRACE_MS);
    assert_eq!(broker.core.image().deleted_remote_topics().count(), 0);
}

#[test]
fn lower_grace_period_waits_for_the_urls_that_were_issued() {
    let mut broker = broker();
    configure(&mut broker, "object_grace_ms", "3600000");
    configure(&mut broker, "object_url_ttl_ms", "1000");
    let upload = open(&mut broker, 1);
    let path = put(&mut broker, &upload);
    publish(&mut broker, LOG, &upload).unwrap();
    configure(&mut broker, "object_url_ttl_ms", "60000");
    broker.call(Request::DeleteRecords(LOG, None)).unwrap();
    configure(&mut broker, "object_url_ttl_ms", "1000");
    configure(&mut broker, "object_grace_ms", "2000");
    broker.advance_ms(59_000);
    assert!(broker.objects.contains_key(&path));
    broker.advance_ms(30_000);
    assert!(broker.objects.is_empty());
}
