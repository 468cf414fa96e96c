//! Uploads large payloads, attaches them to batches, and checks that no reference outlives its object.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, HeaderRef, headers};
use corelog_engine::ids::{BrokerId, PartitionId, TopicId};
use corelog_engine::log::LogPhase;
use corelog_engine::objects::{
    CATALOG_PARTITIONS, FindObject, FinishUpload, ObjectId, OpenUpload, PayloadRef, Session,
    catalog_for, catalog_of, payload_path,
};
use corelog_engine::operation::{PartitionOperation, ToLeader};
use corelog_engine::store::StoreRequest;

use super::{DELIVERED_REFERENCES, LOG_REFERENCES, ObjectRequest};
use crate::batches::{self, GeneratedBatch};
use crate::cluster::broker::WALL_BASE_MS;
use crate::cluster::delivery::{SUMMARY_HEADER, is_dead_letter_topic};
use crate::cluster::log_inspection::StoredBatch;
use crate::cluster::world::World;
use crate::features::Feature;
use crate::ledger::BatchIndex;
use crate::violation::{CheckResult, ensure};

/// The content of every payload. The engine sees only its size.
const CONTENT: &[u8] = b"payload";
const DIGEST: [u8; 32] = [7; 32];

#[derive(Debug, Default)]
pub(super) struct Payloads {
    uploads: Vec<Upload>,
    /// The indexes of the uploads that no batch has yet.
    unused: Vec<usize>,
    /// Each batch with uploads as its producer sends it, and the time until which all of them are valid.
    batches: BTreeMap<BatchIndex, (Bytes, u64)>,
    /// The committed references.
    references: Vec<(PartitionId, u64, PayloadRef)>,
    /// The offsets of the committed references that have no object.
    dangling: BTreeMap<PartitionId, BTreeSet<u64>>,
}

#[derive(Debug)]
struct Upload {
    topic: TopicId,
    reference: PayloadRef,
    expires_at_ms: u64,
    /// Whether the object was stored, and the catalog has its digest.
    is_complete: bool,
}

impl World {
    fn path_of(&self, reference: &PayloadRef) -> String {
        payload_path(self.plan.tenant_id(), reference.id)
    }

    /// Opens a session, or looks up a published payload as a download does.
    pub(in crate::cluster) fn run_uploader(&mut self, client: usize) -> Option<()> {
        let image = &self.consensus.image;
        let payloads = &self.objects.payloads;
        if self.in_liveness_phase {
            return None;
        }
        if self.rng.one_in(6) {
            let index = self.rng.below(payloads.references.len() as u64) as usize;
            let (partition, offset, reference) = payloads.references.get(index)?.clone();
            let catalog = catalog_of(image, reference.id)?;
            let find = FindObject {
                topic: partition.topic,
                reference: reference.clone(),
            };
            let purpose = ObjectRequest::Find(partition, offset, reference);
            return self
                .send_object_request(client, ToLeader(catalog, find).into_request(), purpose)
                .map(drop);
        }
        let targets = self.tenant_partitions();
        let target = *targets.get(self.rng.below(targets.len() as u64) as usize)?;
        if payloads.unused.len() > 3 && !self.rng.one_in(4) {
            return None;
        }
        let partition = self
            .rng
            .below(image.objects_topic()?.partition_count().into());
        let nonce = self.rng.below(1 << 40) * u64::from(CATALOG_PARTITIONS) + partition;
        let has_digest = !self.rng.one_in(4);
        let catalog = catalog_for(image, nonce)?;
        let open = OpenUpload {
            topic: target.topic,
            size: if has_digest {
                CONTENT.len() as u64
            } else {
                1 << 20
            },
            sha256: has_digest.then_some(DIGEST),
            encryption: String::new(),
            nonce,
        };
        let purpose = ObjectRequest::Open(target, has_digest);
        self.send_object_request(client, ToLeader(catalog, open).into_request(), purpose)
            .map(drop)
    }

    /// Uploads the payload of a new session: at once, late or never.
    pub(super) fn on_session(
        &mut self,
        client: usize,
        topic: TopicId,
        session: &Session,
        has_digest: bool,
    ) {
        let reference = PayloadRef {
            size: CONTENT.len() as u64,
            sha256: DIGEST,
            ..session.reference.clone()
        };
        let path = self.path_of(&reference);
        let content = Bytes::from_static(CONTENT);
        let is_prompt = !self.rng.one_in(self.plan.objects.bad_upload_one_in);
        if is_prompt {
            self.objects.store.objects.insert(path, content);
        } else if self.rng.one_in(2) {
            self.trace.cover("late upload");
            let delay_us = self
                .rng
                .below(self.plan.core.config.object_grace_ms * 3_000);
            let parts = vec![content];
            self.send_to_store(delay_us, StoreRequest::Put { path, parts }, None);
        }
        let payloads = &mut self.objects.payloads;
        let index = payloads.uploads.len();
        payloads.uploads.push(Upload {
            topic,
            reference: reference.clone(),
            expires_at_ms: session.expires_at_ms,
            is_complete: is_prompt && has_digest,
        });
        if has_digest {
            payloads.unused.push(index);
        } else if is_prompt && let Some(catalog) = catalog_of(&self.consensus.image, reference.id) {
            let finish = FinishUpload { topic, reference };
            self.send_object_request(
                client,
                ToLeader(catalog, finish).into_request(),
                ObjectRequest::Finish(index),
            );
        }
    }

