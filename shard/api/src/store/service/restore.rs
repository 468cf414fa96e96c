//! Restores a topic from the objects of another cluster.
//!
//! The first step validates the request and chooses the id of the new topic. The following steps copy one partition
//! after the other below that id. The last steps create the topic with the copied manifests and the last state of the
//! original, and wait until its leaders are ready.
//!
//! Invariants:
//! 1. The objects of the original topic are only read.
//! 2. A manifest is copied after all objects that it needs, including the payloads of its records.
//! 3. A payload is pinned before it is copied, so the collector cannot delete the copy.
//! 4. Every step can be repeated, and a topic id is never reused.
//! 5. The restore marker is written once, before the first copy, and the topic is created only while it exists. The purge
//!    after an abort deletes it, so a restore cannot continue once the metadata has forgotten the abort.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::payload::{PayloadRef, hex, parse_hex};
use corelog_engine::controller::{
    RestoreOutcome, RestoreRequest, TopicRequest, abort_restore, restore_topic, restored_id_prefix,
};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TenantId, TopicId};
use corelog_engine::limits::{BATCH_DECOMPRESSED_BYTES_MAX, TOPIC_PARTITIONS_MAX};
use corelog_engine::metadata::{Image, Setting};
use corelog_engine::objects::{AdoptObject, catalog_of, payload_path};
use corelog_engine::operation::{DescribePartition, ToLeader};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tier::format::{
    Kind, Manifest, ObjectName, encode, restore_marker, topic_prefix,
};
use corelog_net::operations::store::{
    FindingKind, RestoredTopic, StoreFinding, StoreProgress, StoreRestoreRequest,
};
use corelog_runtime::{sleep, timeout};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::namespace::{Namespace, Needed, StoredLogs, Window, count_for, finding, found, lost};
use super::{
    ObjectStore, READS_MAX, REQUESTS_MAX, Result, STEP_BYTES, Service, concurrently, decode_token,
    encode_token, invalid, invalid_token, parse_topic_id, unavailable,
};
use crate::randomness::random_id;
use crate::service::Routing;

/// Maximum number of payloads that one step copies.
const PAYLOADS_MAX: usize = 256;
/// The size of the payloads after which a step ends, in bytes.
const PAYLOAD_STEP_BYTES: u64 = 512 << 20;
/// How long one step waits for the leaders of the new topic, and the number of such steps.
const LEADER_WAIT_STEP: Duration = Duration::from_secs(10);
const LEADER_WAIT_STEPS_MAX: u32 = 30;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The next step.
#[derive(Default, Deserialize, Serialize)]
struct Cursor {
    topic: u128,
    partitions: u32,
    partition: u32,
    /// The name of the manifest that is being copied.
    manifest: Option<String>,
    offset: u64,
    /// The number of references in the part at `offset` whose payloads are copied.
    references: usize,
    has_findings: bool,
    leader_waits: u32,
    /// The number of manifests that were copied. A partition whose copy has disappeared must not be restored as empty.
    manifests: usize,
}

/// A payload, and the first and the last offset in a window that refer to it.
struct Payload {
    reference: PayloadRef,
    first: Offset,
    last: Offset,
}

struct Restore<'a> {
    service: &'a Service,
    options: &'a StoreRestoreRequest,
    source: Namespace<'a>,
    source_topic: TopicId,
    target: Namespace<'a>,
    tenant: TenantId,
}

