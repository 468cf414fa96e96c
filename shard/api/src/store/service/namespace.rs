//! Reads the objects of one cluster, and enumerates those that a manifest needs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::limits::{BATCH_BYTES_MAX, TOPIC_PARTITIONS_MAX};
use corelog_engine::metadata::{DecodeError, RemoteLog};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::store::PATHS_MAX;
use corelog_engine::tier::TopicState;
use corelog_engine::tier::format::{
    Block, Extent, Kind, METADATA_BYTES_MAX, Manifest, ObjectName, SegmentIndex, TopicDescription,
    decode, deletion_marker, restore_marker, topic_prefix,
};
use corelog_net::operations::store::{FindingKind, StoreFinding};
use corelog_store::{Error, ObjectInfo, Store};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{REQUESTS_MAX, Result, Service, concurrently, parse_topic_id, unavailable};

/// Maximum number of segments in a [`Window`].
const WINDOW_SEGMENTS_MAX: usize = 64;
/// Bounds the read of a part, in bytes. A part exceeds 8 MiB only by its last block, which is one batch if it is large.
const PART_BYTES_MAX: u64 = 4 * BATCH_BYTES_MAX as u64;

/// The outer error is a failure of the store, and the inner one a missing or corrupt object.
pub(super) type Checked<T> = Result<Result<T, StoreFinding>>;

/// The objects of one cluster. Paths include the directory of the cluster.
pub(super) struct Namespace<'a> {
    pub service: &'a Service,
    /// The store of all clusters.
    pub store: Store,
    pub cluster: String,
}

/// A topic according to its newest state and the newest manifest of each partition.
pub(super) struct StoredLogs {
    /// The description is that of a manifest if that is newer, or if the store has no state.
    pub state: TopicState,
    /// One per partition. It is empty if the partition has no manifest.
    pub logs: Vec<RemoteLog>,
    /// The partitions whose log is empty because their newest manifest is corrupt.
    pub corrupt_partitions: BTreeSet<u32>,
    pub updated_at_ms: i64,
    /// Set if the state is missing or corrupt, so that the description may be outdated.
    pub state_finding: Option<StoreFinding>,
}

/// The newest manifest of each partition.
#[derive(Default)]
pub(super) struct Manifests {
    logs: BTreeMap<u32, RemoteLog>,
    /// The newest of their descriptions, and the time at which it was written.
    description: TopicDescription,
    described_at_ms: i64,
    updated_at_ms: i64,
    /// The manifests that were left out because they are corrupt, by partition.
    corrupt: BTreeMap<u32, StoreFinding>,
}

impl Manifests {
    /// Keeps only one description, because the settings of each may have 64 KiB. The time decides between the copies
    /// of a restore, which have no revisions.
    fn add(&mut self, partition: u32, manifest: Manifest, time_ms: i64) {
        let age = |topic: &TopicDescription, time_ms| (topic.revision, topic.partitions, time_ms);
        if age(&manifest.topic, time_ms) > age(&self.description, self.described_at_ms) {
            self.description = manifest.topic;
            self.described_at_ms = time_ms;
        }
        self.logs.insert(partition, manifest.log);
        self.updated_at_ms = self.updated_at_ms.max(time_ms);
    }

    /// One log per partition. It is empty if the partition has no manifest.
    pub fn logs(&self, partitions: u32) -> Vec<RemoteLog> {
        let log = |index| self.logs.get(&index).copied().unwrap_or_default();
        (0..partitions).map(log).collect()
    }
}

impl StoredLogs {
    /// The logs without their deleted records.
    pub fn retained_logs(&self) -> impl Iterator<Item = RemoteLog> {
        let logs = self.logs.iter().enumerate();
        logs.map(|(index, log)| self.state.restored_log(index, *log))
    }

    pub fn bytes(&self) -> u64 {
        let sizes = self.retained_logs().map(|log| log.bytes());
        sizes.fold(0, u64::saturating_add)
    }
}

