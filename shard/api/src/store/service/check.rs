//! Compares the store with the committed manifests and the catalog of payloads.
//!
//! Invariants:
//! 1. An object is reported as missing or corrupt only if it is still needed after the failed read.
//! 2. A check modifies nothing.

use std::collections::BTreeMap;

use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{Image, RemoteLog, Topic};
use corelog_engine::objects::{
    CATALOG_PARTITIONS, ListObjects, ObjectId, ObjectInfo, ObjectState, catalog_for, payload_path,
    payload_prefix,
};
use corelog_engine::operation::ToLeader;
use corelog_engine::rejection::Rejection;
use corelog_engine::store::PATHS_MAX;
use corelog_engine::tier::format::{Kind, Manifest, ObjectName, topic_prefix};
use corelog_net::operations::store::{FindingKind, StoreCheckRequest, StoreFinding, StoreProgress};
use serde::{Deserialize, Serialize};

use super::namespace::{Namespace, Needed, Window, count_for, finding, found};
use super::{
    ObjectStore, READS_MAX, REQUESTS_MAX, Result, STEP_BYTES, Service, concurrently, decode_token,
    encode_token,
};
use crate::service::Routing;

/// Like [`STEP_BYTES`], for a step that only lists the parts.
const LISTED_BYTES: u64 = 32 << 30;
/// Maximum number of listings in one step.
const LISTINGS_MAX: usize = 16;
/// Maximum number of payloads that one step examines.
const PAYLOADS_MAX: usize = 256;
/// A younger object may belong to an upload in progress. In milliseconds.
const ORPHAN_AGE_MS: i64 = 10 * 60_000;

/// The next step. The phases run in this order.
#[derive(Deserialize, Serialize)]
enum Cursor {
    /// The topic, the partition and the offset.
    Segments(u128, u32, u64),
    /// The partition of the catalog, and the last object.
    Payloads(u32, Option<u128>),
    /// The partition of the catalog, and the last path.
    OrphanedPayloads(u32, Option<String>),
    /// The last topic.
    OrphanedTopics(Option<u128>),
}

struct Check<'a> {
    objects: Namespace<'a>,
    service: &'a Service,
    topic: Option<TopicId>,
    is_deep: bool,
    progress: StoreProgress,
}

impl ObjectStore<'_> {
    /// Performs the next step of a check.
    pub async fn check(self, options: &StoreCheckRequest) -> Result<StoreProgress> {
        self.service.require_operator()?;
        let topic = options
            .topic
            .as_deref()
            .map(|name| self.service.topics().read(name, |topic| topic.id));
        let mut check = Check {
            objects: self.own_namespace()?,
            service: self.service,
            topic: topic.transpose()?,
            is_deep: options.deep,
            progress: StoreProgress::default(),
        };
        let cursor = match &options.page_token {
            Some(token) => decode_token(token)?,
            None => {
                self.service.refresh_metadata().await?;
                let bytes = self.service.shard.image(|image| {
                    check
                        .logs_from(image, TopicId::ZERO)
                        .map(|(_, log)| log.bytes())
                        .sum()
                });
                check.progress.total_bytes = Some(bytes);
                Cursor::Segments(0, 0, 0)
            }
        };
        let next = match cursor {
            Cursor::Segments(topic, partition, offset) => {
                let topic = TopicId(topic.to_be_bytes());
                let partition = PartitionIndex(partition);
                Some(
                    check
                        .segments(PartitionId { topic, partition }, offset)
                        .await?,
                )
            }
            Cursor::Payloads(CATALOG_PARTITIONS.., _) => check
                .topic
                .is_none()
                .then_some(Cursor::OrphanedPayloads(0, None)),
            Cursor::Payloads(catalog, after) => Some(check.payloads(catalog, after).await?),
            Cursor::OrphanedPayloads(CATALOG_PARTITIONS.., _) => Some(Cursor::OrphanedTopics(None)),
            Cursor::OrphanedPayloads(catalog, after) => {
                Some(check.orphaned_payloads(catalog, after).await?)
            }
            Cursor::OrphanedTopics(after) => check.orphaned_topics(after).await?,
        };
        check.progress.next_page_token = next.as_ref().map(encode_token);
        Ok(check.progress)
    }
}