impl ObjectStore<'_> {
    /// Gives up an unfinished restore. Its copies are deleted in the background. Succeeds if there are none.
    pub async fn abort_restore(self, topic_id: &str) -> Result<()> {
        self.service.require_operator()?;
        let id = parse_topic_id(topic_id)
            .ok_or_else(|| invalid("topic_id must have 32 hexadecimal digits"))?;
        let abort = async {
            let own = self.own_namespace()?;
            self.service.refresh_metadata().await?;
            if own.is_unfinished_restore(id).await? {
                return self
                    .service
                    .propose(move |image, _| abort_restore(image, id))
                    .await;
            }
            if self.is_deleted(id) || own.list(&topic_prefix(id), None, 1).await?.is_empty() {
                return Ok(());
            }
            let exists = self.service.shard.image(|image| image.topic(id).is_some());
            if exists || own.was_written_by_leader(id).await? {
                return Err(invalid(format!(
                    "{id} is a topic and not an unfinished restore; see `corelog store list`"
                )));
            }
            let marker = own.path(&restore_marker(id));
            Err(invalid(format!(
                "{id} has no restore marker, so its objects may be the only copy of a topic that the metadata has lost; \
                 if you are sure that a restore copied them, create the object {marker} and repeat the command"
            )))
        };
        self.service
            .audited("abort_restore", format!("topic {id}"), abort)
            .await
    }

    fn is_deleted(self, id: TopicId) -> bool {
        self.service
            .shard
            .image(|image| image.is_deleted_remote_topic(id))
    }

    /// Performs the next step of a restore.
    pub async fn restore(self, options: &StoreRestoreRequest) -> Result<StoreProgress> {
        let token = options.page_token.as_deref();
        self.service.require_operator()?;
        let ids = parse_hex::<16>(&options.cluster_id).and(parse_topic_id(&options.topic_id));
        let source_topic =
            ids.ok_or_else(|| invalid("cluster_id and topic_id must have 32 hexadecimal digits"))?;
        let target = self.own_namespace()?;
        if token.is_none() {
            self.service.refresh_metadata().await?;
        }
        let restore = Restore {
            service: self.service,
            options,
            source: target.of_cluster(&options.cluster_id),
            source_topic,
            target,
            tenant: self.service.shard.image(|image| {
                image
                    .registry()
                    .require_tenant(&options.tenant)
                    .map(|tenant| tenant.id)
            })?,
        };
        let mut progress = StoreProgress::default();
        let mut cursor = match token {
            Some(token) => decode_token(token)?,
            None => restore.prepare(&mut progress).await?,
        };
        let id = TopicId(cursor.topic.to_be_bytes());
        if id.0[..8] != restore.id_prefix() || cursor.partitions > TOPIC_PARTITIONS_MAX {
            return Err(invalid_token());
        }
        if self.is_deleted(id) {
            return Err(aborted());
        }
        progress.topic_id = Some(id.to_string());
        if !restore.has_created(id) && !restore.target.has_restore_marker(id).await? {
            // Another broker may have just created the topic.
            self.service.refresh_metadata().await?;
            if !restore.has_created(id) {
                return Err(aborted());
            }
        }
        let mut exists = restore.has_created(id);
        if !exists && cursor.partition >= cursor.partitions {
            let original = restore.original().await?;
            // A running cluster may have added partitions.
            cursor.partitions = original.state.description.partitions;
            if cursor.partition >= cursor.partitions {
                progress.restored = Some(restore.create(id, original, &cursor).await?);
                exists = true;
            }
        }
        if exists {
            let marker = restore.target.path(&restore_marker(id));
            let deletion = restore.target.store.delete(vec![marker]);
            deletion.await.map_err(unavailable)?;
            let is_ready = restore.wait_for_leaders(id, &mut cursor).await?;
            progress.next_page_token = (!is_ready).then(|| encode_token(&cursor));
            return Ok(progress);
        }
        if token.is_some() {
            let copied = restore.copy_window(id, &mut cursor, &mut progress).await;
            if self.is_deleted(id) || !restore.target.has_restore_marker(id).await? {
                restore.discard_late_copies(id).await?;
            } else {
                copied?;
            }
        }
        cursor.has_findings |= !progress.findings.is_empty();
        progress.next_page_token = Some(encode_token(&cursor));
        Ok(progress)
    }
}

