//! Checks the remote tier against the committed batches, and the results of DeleteRecords.
//!
//! The checks read the manifests directly from the store, so they do not depend on the engine's reads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_engine::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};
use corelog_engine::metadata::{MetadataRecord, RemoteLog};
use corelog_engine::request::{Request, RequestId};
use corelog_engine::tier::format::{
    Extent, Kind, Manifest, ObjectName, SegmentIndex, decode, topic_prefix,
};

use super::{
    BOTH_TIERS, COMMITTED_UPLOADS, COMPLETE_MANIFESTS, FENCED_MANIFESTS, KEPT_OBJECTS,
    ObjectRequest,
};
use crate::cluster::log_inspection::parse_batches;
use crate::cluster::world::{ProcessEvent, SimEvent, World};
use crate::features::Feature;
use crate::violation::{CheckResult, Violation, ensure};

#[derive(Debug, Default)]
pub(super) struct Tiers {
    /// The number of metadata records that have been checked.
    checked_records: usize,
    partitions: BTreeMap<PartitionId, Tiered>,
    /// The topics that have had a retention limit, and those that have not always been tiered.
    limited: BTreeSet<TopicId>,
    untiered: BTreeSet<TopicId>,
    /// The prefix of each deleted topic, and the time of its deletion.
    deleted: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
struct Tiered {
    log: RemoteLog,
    /// The paths that a restore from the current manifest needs.
    needed: BTreeSet<String>,
    /// The highest offset that a DeleteRecords request has named.
    requested_start: u64,
}

impl Tiers {
    pub fn is_needed(&self, path: &str) -> bool {
        self.partitions
            .values()
            .any(|tiered| tiered.needed.contains(path))
    }
}

impl World {
    /// Forwards a core's proposal, which may be lost or late if the core repeats it.
    pub(in crate::cluster) fn forward_proposal(&mut self, id: BrokerId, record: MetadataRecord) {
        let is_repeated = !matches!(record, MetadataRecord::LogInitialized { .. });
        if !is_repeated || !self.rng.one_in(self.plan.objects.lost_proposal_one_in) {
            let delay_us = self.rng.skewed(self.plan.metadata_delay_us);
            self.schedule_in_process(id, delay_us, ProcessEvent::CoreProposal(record));
        } else if self.rng.one_in(2) {
            let delay_us = self.rng.below(super::store::TIMEOUT_US);
            self.schedule(delay_us, SimEvent::LateProposal(vec![record]));
        }
    }