/// An object that a manifest refers to.
pub(super) struct Needed {
    pub name: ObjectName,
    /// The size in bytes. No index records that of a producer snapshot.
    pub size: Option<u64>,
    /// Empty unless the object is a part.
    pub blocks: Vec<Block>,
}

/// The objects of a manifest whose first offsets are in a range.
#[derive(Default)]
pub(super) struct Window {
    /// Ordered by offset.
    pub needed: Vec<Needed>,
    /// The unreadable pages and indexes. The objects that they refer to are unknown.
    pub damaged: Vec<(ObjectName, StoreFinding)>,
    /// The end of the range, unless it is the last.
    pub end: Option<u64>,
}

pub(super) fn finding(kind: FindingKind, path: &str, detail: impl Into<String>) -> StoreFinding {
    StoreFinding {
        kind: kind.into(),
        path: path.into(),
        topic: None,
        detail: detail.into(),
    }
}

/// Turns a missing object into a finding.
pub(super) fn found<T>(path: &str, result: Result<T, Error>) -> Checked<T> {
    match result {
        Err(error @ Error::NotFound) => {
            Ok(Err(finding(FindingKind::Missing, path, error.to_string())))
        }
        result => result.map(Ok).map_err(unavailable),
    }
}

/// The error for an object without which a step cannot continue.
pub(super) fn lost(finding: StoreFinding) -> DetailedRejection {
    DetailedRejection::new(
        Rejection::ObjectLost,
        format!("failed to read {}: {}", finding.path, finding.detail),
    )
}

fn compare_size(path: &str, actual: u64, expected: Option<u64>) -> Result<(), StoreFinding> {
    match expected.filter(|expected| *expected != actual) {
        Some(size) => Err(finding(
            FindingKind::Corrupt,
            path,
            format!("the size is {actual} bytes instead of {size}"),
        )),
        None => Ok(()),
    }
}