impl Restore<'_> {
    fn id_prefix(&self) -> [u8; 8] {
        restored_id_prefix(self.source_topic, self.tenant, &self.options.name)
    }

    fn has_created(&self, id: TopicId) -> bool {
        self.service.shard.image(|image| image.topic(id).is_some())
    }

    async fn require_marker(&self, id: TopicId) -> Result<()> {
        let exists = self.target.has_restore_marker(id).await?;
        exists.then_some(()).ok_or_else(aborted)
    }

    /// Repeats an abort that happened during this step, because its purge may have ended before the step did. Succeeds only
    /// if a concurrent command has created the topic instead.
    async fn discard_late_copies(&self, id: TopicId) -> Result<()> {
        self.service
            .propose(move |image, _| Ok(abort_restore(image, id).unwrap_or_default()))
            .await?;
        self.has_created(id).then_some(()).ok_or_else(aborted)
    }

    fn configs(&self) -> Vec<(String, Option<String>)> {
        let settings = self.options.settings.iter();
        settings
            .map(|(name, value)| (name.clone(), Some(value.clone())))
            .collect()
    }

    async fn original(&self) -> Result<StoredLogs> {
        self.source.topic(self.source_topic).await?.ok_or_else(|| {
            let path = self.source.path(&topic_prefix(self.source_topic));
            let detail = format!("{path} contains no tiered topic, or one that was deleted; `corelog store list` shows the topics that can be restored");
            DetailedRejection::new(Rejection::UnknownTopicOrPartition, detail)
        })
    }

    async fn propose(
        &self,
        id: TopicId,
        original: StoredLogs,
        validate_only: bool,
    ) -> Result<RestoredTopic> {
        let request = RestoreRequest {
            id,
            topic: TopicRequest {
                tenant: self.options.tenant.clone(),
                tenant_id: Some(self.tenant),
                name: self.options.name.clone(),
                partitions: original.logs.len() as i32,
                replication_factor: self.options.replication_factor.map_or(-1, i16::from),
                assignments: Vec::new(),
                configs: self.configs(),
                validate_only,
            },
            original: original.state,
            logs: original.logs,
            now_ms: self.service.shard.now().wall.0,
        };
        let outcome = request.outcome()?;
        let restored = describe_outcome(&outcome, request.now_ms);
        let plan = move |image: &Image, defaults: &_| {
            restore_topic(image, &request, defaults, &mut random_id)
        };
        self.service.propose(plan).await?;
        Ok(restored)
    }

    async fn prepare(&self, progress: &mut StoreProgress) -> Result<Cursor> {
        let mut original = self.original().await?;
        let interrupted = self.find_interrupted().await?;
        let id = interrupted.unwrap_or_else(|| {
            let mut id = random_id();
            id[..8].copy_from_slice(&self.id_prefix());
            TopicId(id)
        });
        let partitions = original.state.description.partitions;
        progress.total_bytes = Some(original.bytes());
        progress.findings.extend(original.state_finding.take());
        for (index, log) in original.logs.iter().enumerate() {
            // The step that copies a partition reports its corrupt manifest.
            let is_corrupt = original.corrupt_partitions.contains(&(index as u32));
            if original.state.lacks_manifest(index, log) && !is_corrupt {
                let directory = Kind::Manifest.prefix(PartitionId {
                    topic: self.source_topic,
                    partition: PartitionIndex(index as u32),
                });
                let detail = "the newest manifest of the partition does not exist";
                let path = self.source.path(&directory);
                progress
                    .findings
                    .push(finding(FindingKind::Missing, &path, detail));
            }
        }
        progress.restored = Some(self.propose(id, original, true).await?);
        if interrupted.is_none() {
            let marker = self.target.path(&restore_marker(id));
            let content = vec![Bytes::from_static(b"restoring\n")];
            let written = self.target.store.put(&marker, content).await;
            written.map_err(unavailable)?;
        }
        Ok(Cursor {
            topic: u128::from_be_bytes(id.0),
            partitions,
            ..Cursor::default()
        })
    }

    /// Returns the id of an interrupted attempt.
    async fn find_interrupted(&self) -> Result<Option<TopicId>> {
        let prefix = self.id_prefix();
        let directories = format!("topics/{}", hex(&prefix));
        let mut after = None;
        while let Some(first) = self
            .target
            .list(&directories, after.as_deref(), 1)
            .await?
            .pop()
            && let Some(id) = first.path.split('/').nth(2).and_then(parse_topic_id)
        {
            if self.target.is_unfinished_restore(id).await? {
                return Ok(Some(id));
            }
            // `0` is the character after `/`.
            after = Some(self.target.path(&format!("topics/{id}0")));
        }
        Ok(None)
    }

    async fn create(
        &self,
        id: TopicId,
        mut original: StoredLogs,
        cursor: &Cursor,
    ) -> Result<RestoredTopic> {
        if cursor.has_findings && !self.options.accept_loss {
            let detail = "the topic was not created, because objects are missing or corrupt; repair them, or repeat the restore with --accept-loss";
            return Err(DetailedRejection::new(Rejection::ObjectLost, detail));
        }
        original.logs = self.target.manifests(id).await?.logs(cursor.partitions);
        self.require_marker(id).await?;
        let copied = original.logs.iter().filter(|log| log.manifest.is_some());
        let found = copied.count();
        let expected = cursor.manifests;
        if found < expected {
            let detail = format!(
                "the topic was not created, because only {found} of its {expected} copied manifests still exist; repeat the restore"
            );
            return Err(DetailedRejection::new(Rejection::ObjectLost, detail));
        }
        let StoreRestoreRequest {
            tenant,
            name,
            cluster_id,
            topic_id,
            ..
        } = self.options;
        let resource = format!("topic {tenant}/{name} from {cluster_id}/{topic_id}");
        self.service
            .audited("restore_topic", resource, self.propose(id, original, false))
            .await
    }

    /// Returns whether every partition of the new topic serves requests, and the store has its state. A leader first moves
    /// its log to the restored offsets.
    async fn wait_for_leaders(&self, topic: TopicId, cursor: &mut Cursor) -> Result<bool> {
        let service = &self.service.with_routing(Routing::Cluster);
        let wait = |index| async move {
            let partition = PartitionIndex(index);
            let id = PartitionId { topic, partition };
            while service
                .partitions()
                .call(DescribePartition(id))
                .await
                .is_err()
            {
                sleep(LEADER_POLL_INTERVAL).await;
            }
            Ok(())
        };
        let waits = async {
            concurrently(REQUESTS_MAX, (0..cursor.partitions).map(wait)).await?;
            self.wait_for_state(topic).await
        };
        if let Some(result) = timeout(LEADER_WAIT_STEP, waits).await {
            return result.map(|()| true);
        }
        cursor.leader_waits = cursor.leader_waits.saturating_add(1);
        if cursor.leader_waits < LEADER_WAIT_STEPS_MAX {
            return Ok(false);
        }
        let detail = "the topic was restored, but some partitions have no leader yet, or its state is not in the object store yet; run `corelog topic describe` and `corelog store check`";
        Err(DetailedRejection::new(Rejection::RequestTimedOut, detail))
    }

    /// Waits until the leader of partition 0 has written the state of the new topic. A check would report it as missing.
    async fn wait_for_state(&self, topic: TopicId) -> Result<()> {
        while self.target.newest_state(topic).await?.is_err() {
            sleep(STATE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Copies the next objects of the cursor's partition, and advances the cursor.
    async fn copy_window(
        &self,
        topic: TopicId,
        cursor: &mut Cursor,
        progress: &mut StoreProgress,
    ) -> Result<()> {
        let partition = PartitionIndex(cursor.partition);
        let from = PartitionId {
            topic: self.source_topic,
            partition,
        };
        let to = PartitionId { topic, partition };
        let Some((mut manifest, staged)) = self.staged_manifest(from, to, cursor, progress).await?
        else {
            cursor.partition += 1;
            return Ok(());
        };
        // A part with many references takes several steps, which need not read the later parts.
        let bytes = if cursor.references == 0 {
            STEP_BYTES
        } else {
            1
        };
        let mut window = self
            .source
            .window(from, &manifest, cursor.offset, bytes)
            .await?;
        let (references, done) = self
            .find_references(from, &manifest, &mut window, cursor.references)
            .await?;
        if !references.is_empty() {
            self.service.payloads().create_catalog().await?;
        }
        // A pin covers a range of offsets, so the first and the last reference to a payload suffice.
        let mut payloads = BTreeMap::new();
        for (offset, reference) in references {
            payloads
                .entry(reference.id)
                .or_insert(Payload {
                    reference,
                    first: offset,
                    last: offset,
                })
                .last = offset;
        }
        let copy = |payload| self.copy_payload(manifest.topic.tenant_id, to, payload);
        let mut findings = concurrently(REQUESTS_MAX, payloads.values().map(copy)).await?;
        progress.objects = payloads.len() as u64;
        progress.bytes = payloads
            .values()
            .map(|payload| payload.reference.size)
            .sum();
        cursor.references = done;
        findings.extend(self.copy_objects(from, to, &window).await?);
        progress.objects += window.needed.len() as u64;
        progress.bytes += window
            .needed
            .iter()
            .filter_map(|object| object.size)
            .sum::<u64>();
        progress.findings.extend(
            window
                .damaged
                .into_iter()
                .map(|(_, finding)| finding)
                .chain(findings.into_iter().flatten()),
        );
        progress.findings.sort_by(|a, b| a.path.cmp(&b.path));
        progress.findings.dedup_by(|a, b| a.path == b.path);
        if let Some(end) = window.end {
            cursor.offset = end;
            return Ok(());
        }

        // The copy must describe the new topic, so that it can be restored in turn.
        let description = &mut manifest.topic;
        description.tenant = self.options.tenant.clone();
        description.tenant_id = self.tenant;
        description.name.clone_from(&self.options.name);
        // Without a revision, it is older than every description that this cluster writes.
        description.revision = None;
        // The overrides were validated with the last settings, and may conflict with those of an older manifest.
        if let Ok((settings, _)) = description.settings.with_configs(&self.configs()) {
            description.settings = settings;
        }
        let name = ObjectName::manifest_of(&manifest.log).ok_or_else(invalid_token)?;
        self.require_marker(topic).await?;
        self.put(&self.target.path(&name.path(to)), manifest)
            .await?;
        self.target
            .store
            .delete(vec![staged])
            .await
            .map_err(unavailable)?;
        cursor.manifests = cursor.manifests.saturating_add(1);
        cursor.partition += 1;
        cursor.manifest = None;
        cursor.offset = 0;
        Ok(())
    }

    /// Returns the manifest that is being copied, and the path of its temporary copy. All steps must use the same one,
    /// even if a running cluster replaces it.
    async fn staged_manifest(
        &self,
        from: PartitionId,
        to: PartitionId,
        cursor: &mut Cursor,
        progress: &mut StoreProgress,
    ) -> Result<Option<(Manifest, String)>> {
        let path = |name: ObjectName| {
            self.target
                .path(&name.path(to).replace("/manifests/", "/restoring/"))
        };
        if let Some(name) = cursor.manifest.as_deref().and_then(ObjectName::parse) {
            match self.target.manifest(&path(name)).await? {
                Err(finding) if finding.kind == FindingKind::Missing => {}
                manifest => return Ok(Some((manifest.map_err(lost)?, path(name)))),
            }
        }
        cursor.manifest = None;
        cursor.offset = 0;
        cursor.references = 0;
        let manifest = match self.source.newest_manifest(from).await? {
            Ok(Some((manifest, _))) => manifest,
            Ok(None) => return Ok(None),
            Err(finding) => {
                progress.findings.push(finding);
                return Ok(None);
            }
        };
        let name = ObjectName::manifest_of(&manifest.log).ok_or_else(invalid_token)?;
        self.put(&path(name), manifest.clone()).await?;
        cursor.manifest = Some(name.path(to));
        Ok(Some((manifest, path(name))))
    }

    async fn put(&self, path: &str, manifest: Manifest) -> Result<()> {
        let bytes = self.service.meter.offload(move || encode(&manifest)).await;
        self.target
            .store
            .put(path, vec![bytes])
            .await
            .map_err(unavailable)
    }

    /// Copies the objects of a window that an earlier attempt has not copied, and replaces the corrupt parts whose originals
    /// have been repaired.
    async fn copy_objects(
        &self,
        from: PartitionId,
        to: PartitionId,
        window: &Window,
    ) -> Result<Vec<Option<StoreFinding>>> {
        let target = |object: &Needed| self.target.path(&object.name.path(to));
        let lookups = window.needed.iter().map(|object| async move {
            Ok((
                object,
                self.target
                    .check_size(&target(object), object.size)
                    .await?
                    .is_ok(),
            ))
        });
        let objects = concurrently(REQUESTS_MAX, lookups).await?;
        let checks = objects.into_iter().map(|(object, is_copied)| async move {
            let has_intact_original = object.name.kind == Kind::Part
                && window.damaged.iter().all(|(name, _)| *name != object.name);
            let needs_copy = !is_copied
                || has_intact_original
                    && self.target.scan_part(to, object, drop).await?.1.is_some();
            Ok(needs_copy.then_some(object))
        });
        let objects = concurrently(READS_MAX, checks).await?;
        let copies = objects.into_iter().flatten().map(|object| {
            self.copy(
                self.source.path(&object.name.path(from)),
                target(object),
                object.size,
            )
        });
        concurrently(REQUESTS_MAX, copies).await
    }

    /// Copies an object, and checks the size of the copy.
    async fn copy(
        &self,
        from: String,
        to: String,
        size: Option<u64>,
    ) -> Result<Option<StoreFinding>> {
        if let Err(finding) = found(&from, self.target.store.copy(&from, &to).await)? {
            return Ok(Some(finding));
        }
        let finding = self.target.check_size(&to, size).await?.err();
        Ok(finding.map(|finding| StoreFinding {
            path: from,
            ..finding
        }))
    }

    /// Returns the references of a window, except for the first `skipped`. If they are too many for one step, the window
    /// is shortened, and the number counts those of the part at its new end that are returned or skipped.
    async fn find_references(
        &self,
        id: PartitionId,
        manifest: &Manifest,
        window: &mut Window,
        mut skipped: usize,
    ) -> Result<(Vec<(Offset, PayloadRef)>, usize)> {
        let start = manifest.log.start;
        let mut references = Vec::new();
        let mut end = None;
        let parts = window
            .needed
            .iter()
            .filter(|object| object.name.kind == Kind::Part);
        let scans = parts.map(|part| {
            let skipped = std::mem::take(&mut skipped);
            let scan = move |blocks| references_in(blocks, start, skipped);
            async move {
                (
                    part.name,
                    skipped,
                    self.source.scan_part(id, part, scan).await,
                )
            }
        });
        let mut scans = stream::iter(scans).buffered(READS_MAX);
        while let Some((name, skipped, scanned)) = scans.next().await {
            let earlier = references.len();
            let (new, finding) = scanned?;
            references.extend(new);
            let count = count_for(
                references.iter().map(|(_, reference)| reference.size),
                PAYLOAD_STEP_BYTES,
            )
            .min(PAYLOADS_MAX);
            if count < references.len() {
                references.truncate(count);
                end = Some((name.base, skipped + count - earlier));
                break;
            }
            window
                .damaged
                .extend(finding.map(|finding| (name, finding)));
        }
        drop(scans);
        if let Some((end, _)) = end {
            window.needed.retain(|object| object.name.base < end);
            window.damaged.retain(|(name, _)| name.base < end);
            window.end = Some(end);
        }
        Ok((references, end.map_or(0, |(_, done)| done)))
    }

    async fn copy_payload(
        &self,
        owner: TenantId,
        partition: PartitionId,
        Payload {
            reference,
            first,
            last,
        }: &Payload,
    ) -> Result<Option<StoreFinding>> {
        let id = reference.id;
        let size = Some(reference.size);
        let from = self.source.path(&payload_path(owner, id));
        if let Err(finding) = self.source.check_size(&from, size).await? {
            return Ok(Some(finding));
        }
        let catalog = self.service.shard.image(|image| catalog_of(image, id));
        for offset in [first].into_iter().chain((last != first).then_some(last)) {
            let catalog = catalog.ok_or(Rejection::CatalogUnavailable)?;
            let adopt = AdoptObject {
                tenant: self.tenant,
                partition,
                offset: *offset,
                reference: reference.clone(),
            };
            let adopted = self
                .service
                .with_routing(Routing::Cluster)
                .partitions()
                .call(ToLeader(catalog, adopt))
                .await;
            adopted.map_err(|rejection| match rejection {
            Rejection::PayloadMismatch => invalid(format!("payload {id} belongs to another tenant of this cluster; restore the topic into that tenant")),
            rejection => rejection.into(),
        })?;
        }
        let to = self.target.path(&payload_path(self.tenant, id));
        if self.target.check_size(&to, size).await?.is_ok() {
            return Ok(None);
        }
        self.copy(from, to, size).await
    }
}

fn aborted() -> DetailedRejection {
    invalid("the restore was aborted, or its topic was deleted; start it again")
}

fn describe_outcome(outcome: &RestoreOutcome, now_ms: u64) -> RestoredTopic {
    let always_listed = [
        Setting::RetentionMs,
        Setting::RetentionBytes,
        Setting::Partitioner,
    ]
    .map(Setting::name);
    let mut settings = outcome.settings.describe(outcome.partitioner);
    settings.retain(|setting| !setting.is_default || always_listed.contains(&setting.name));
    let settings = settings.into_iter();
    let trimmed = BTreeSet::from_iter(outcome.deletions(now_ms).map(|(partition, _)| partition));
    RestoredTopic {
        settings: settings
            .map(|setting| (setting.name.into(), setting.value))
            .collect(),
        trimmed_partitions: trimmed.into_iter().collect(),
        first_expiry_ms: outcome.first_expiry_ms(),
    }
}

/// The references at or above `start` that follow the first `skipped`, up to one more than a step copies.
fn references_in(blocks: Vec<Bytes>, start: Offset, skipped: usize) -> Vec<(Offset, PayloadRef)> {
    let batches = blocks
        .into_iter()
        .flat_map(|block| corelog_batch::batches(block).map_while(Result::ok));
    let references = batches.flat_map(|(header, batch)| {
        let body = corelog_batch::decompress(&batch, BATCH_DECOMPRESSED_BYTES_MAX);
        let records =
            corelog_batch::records(&header, body.unwrap_or_default()).map_while(Result::ok);
        records.filter_map(move |record| {
            let offset =
                Offset::from_wire(record.offset(&header)).filter(|offset| *offset >= start)?;
            Some((offset, PayloadRef::from_headers(record.headers.refs())?))
        })
    });
    references.skip(skipped).take(PAYLOADS_MAX + 1).collect()
}