    pub(super) fn on_upload_finished(&mut self, index: usize) {
        self.trace.cover("streamed upload");
        self.objects.payloads.uploads[index].is_complete = true;
        self.objects.payloads.unused.push(index);
    }

    /// The paths of payloads that the catalog could have issued, and has no entries for.
    pub(super) fn orphaned_payloads(&self, count: usize) -> Vec<String> {
        let template = self
            .objects
            .payloads
            .uploads
            .first()
            .map(|upload| upload.reference.id);
        let orphan = |(number, mut id): (u64, ObjectId)| {
            id.0[8..].copy_from_slice(&(u64::MAX - number).to_be_bytes());
            payload_path(self.plan.tenant_id(), id)
        };
        (0..count as u64)
            .zip(template.into_iter().cycle())
            .map(orphan)
            .collect()
    }

    /// Chooses a recent upload to `topic`, or occasionally any earlier one.
    fn choose_upload(&mut self, topic: TopicId) -> Option<&Upload> {
        let Payloads {
            uploads, unused, ..
        } = &mut self.objects.payloads;
        if !self.rng.one_in(self.plan.objects.payload_one_in) {
            return None;
        }
        if self.rng.one_in(self.plan.objects.bad_upload_one_in) {
            let age = self.rng.skewed(uploads.len() as u64) as usize;
            return uploads.iter().rev().nth(age);
        }
        let now_ms = WALL_BASE_MS as u64 + self.now_us / 1_000;
        unused.retain(|index| uploads[*index].expires_at_ms > now_ms);
        let position = unused
            .iter()
            .rposition(|index| uploads[*index].topic == topic)?;
        uploads.get(unused.remove(position))
    }

    /// Replaces some values of the next batch with uploads, and returns the batch as the broker stores it.
    pub(in crate::cluster) fn attach_uploads(
        &mut self,
        topic: TopicId,
        batch: GeneratedBatch,
    ) -> GeneratedBatch {
        if self.plan.objects.payload_one_in == 0 || self.in_liveness_phase {
            return batch;
        }
        let (header, body) = decompress(&batch.bytes);
        let mut builder = BatchBuilder::new(BatchOptions {
            transactional: header.attributes.is_transactional(),
            ..batches::options(Codec::None, batch.producer_sequence)
        });
        let mut valid_until_ms = u64::MAX;
        for record in corelog_batch::record_refs(&header, &body).flatten() {
            let timestamp_ms = record.timestamp_ms(&header);
            let mut value = record.value;
            let mut added = Vec::new();
            if value.is_some()
                && let Some(upload) = self.choose_upload(topic)
            {
                let is_valid = upload.is_complete && upload.topic == topic;
                valid_until_ms = valid_until_ms.min(u64::from(is_valid) * upload.expires_at_ms);
                let summary = value.take().into_iter().flatten().take(32).copied();
                added.push((
                    headers::UPLOAD_ID,
                    upload.reference.upload_id().into_bytes(),
                ));
                added.push((SUMMARY_HEADER, summary.collect()));
                // The retry log holds this message until after the grace period of its source.
                let mut existing = record.headers.clone();
                let is_delayed =
                    existing.any(|header| header.key == headers::DELIVER_AT.as_bytes());
                if !is_delayed && self.rng.one_in(self.plan.messages.delayed_one_in) {
                    let due_ms = timestamp_ms as u64 + self.rng.below(20_000);
                    added.push((headers::DELIVER_AT, due_ms.to_string().into_bytes()));
                }
            }
            let added = added.iter().map(|(key, value)| HeaderRef {
                key: key.as_bytes(),
                value: Some(value),
            });
            let all = record.headers.clone().chain(added);
            let appended = builder.append_with(timestamp_ms, record.key, value, all);
            assert!(appended.is_ok(), "{appended:?}");
        }
        if valid_until_ms == u64::MAX {
            return batch;
        }
        let Ok(sent) = builder.build() else {
            return batch;
        };
        let index = self.ledger.next_tag() as BatchIndex;
        let sent = sent.freeze();
        let bytes = batches::validate(sent.clone()).bytes().clone();
        self.objects
            .payloads
            .batches
            .insert(index, (sent, valid_until_ms));
        GeneratedBatch { bytes, ..batch }
    }

    /// Returns a batch as its producer sends it.
    pub(in crate::cluster) fn bytes_to_send(&self, index: BatchIndex) -> &Bytes {
        let original = self.objects.payloads.batches.get(&index);
        original.map_or(&self.ledger.sent(index).batch.bytes, |original| &original.0)
    }