impl Namespace<'_> {
    pub fn of_cluster(&self, cluster: &str) -> Self {
        Self {
            service: self.service,
            store: self.store.clone(),
            cluster: cluster.into(),
        }
    }

    pub fn path(&self, relative: &str) -> String {
        format!("{}/{relative}", self.cluster)
    }

    pub async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<ObjectInfo>> {
        self.store
            .list(&self.path(prefix), after, limit)
            .await
            .map_err(unavailable)
    }

    /// The ids of the topics that have a directory, in order.
    pub async fn topics(&self) -> Result<Vec<TopicId>> {
        let names = self
            .store
            .directories(&self.path("topics"))
            .await
            .map_err(unavailable)?;
        Ok(names
            .iter()
            .filter_map(|name| parse_topic_id(name))
            .collect())
    }

    /// Checks that an object exists and has the expected size, if there is one.
    pub async fn check_size(&self, path: &str, size: Option<u64>) -> Checked<()> {
        let actual = found(path, self.store.head(path).await)?;
        Ok(actual.and_then(|actual| compare_size(path, actual, size)))
    }

    /// Reads a manifest, a page, an index or a state, and returns it with its size in bytes.
    async fn read<T: Send + 'static>(
        &self,
        path: &str,
        decode: fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Checked<(T, u64)> {
        let bytes = match found(
            path,
            self.store.get_range(path, 0..2 * METADATA_BYTES_MAX).await,
        )? {
            Ok(bytes) => bytes,
            Err(finding) => return Ok(Err(finding)),
        };
        let decoded = self
            .service
            .meter
            .offload(move || Ok((decode(&bytes)?, bytes.len() as u64)))
            .await;
        Ok(decoded
            .map_err(|error: DecodeError| finding(FindingKind::Corrupt, path, error.to_string())))
    }

    pub async fn manifest(&self, path: &str) -> Checked<Manifest> {
        Ok(self
            .read(path, |bytes| decode::<Manifest>(bytes))
            .await?
            .and_then(|(manifest, _)| {
                let is_valid = manifest.log.start < manifest.log.end
                    && manifest.log.manifest.is_some()
                    && ObjectName::manifest_of(&manifest.log) == ObjectName::parse(path)
                    && (1..=TOPIC_PARTITIONS_MAX).contains(&manifest.topic.partitions);
                let error = || finding(FindingKind::Corrupt, path, "the manifest is inconsistent");
                is_valid.then_some(manifest).ok_or_else(error)
            }))
    }

    async fn state(&self, path: &str) -> Checked<TopicState> {
        let read = self.read(path, |bytes| decode::<TopicState>(bytes)).await?;
        Ok(read.and_then(|(state, _)| {
            let is_valid = (1..=TOPIC_PARTITIONS_MAX).contains(&state.description.partitions);
            let error = || finding(FindingKind::Corrupt, path, "the state is inconsistent");
            is_valid.then_some(state).ok_or_else(error)
        }))
    }

    /// Reads the last object of a directory, and returns it with the time at which it was written.
    async fn read_newest<T>(
        &self,
        prefix: &str,
        read: impl AsyncFnOnce(&str) -> Checked<T>,
    ) -> Checked<Option<(T, i64)>> {
        let mut newest: Option<ObjectInfo> = None;
        loop {
            let after = newest.as_ref().map(|object| object.path.as_str());
            let mut listed = self.list(prefix, after, PATHS_MAX).await?;
            let is_last = listed.len() < PATHS_MAX;
            newest = listed.pop().or(newest);
            if is_last {
                break;
            }
        }
        let Some(newest) = newest else {
            return Ok(Ok(None));
        };
        match read(&newest.path).await? {
            // Its cluster is running and has just replaced it.
            Err(finding) if finding.kind == FindingKind::Missing => Err(DetailedRejection {
                rejection: Rejection::ObjectStoreUnavailable,
                ..lost(finding)
            }),
            read => Ok(read.map(|value| Some((value, newest.modified_ms)))),
        }
    }

    /// The manifest with the highest version, and the time at which it was written. It may not be committed, but its
    /// records are, and its objects were verified before it was written.
    pub async fn newest_manifest(&self, id: PartitionId) -> Checked<Option<(Manifest, i64)>> {
        let read = async |path: &str| self.manifest(path).await;
        self.read_newest(&Kind::Manifest.prefix(id), read).await
    }

    /// The newest state of a topic, and the time at which it was written.
    pub async fn newest_state(&self, topic: TopicId) -> Checked<(TopicState, i64)> {
        let partition = PartitionIndex::ZERO;
        let prefix = Kind::State.prefix(PartitionId { topic, partition });
        let read = async |path: &str| self.state(path).await;
        let newest = self.read_newest(&prefix, read).await?;
        let detail = "the state of the topic does not exist, so a restore has only the settings of the last upload";
        let missing = || finding(FindingKind::Missing, &self.path(&prefix), detail);
        Ok(newest.and_then(|state| state.ok_or_else(missing)))
    }

    pub async fn manifests(&self, topic: TopicId) -> Result<Manifests> {
        let mut manifests = self.intact_manifests(topic).await?;
        match manifests.corrupt.pop_first() {
            Some((_, finding)) => Err(lost(finding)),
            None => Ok(manifests),
        }
    }

    async fn intact_manifests(&self, topic: TopicId) -> Result<Manifests> {
        let directory = self.path(&topic_prefix(topic));
        let names = self
            .store
            .directories(&directory)
            .await
            .map_err(unavailable)?;
        let indexes = names.into_iter().filter_map(|name| name.parse().ok());
        let read = |index: u32| async move {
            let partition = PartitionIndex(index);
            let newest = self.newest_manifest(PartitionId { topic, partition }).await;
            newest.map(|newest| (index, newest))
        };
        let mut reads = stream::iter(indexes.map(read)).buffered(REQUESTS_MAX);
        let mut manifests = Manifests::default();
        while let Some((index, newest)) = reads.try_next().await? {
            match newest {
                Ok(Some((manifest, time_ms))) => manifests.add(index, manifest, time_ms),
                Ok(None) => {}
                Err(finding) => _ = manifests.corrupt.insert(index, finding),
            }
        }
        Ok(manifests)
    }

    pub async fn has_restore_marker(&self, topic: TopicId) -> Result<bool> {
        let marker = self.path(&restore_marker(topic));
        Ok(self.check_size(&marker, None).await?.is_ok())
    }

    /// Whether the objects of a topic are only the copies of a restore. The metadata cannot show that, because
    /// `cluster recover` may have lost the topic. The namespace must be that of this cluster.
    pub async fn is_unfinished_restore(&self, topic: TopicId) -> Result<bool> {
        let is_known = self
            .service
            .shard
            .image(|image| image.topic(topic).is_some() || image.is_deleted_remote_topic(topic));
        if is_known || !self.has_restore_marker(topic).await? {
            return Ok(false);
        }
        // A crash can leave the marker of a topic that was created.
        Ok(!self.was_written_by_leader(topic).await?)
    }

    /// Whether a topic has a state, or a manifest with a revision, neither of which a restore writes. A corrupt manifest
    /// is no evidence, but a state is, even if it is corrupt. Partition 0 writes one as soon as it has a leader.
    pub async fn was_written_by_leader(&self, topic: TopicId) -> Result<bool> {
        let partition = PartitionIndex::ZERO;
        let states = Kind::State.prefix(PartitionId { topic, partition });
        if !self.list(&states, None, 1).await?.is_empty() {
            return Ok(true);
        }
        let manifests = self.intact_manifests(topic).await?;
        Ok(manifests.description.revision.is_some())
    }

    /// Returns `None` if the store has no description of the topic, or if the topic was deleted or is no longer tiered.
    pub async fn topic(&self, topic: TopicId) -> Result<Option<StoredLogs>> {
        let marker = self.path(&deletion_marker(topic));
        if self.check_size(&marker, None).await?.is_ok() {
            return Ok(None);
        }
        // A running cluster writes a manifest before the state that names it, so the state must be read first.
        let newest = self.newest_state(topic).await?;
        let mut manifests = self.intact_manifests(topic).await?;
        // A restore reports a corrupt manifest, unless no other object describes the topic.
        if newest.is_err()
            && manifests.logs.is_empty()
            && let Some((_, finding)) = manifests.corrupt.pop_first()
        {
            return Err(lost(finding));
        }
        let (mut state, state_ms, state_finding) = match newest {
            Ok((state, time_ms)) => (state, time_ms, None),
            Err(finding) if finding.kind == FindingKind::Corrupt && manifests.logs.is_empty() => {
                return Err(lost(finding));
            }
            Err(finding) => {
                let was_written = finding.kind == FindingKind::Corrupt
                    || manifests.description.revision.is_some();
                (TopicState::default(), 0, was_written.then_some(finding))
            }
        };
        let age = |topic: &TopicDescription| (topic.revision, topic.partitions);
        if age(&manifests.description) > age(&state.description) {
            state.description.clone_from(&manifests.description);
        }
        let is_tiered = state.description.settings.is_tiered();
        Ok(is_tiered.then(|| StoredLogs {
            logs: manifests.logs(state.description.partitions),
            corrupt_partitions: manifests.corrupt.into_keys().collect(),
            updated_at_ms: manifests.updated_at_ms.max(state_ms),
            state,
            state_finding,
        }))
    }

    /// The objects from offset `from` on. The window ends once its parts have `bytes_min` bytes, or earlier.
    pub async fn window(
        &self,
        id: PartitionId,
        manifest: &Manifest,
        from: u64,
        bytes_min: u64,
    ) -> Result<Window> {
        let start = manifest
            .log
            .manifest
            .map_or(0, |summary| summary.start.0)
            .max(from);
        let mut window = Window::default();
        let mut segments = manifest.segments.clone();
        let mut end = manifest.log.end.0;
        if let Some(page) = manifest.pages.iter().find(|page| page.end.0 > start) {
            let name = page.name(Kind::Page);
            let read = self
                .read(&self.path(&name.path(id)), |bytes| {
                    decode::<Vec<Extent>>(bytes)
                })
                .await?;
            segments = window.add(name, read).unwrap_or_default();
            end = page.end.0;
        }
        segments.retain(|segment| segment.end.0 > start);
        let count = count_for(segments.iter().map(|segment| segment.bytes), bytes_min)
            .min(WINDOW_SEGMENTS_MAX);
        end = segments.get(count).map_or(end, |segment| segment.base.0);
        segments.truncate(count);

        let read = |segment: &Extent| {
            let path = self.path(&segment.name(Kind::Index).path(id));
            async move {
                self.read(&path, |bytes| decode::<SegmentIndex>(bytes))
                    .await
            }
        };
        let indexes = concurrently(REQUESTS_MAX, segments.iter().map(read)).await?;
        for (segment, read) in segments.iter().zip(indexes) {
            let index = window
                .add(segment.name(Kind::Index), read)
                .unwrap_or_default();
            window.needed.extend(index.has_producers.then(|| Needed {
                name: segment.name(Kind::Producers),
                size: None,
                blocks: Vec::new(),
            }));
            let parts = index.blocks.chunk_by(|a, b| a.part_base == b.part_base);
            window
                .needed
                .extend(
                    parts
                        .filter(|blocks| blocks[0].part_end.0 > start)
                        .map(|blocks| Needed {
                            name: segment.part_name(&blocks[0]),
                            size: Some(blocks.iter().map(|block| u64::from(block.bytes)).sum()),
                            blocks: blocks.to_vec(),
                        }),
                );
        }

        window.needed.retain(|object| object.name.base >= from);
        let parts = || {
            window
                .needed
                .iter()
                .filter(|object| object.name.kind == Kind::Part)
        };
        let count = count_for(parts().filter_map(|part| part.size), bytes_min);
        end = parts().nth(count).map_or(end, |part| part.name.base);
        window.needed.retain(|object| object.name.base < end);
        window
            .damaged
            .retain(|(name, _)| (from..end).contains(&name.base));
        window.end = (from < end && end < manifest.log.end.0).then_some(end);
        Ok(window)
    }

    /// Reads a part, and passes the blocks with valid checksums to `scan`. Returns its result even for a damaged part.
    pub async fn scan_part<T: Send + 'static>(
        &self,
        id: PartitionId,
        part: &Needed,
        scan: impl FnOnce(Vec<Bytes>) -> T + Send + 'static,
    ) -> Result<(T, Option<StoreFinding>)> {
        let path = self.path(&part.name.path(id));
        let size = part.size;
        let blocks = part.blocks.clone();
        // The additional byte detects an object that is too long.
        let range = 0..size.unwrap_or(0).min(PART_BYTES_MAX) + 1;
        let read = found(&path, self.store.get_range(&path, range).await)?;
        let verify = move || {
            let bytes = read.as_ref().cloned().unwrap_or_default();
            let intact = Vec::from_iter(blocks.iter().filter_map(|block| block.read_from(&bytes)));
            let error = read
                .and_then(|contents| compare_size(&path, contents.len() as u64, size))
                .err();
            let mismatch = || finding(FindingKind::Corrupt, &path, "a checksum does not match");
            let error = error.or_else(|| (intact.len() < blocks.len()).then(mismatch));
            (scan(intact), error)
        };
        Ok(self.service.meter.offload(verify).await)
    }
}

impl Window {
    fn add<T>(&mut self, name: ObjectName, read: Result<(T, u64), StoreFinding>) -> Option<T> {
        let (value, size) = read
            .map_err(|finding| self.damaged.push((name, finding)))
            .ok()?;
        self.needed.push(Needed {
            name,
            size: Some(size),
            blocks: Vec::new(),
        });
        Some(value)
    }
}

/// The number of leading items whose sizes reach `bytes_min`, or of all items.
pub(super) fn count_for(sizes: impl Iterator<Item = u64>, bytes_min: u64) -> usize {
    let mut total = 0_u64;
    let is_needed = |size: &u64| {
        let before = total;
        total = total.saturating_add(*size);
        before < bytes_min
    };
    sizes.take_while(is_needed).count()
}