    /// Checks the effects of the metadata records that the last event has committed.
    pub(in crate::cluster) fn check_remote_logs(&mut self) -> CheckResult {
        while self.plan.objects.is_enabled
            && let Some(record) = self.consensus.record(self.objects.tiers.checked_records)
        {
            let tiers = &mut self.objects.tiers;
            let image = &self.consensus.image;
            tiers.checked_records += 1;
            for topic in image.topics() {
                let settings = &topic.settings;
                let is_limited = settings.retention_ms.or(settings.retention_bytes).is_some();
                tiers.limited.extend(is_limited.then_some(topic.id));
                tiers
                    .untiered
                    .extend((!settings.is_tiered()).then_some(topic.id));
            }
            for topic in record.deleted_topics() {
                if image.topic(topic).is_none() {
                    tiers
                        .deleted
                        .entry(topic_prefix(topic))
                        .or_insert(self.now_us);
                    tiers.partitions.retain(|id, _| id.topic != topic);
                }
            }
            match *record {
                MetadataRecord::RemoteLogChanged {
                    partition, epoch, ..
                } => self.check_remote_log(partition, epoch)?,
                // Disabling tiering can change the version.
                MetadataRecord::TopicChanged { topic, .. } => {
                    for (id, tiered) in tiers
                        .partitions
                        .iter_mut()
                        .filter(|partition| partition.0.topic == topic)
                    {
                        tiered.log = image.remote_log(*id).unwrap_or_default();
                    }
                }
                MetadataRecord::RemoteTopicPurged(_) => self.trace.cover("purged topic"),
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks a remote log after a proposal from the leader of `epoch`.
    fn check_remote_log(&mut self, id: PartitionId, epoch: LeaderEpoch) -> CheckResult {
        let tiers = &mut self.objects.tiers;
        let image = &self.consensus.image;
        let Some((partition, log)) = image.partition(id).zip(image.remote_log(id)) else {
            return Ok(());
        };
        let is_current = partition.leader_epoch == epoch;
        self.trace
            .cover_if(!is_current, "proposal of a deposed leader");
        let tiered = tiers.partitions.entry(id).or_default();
        let previous = std::mem::replace(&mut tiered.log, log);
        if previous == log {
            return Ok(());
        }
        let details = || format!("{id}, epoch {epoch}: {log:?} after {previous:?}");
        ensure(is_current, FENCED_MANIFESTS, details)?;
        ensure(
            log.start >= previous.start,
            "the log start offset never decreases",
            details,
        )?;
        let is_tiered = image
            .topic(id.topic)
            .is_some_and(|topic| topic.settings.is_tiered());
        ensure(
            is_tiered || previous.has_records() || !log.has_records(),
            "a remote log gets its first records only while its topic is tiered",
            details,
        )?;
        let may_expire = tiers.limited.contains(&id.topic) || tiers.untiered.contains(&id.topic);
        ensure(
            may_expire || log.start.get() <= tiered.requested_start,
            "no records are deleted without a retention limit",
            details,
        )?;
        let has_expired = previous.has_records()
            && log.start.get() > tiered.requested_start.max(previous.start.get());
        self.trace.cover_if(has_expired, "remote retention");
        let verified = std::mem::take(&mut tiered.needed);
        let needed = self.check_manifest(id, &log, &verified)?;
        if log.has_records() {
            self.reach_on(id, Feature::Tiering);
        }
        self.objects.tiers.partitions.entry(id).or_default().needed = needed;
        Ok(())
    }

    /// Checks that the manifest leads to every batch of the remote log, and returns the paths on the way.
    /// The content of the `verified` parts is not compared again.
    fn check_manifest(
        &mut self,
        id: PartitionId,
        log: &RemoteLog,
        verified: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, Violation> {
        let mut needed = BTreeSet::new();
        let Some((name, summary)) = ObjectName::manifest_of(log).zip(log.manifest) else {
            return Ok(needed);
        };
        let broken =
            |cause: String| Violation::new(COMPLETE_MANIFESTS, format!("{id}: {cause}; {log:?}"));
        let invalid = |error| broken(format!("{error}"));
        let mut load = |world: &Self, name: ObjectName| {
            let path = name.path(id);
            let object = world.objects.store.objects.get(&path).cloned();
            let object = object.ok_or_else(|| broken(format!("{path} is missing")));
            needed.insert(path);
            object
        };
        let manifest: Manifest = decode(&load(self, name)?).map_err(invalid)?;
        self.trace
            .cover_if(!manifest.pages.is_empty(), "manifest with pages");
        let mut segments = Vec::new();
        for page in &manifest.pages {
            let page: Vec<Extent> = decode(&load(self, page.name(Kind::Page))?).map_err(invalid)?;
            segments.extend(page);
        }
        segments.extend(manifest.segments);
        let start = summary.start;
        let mut next = summary.start.get();
        for segment in segments.iter().filter(|segment| segment.end > start) {
            let index: SegmentIndex =
                decode(&load(self, segment.name(Kind::Index))?).map_err(invalid)?;
            if index.has_producers {
                load(self, segment.name(Kind::Producers))?;
            }
            for block in index.blocks.iter().filter(|block| block.end > start) {
                let name = segment.part_name(block);
                let part = load(self, name)?;
                if !verified.contains(&name.path(id)) {
                    let range = block.position as usize..(block.position + block.bytes) as usize;
                    let bytes = part
                        .get(range)
                        .filter(|bytes| crc32c::crc32c(bytes) == block.crc);
                    let bytes = bytes.ok_or_else(|| broken(format!("{name:?} is corrupt")))?;
                    self.check_block(id, &part.slice_ref(bytes), next, block.end.get())?;
                }
                next = block.end.get();
            }
        }
        if next == log.end.get() {
            Ok(needed)
        } else {
            Err(broken(format!("the segments end at {next}")))
        }
    }

    /// Checks that a block has the committed batches with the offsets `from..to`.
    fn check_block(&mut self, id: PartitionId, block: &Bytes, from: u64, to: u64) -> CheckResult {
        let batches = parse_batches(block);
        let offsets = batches
            .first()
            .zip(batches.last())
            .map(|bounds| (bounds.0.base, bounds.1.end));
        ensure(
            offsets.is_some_and(|(base, end)| base <= from && end == to),
            COMPLETE_MANIFESTS,
            || format!("{id}: the block for {from}..{to} has {offsets:?}"),
        )?;
        let Some(partition) = self.consensus.image.partition(id) else {
            return Ok(());
        };
        for batch in &batches {
            self.invariants.record_committed(
                id,
                batch,
                partition.leader_epoch,
                partition.leader,
            )?;
            self.ledger
                .check_read(id, batch.base, to, std::slice::from_ref(&batch.bytes))?;
        }
        Ok(())
    }

    /// Checks the write of an object when a broker sends it.
    pub(super) fn check_upload(&self, broker: BrokerId, path: &str) -> CheckResult {
        let mut partitions = self.ledger.partitions().map(|partition| partition.0);
        let id = partitions.find(|id| path.starts_with(&Kind::Part.prefix(*id)));
        let Some((id, name)) = id.zip(ObjectName::parse(path)) else {
            return Ok(());
        };
        let committed = self.invariants.high_watermark(broker, id);
        let committed = committed.max(self.invariants.committed_end(id));
        ensure(name.end <= committed, COMMITTED_UPLOADS, || {
            format!("broker {broker} writes {path}, committed up to {committed}")
        })
    }

    pub(super) fn check_deleted_segments(&self, paths: &[String]) -> CheckResult {
        let needed = paths.iter().find(|path| self.objects.tiers.is_needed(path));
        ensure(needed.is_none(), KEPT_OBJECTS, || format!("{needed:?}"))
    }

    /// Whether a write arrives later than the grace period of its deleted topic, which the engine assumes
    /// not to happen. The margin covers clock drift.
    pub(super) fn is_after_purge(&self, path: &str) -> bool {
        let grace_us = self.plan.core.config.object_grace_ms * 700;
        let mut deleted = self.objects.tiers.deleted.iter();
        deleted.any(|(prefix, at_us)| path.starts_with(prefix) && self.now_us > at_us + grace_us)
    }

    /// Checks that the replicas of topics that have always been tiered have deleted only uploaded records.
    pub(super) fn check_local_starts(&self, id: BrokerId, core: usize) -> CheckResult {
        let image = &self.consensus.image;
        for replica in self.broker(id).running_cores()[core].state.replicas() {
            // A replica can be described in any phase.
            let partition = replica.partition();
            let tiers = replica.describe().remote;
            let start = tiers.map_or(replica.log().start(), |tiers| tiers.local_start);
            let is_tiered = image
                .topic(partition.topic)
                .is_some_and(|topic| topic.settings.is_tiered());
            if is_tiered && !self.objects.tiers.untiered.contains(&partition.topic) {
                let remote = image.remote_log(partition).unwrap_or_default();
                ensure(start <= remote.end, BOTH_TIERS, || {
                    format!("{partition} starts at {start} on broker {id}: {remote:?}")
                })?;
            }
        }
        Ok(())
    }

    /// Whether a core may find an object missing or corrupt. A deposed leader can have an obsolete manifest.
    pub(in crate::cluster) fn may_miss_objects(
        &self,
        id: BrokerId,
        core: usize,
        partition: PartitionId,
    ) -> bool {
        let own = self.broker(id).running_cores()[core].state.image();
        let epochs = [own, &self.consensus.image]
            .map(|image| Some(image.partition(partition)?.leader_epoch));
        self.objects.store.has_damaged_reads || epochs[0] != epochs[1]
    }

    /// The highest offset that a DeleteRecords request has named.
    pub(in crate::cluster) fn requested_log_start(&self, id: PartitionId) -> u64 {
        let tiered = self.objects.tiers.partitions.get(&id);
        tiered.map_or(0, |tiered| tiered.requested_start)
    }

    /// Whether the tiering of a topic may have been disabled.
    pub(in crate::cluster) fn has_left_remote_tier(&self, topic: TopicId) -> bool {
        self.plan.features.has(Feature::Tiering) && self.objects.tiers.untiered.contains(&topic)
    }

    /// Sends a request to delete the records below `offset`.
    pub(in crate::cluster) fn delete_records(
        &mut self,
        client: usize,
        id: PartitionId,
        offset: u64,
    ) -> Option<RequestId> {
        self.ledger.permit_deletion(id);
        let requested = &mut self
            .objects
            .tiers
            .partitions
            .entry(id)
            .or_default()
            .requested_start;
        *requested = offset.max(*requested);
        let request = Request::DeleteRecords(id, Some(Offset(offset)));
        self.send_object_request(client, (id, request), ObjectRequest::DeleteRecords(offset))
    }

    pub(super) fn check_deleted_records(
        &mut self,
        id: PartitionId,
        offset: u64,
        start: u64,
    ) -> CheckResult {
        if offset > 0 && start == offset && !self.in_liveness_phase {
            self.reach_on(id, Feature::DeleteRecords);
        }
        let remote = self
            .consensus
            .image
            .remote_log(id)
            .filter(RemoteLog::has_records);
        let is_inside = self.invariants.batch_boundary(id, offset) > offset;
        self.trace
            .cover_if(remote.is_some(), "DeleteRecords in the remote tier");
        self.trace
            .cover_if(is_inside, "DeleteRecords inside a batch");
        // A leader that has not learned yet that its topic is tiered deletes only local records.
        let remote = if !self.objects.tiers.untiered.contains(&id.topic) {
            remote
        } else {
            None
        };
        ensure(
            start >= offset && remote.is_none_or(|remote| remote.start.get() >= offset),
            "DeleteRecords covers both tiers",
            || format!("{id} starts at {start} after a deletion below {offset}: {remote:?}"),
        )
    }
}