    /// Whether a batch has an upload that is incomplete, belongs to another topic, or has expired on some clock.
    pub(super) fn may_have_invalid_upload(&self, index: BatchIndex) -> bool {
        let latest_ms = WALL_BASE_MS as u64 + self.now_us / 1_000 + self.wall_lead_ms_max;
        let batch = self.objects.payloads.batches.get(&index);
        batch.is_some_and(|(_, valid_until_ms)| *valid_until_ms <= latest_ms)
    }

    /// Records the references of a newly committed batch.
    pub(super) fn record_references(
        &mut self,
        partition: PartitionId,
        batch: &StoredBatch,
    ) -> CheckResult {
        let topic = self.consensus.image.topic(partition.topic);
        let Some(topic) =
            topic.filter(|topic| !topic.internal && self.plan.objects.payload_one_in > 0)
        else {
            return Ok(());
        };
        let situation = if is_dead_letter_topic(&topic.name) {
            "dead letter with a payload"
        } else {
            "published payload"
        };
        let (header, body) = decompress(&batch.bytes);
        for record in corelog_batch::record_refs(&header, &body).flatten() {
            let offset = batch.base + record.offset_delta as u64;
            if let Some(reference) = PayloadRef::from_headers(record.headers) {
                self.trace.cover(situation);
                self.reach_on(partition, Feature::Payloads);
                let exists = self
                    .objects
                    .store
                    .objects
                    .contains_key(&self.path_of(&reference));
                self.objects
                    .payloads
                    .references
                    .push((partition, offset, reference));
                if !exists {
                    self.on_dangling_reference(partition, offset)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_deleted_payloads(&mut self, paths: &[String]) -> CheckResult {
        if !paths.iter().any(|path| path.starts_with("payloads/")) {
            return Ok(());
        }
        let references = self.objects.payloads.references.iter();
        let deleted = references.filter(|reference| paths.contains(&self.path_of(&reference.2)));
        let deleted: Vec<_> = deleted
            .map(|reference| (reference.0, reference.1))
            .collect();
        (deleted.into_iter()).try_for_each(|(id, offset)| self.on_dangling_reference(id, offset))
    }

    /// Checks, now and after every later step, that no replica can serve this offset.
    pub(super) fn on_dangling_reference(
        &mut self,
        partition: PartitionId,
        offset: u64,
    ) -> CheckResult {
        let mut brokers = self.brokers.iter();
        if self.ledger.is_compacted(partition)
            && !brokers.any(|broker| self.has_stored_record(broker.id, partition, offset))
        {
            self.trace.cover("deleted payload of a compacted topic");
            return Ok(());
        }
        let dangling = self.objects.payloads.dangling.entry(partition);
        dangling.or_default().insert(offset);
        (self.brokers.iter()).try_for_each(|broker| self.check_readable_references(broker.id))
    }

    pub(super) fn check_readable_references(&self, id: BrokerId) -> CheckResult {
        let image = &self.consensus.image;
        for (&partition, offsets) in &self.objects.payloads.dangling {
            let assigned = if !self.is_corrupted(id, partition) {
                image.replica(partition, id)
            } else {
                None
            };
            let replica = assigned
                .and_then(|assigned| self.broker(id).replica_with_log(partition, assigned.log_id));
            let Some(replica) = replica.filter(|replica| replica.log().phase() == LogPhase::Ready)
            else {
                continue;
            };
            // A broker that lags behind the metadata by more than the grace period has lost its lease.
            let recorded = image.remote_log(partition).unwrap_or_default().start;
            let range = replica.describe();
            let mut retained = offsets.range(replica.readable_start().max(recorded).get()..);
            let first = retained.find(|offset| {
                !self.ledger.is_compacted(partition)
                    || self.has_stored_record(id, partition, **offset)
            });
            ensure(
                first.is_none_or(|offset| *offset >= range.high_watermark.get()),
                LOG_REFERENCES,
                || {
                    let mut references = self.objects.payloads.references.iter();
                    let reference = references
                        .find(|reference| (reference.0, Some(&reference.1)) == (partition, first));
                    format!("{reference:?} on broker {id}: {range:?}")
                },
            )?;
        }
        Ok(())
    }

    /// Checks the value of the header `corelog.object` of a leased message.
    pub(in crate::cluster) fn check_delivered_reference(&self, upload_id: &str) -> CheckResult {
        let reference = PayloadRef::from_upload_id(upload_id.as_bytes());
        let exists = reference.is_some_and(|reference| {
            self.objects
                .store
                .objects
                .contains_key(&self.path_of(&reference))
        });
        ensure(exists, DELIVERED_REFERENCES, || upload_id.into())
    }
}

fn decompress(batch: &Bytes) -> (corelog_batch::BatchHeader, Bytes) {
    let header = corelog_batch::BatchHeader::parse(batch);
    match (header, corelog_batch::decompress(batch, 4 << 20)) {
        (Ok(header), Ok(body)) => (header, body),
        invalid => unreachable!("invalid batch: {invalid:?}"),
    }
}