impl Check<'_> {
    fn includes(&self, topic: TopicId) -> bool {
        self.topic.is_none_or(|selected| selected == topic)
    }

    fn logs_from(
        &self,
        image: &Image,
        first: TopicId,
    ) -> impl Iterator<Item = (PartitionId, RemoteLog)> {
        let topics = image
            .topics()
            .filter(move |topic| topic.id >= first && self.includes(topic.id));
        topics
            .flat_map(Topic::iter)
            .filter_map(|(id, partition)| Some((id, *partition.remote.as_deref()?)))
    }

    fn report(&mut self, topic: TopicId, finding: StoreFinding) {
        let topic = Some(self.service.audit_name(topic));
        self.progress
            .findings
            .push(StoreFinding { topic, ..finding });
    }

    fn is_old(&self, object: &corelog_store::ObjectInfo) -> bool {
        (self.service.shard.now().wall.0 as i64).saturating_sub(object.modified_ms) >= ORPHAN_AGE_MS
    }

    /// Checks one window of the first tiered partition at or after `from`.
    async fn segments(&mut self, from: PartitionId, offset: u64) -> Result<Cursor> {
        let shard = &self.service.shard;
        let Some((id, log)) = shard.image(|image| {
            self.logs_from(image, from.topic)
                .find(|(id, _)| *id >= from)
        }) else {
            return Ok(Cursor::Payloads(0, None));
        };
        if log.is_stale {
            return Err(Rejection::OffsetNotAvailable.into());
        }
        let topic = u128::from_be_bytes(id.topic.0);
        let offset = if id == from { offset } else { 0 };
        if offset == 0 && shard.image(|image| first_uploaded(image, id.topic)) == Some(id) {
            self.topic_state(id.topic).await?;
        }
        let mut window = Window::default();
        let mut manifest = Manifest::default();
        if let Some(name) = ObjectName::manifest_of(&log) {
            match self
                .objects
                .manifest(&self.objects.path(&name.path(id)))
                .await?
            {
                Ok(read) => manifest = read,
                Err(finding) => window.damaged.push((name, finding)),
            }
        }
        if window.damaged.is_empty() {
            let bytes = if self.is_deep {
                STEP_BYTES
            } else {
                LISTED_BYTES
            };
            window = self.objects.window(id, &manifest, offset, bytes).await?;
        }

        let mut listed = self.list_window(id, offset, window.end).await?;
        let objects = &self.objects;
        let verify = |needed| {
            let needed: &Needed = needed;
            let path = objects.path(&needed.name.path(id));
            let is_listed = listed
                .remove(&path)
                .is_some_and(|object| needed.size.is_none_or(|size| size == object.size));
            let is_read = self.is_deep && needed.name.kind == Kind::Part;
            async move {
                let finding = if is_read {
                    let ((), finding) = objects.scan_part(id, needed, drop).await?;
                    finding
                } else if is_listed {
                    None
                } else {
                    objects.check_size(&path, needed.size).await?.err()
                };
                Ok(finding.map(|finding| (needed.name, finding)))
            }
        };
        let limit = if self.is_deep {
            READS_MAX
        } else {
            REQUESTS_MAX
        };
        let failed = concurrently(limit, window.needed.iter().map(verify)).await?;
        self.progress.objects = window.needed.len() as u64;
        self.progress.bytes = window.needed.iter().filter_map(|object| object.size).sum();

        // The objects below the log start are waiting for their deletion.
        let is_orphan = |object: &corelog_store::ObjectInfo| {
            window.damaged.is_empty()
                && self.is_old(object)
                && ObjectName::parse(&object.path).is_none_or(|name| name.end > log.start.0)
        };
        let orphans = Vec::from_iter(listed.into_values().filter(is_orphan));
        let mut failed = Vec::from_iter(
            window
                .damaged
                .into_iter()
                .chain(failed.into_iter().flatten()),
        );
        if !failed.is_empty() || !orphans.is_empty() {
            self.service.refresh_metadata().await?;
        }
        let current = shard
            .image(|image| image.remote_log(id))
            .unwrap_or_default();
        if current.version != log.version
            && failed.iter().any(|(name, _)| name.kind == Kind::Manifest)
        {
            return Ok(Cursor::Segments(topic, id.partition.0, offset));
        }
        failed.retain(|(name, _)| {
            current
                .manifest
                .is_some_and(|manifest| name.kind == Kind::Manifest || name.end > manifest.start.0)
        });
        for (_, finding) in failed {
            self.report(id.topic, finding);
        }
        // A slow upload may have been committed meanwhile.
        let is_new = |name: ObjectName| log.end.0 < name.end && name.end <= current.end.0;
        for orphan in orphans
            .iter()
            .filter(|orphan| !ObjectName::parse(&orphan.path).is_some_and(is_new))
        {
            self.report(
                id.topic,
                finding(
                    FindingKind::Orphan,
                    &orphan.path,
                    "the manifest does not refer to it",
                ),
            );
        }
        Ok(match window.end {
            Some(end) => Cursor::Segments(topic, id.partition.0, end),
            None => Cursor::Segments(topic, id.partition.0 + 1, 0),
        })
    }

    /// Checks the newest state of a topic. Its leader may replace it during the first read.
    async fn topic_state(&mut self, topic: TopicId) -> Result<()> {
        if matches!(self.objects.newest_state(topic).await, Ok(Ok(_))) {
            return Ok(());
        }
        let newest = self.objects.newest_state(topic).await?;
        if let Err(finding) = newest
            && self
                .service
                .shard
                .image(|image| image.topic(topic).is_some())
        {
            self.report(topic, finding);
        }
        Ok(())
    }

    /// Lists the data whose first offset is in a range. The result may be incomplete.
    async fn list_window(
        &self,
        id: PartitionId,
        from: u64,
        end: Option<u64>,
    ) -> Result<BTreeMap<String, corelog_store::ObjectInfo>> {
        let prefix = Kind::Part.prefix(id);
        let mut listed = BTreeMap::new();
        let bound = |offset: u64| self.objects.path(&format!("{prefix}{offset:020}"));
        let mut after = bound(from);
        let end = end.map(bound);
        for _ in 0..LISTINGS_MAX {
            let mut page = self.objects.list(&prefix, Some(&after), PATHS_MAX).await?;
            page.retain(|object| end.as_ref().is_none_or(|end| object.path < *end));
            let last = page.get(PATHS_MAX - 1).map(|object| object.path.clone());
            listed.extend(page.into_iter().map(|object| (object.path.clone(), object)));
            let Some(last) = last else { break };
            after = last;
        }
        Ok(listed)
    }

    /// Lists a partition of the catalog, which is empty before its creation.
    async fn entries(&self, catalog: u32, after: Option<u128>) -> Result<Vec<ObjectInfo>> {
        let Some(catalog) = self
            .service
            .shard
            .image(|image| catalog_for(image, catalog.into()))
        else {
            return Ok(Vec::new());
        };
        let list = ListObjects {
            after: after.map(u128::to_be_bytes),
        };
        Ok(self
            .service
            .with_routing(Routing::Cluster)
            .partitions()
            .call(ToLeader(catalog, list))
            .await?)
    }

    async fn payloads(&mut self, catalog: u32, after: Option<u128>) -> Result<Cursor> {
        let mut entries = self.entries(catalog, after).await?;
        let mut last = entries.get(PATHS_MAX - 1).map(|entry| entry.id);
        entries.retain(|entry| entry.state == ObjectState::Pinned && self.includes(entry.topic));
        let (bytes, limit) = if self.is_deep {
            (STEP_BYTES, READS_MAX)
        } else {
            (u64::MAX, REQUESTS_MAX)
        };
        let count = count_for(entries.iter().map(|entry| entry.size), bytes).min(PAYLOADS_MAX);
        if count < entries.len() {
            entries.truncate(count);
            last = entries.last().map(|entry| entry.id);
        }
        let findings = concurrently(
            limit,
            entries.iter().map(|entry| self.payload(catalog, entry)),
        )
        .await?;
        for (entry, finding) in entries.iter().zip(findings) {
            self.progress.objects += 1;
            self.progress.bytes += entry.size;
            finding
                .into_iter()
                .for_each(|finding| self.report(entry.topic, finding));
        }
        Ok(match last {
            Some(id) => Cursor::Payloads(catalog, Some(number(id))),
            None => Cursor::Payloads(catalog + 1, None),
        })
    }

    async fn payload(&self, catalog: u32, entry: &ObjectInfo) -> Result<Option<StoreFinding>> {
        let path = self.objects.path(&payload_path(entry.tenant, entry.id));
        let mut checked = self.objects.check_size(&path, Some(entry.size)).await?;
        if self.is_deep && checked.is_ok() {
            let mismatch = || {
                finding(
                    FindingKind::Corrupt,
                    &path,
                    "the SHA-256 digest does not match",
                )
            };
            let digest = found(&path, self.objects.store.sha256(&path).await)?;
            checked = digest.and_then(|digest| {
                (Some(digest) == entry.sha256)
                    .then_some(())
                    .ok_or_else(mismatch)
            });
        }
        let Err(mut finding) = checked else {
            return Ok(None);
        };
        let current = self
            .entries(catalog, number(entry.id).checked_sub(1))
            .await?;
        let is_needed = current
            .first()
            .is_some_and(|current| current.id == entry.id && current.state == ObjectState::Pinned);
        for (id, (first, end)) in &entry.references {
            let topic = self.service.audit_name(id.topic);
            let last = end.0.saturating_sub(1);
            let offsets = if last > first.0 {
                format!("within offsets {first} to {last}")
            } else {
                format!("at offset {first}")
            };
            finding.detail += &format!(
                "; partition {} of {topic} refers to it {offsets}",
                id.partition
            );
        }
        Ok(is_needed.then_some(finding))
    }

    async fn orphaned_payloads(&mut self, catalog: u32, after: Option<String>) -> Result<Cursor> {
        let prefix = payload_prefix(PartitionIndex(catalog));
        let listed = self
            .objects
            .list(&prefix, after.as_deref(), PAYLOADS_MAX)
            .await?;
        let mut known: Vec<ObjectInfo> = Vec::new();
        for object in &listed {
            if !self.is_old(object) {
                continue;
            }
            // The paths of a tenant are ordered by id, so one response usually covers many.
            let id = object
                .path
                .rsplit('/')
                .next()
                .and_then(ObjectId::parse)
                .unwrap_or_default();
            let is_known = |known: &[ObjectInfo]| {
                let entry = known
                    .binary_search_by_key(&id, |entry| entry.id)
                    .ok()
                    .map(|index| &known[index]);
                entry.is_some_and(|entry| object.path.ends_with(&payload_path(entry.tenant, id)))
            };
            if !is_known(&known) {
                known = self.entries(catalog, number(id).checked_sub(1)).await?;
            }
            // The collector removes an entry after its object.
            if !is_known(&known) && self.objects.check_size(&object.path, None).await?.is_ok() {
                let orphan = finding(
                    FindingKind::Orphan,
                    &object.path,
                    "the catalog has no entry for it",
                );
                self.progress.findings.push(orphan);
            }
        }
        Ok(match listed.get(PAYLOADS_MAX - 1) {
            Some(last) => Cursor::OrphanedPayloads(catalog, Some(last.path.clone())),
            None => Cursor::OrphanedPayloads(catalog + 1, None),
        })
    }

    async fn orphaned_topics(&mut self, after: Option<u128>) -> Result<Option<Cursor>> {
        let mut topics = self.objects.topics().await?;
        self.service.refresh_metadata().await?;
        self.service.shard.image(|image| {
            let is_known = |id| image.topic(id).is_some() || image.is_deleted_remote_topic(id);
            topics.retain(|id| Some(u128::from_be_bytes(id.0)) > after && !is_known(*id));
        });
        for id in topics.iter().take(LISTINGS_MAX) {
            let prefix = topic_prefix(*id);
            if self
                .objects
                .list(&prefix, None, 1)
                .await?
                .iter()
                .any(|object| self.is_old(object))
            {
                let detail = "no topic has this id; `corelog store list` shows whether it is an unfinished restore";
                self.progress.findings.push(finding(
                    FindingKind::Orphan,
                    &self.objects.path(&prefix),
                    detail,
                ));
            }
        }
        let last = topics.get(LISTINGS_MAX - 1);
        Ok(last.map(|topic| Cursor::OrphanedTopics(Some(u128::from_be_bytes(topic.0)))))
    }
}

/// The first partition of a topic that has a manifest. Without one, there is nothing to restore.
fn first_uploaded(image: &Image, topic: TopicId) -> Option<PartitionId> {
    let mut partitions = image.topic(topic)?.iter();
    partitions.find_map(|(id, partition)| partition.remote.as_ref()?.manifest.map(|_| id))
}

fn number(id: ObjectId) -> u128 {
    u128::from_be_bytes(id.0)
}
