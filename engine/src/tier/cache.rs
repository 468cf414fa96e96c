//! Loads and caches the objects of the remote tier.
//!
//! A caller that gets [`Miss::Loading`] repeats its entire operation when [`Cache::take_woken`] returns its partition, so
//! operations keep no state between loads.
//!
//! Invariants:
//! 1. Blocks and metadata have separate limits, so that loading a block cannot evict the index that leads to it. Each
//!    limit is exceeded only by the newest entries that one read needs: a manifest, a page and an index, or a block.
//! 2. Loads take at most half of the limit for blocks, unless a tenant has only one.
//! 3. A block is cached only if it matches the size and the checksum in its index.
//! 4. Repeated operations visit at most [`VISITS_PER_MS`] partitions per millisecond on average. A fetch visits all of
//!    its partitions, so repeating it after each of their loads would take quadratic time.
//! 5. The pools, the limit for loads and the byte counts agree with the entries and the loads.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;

use super::format::{
    Block, Extent, Kind, METADATA_BYTES_MAX, Manifest, ObjectName, SegmentIndex, decode,
};
use crate::context::{Context, CoreSettings};
use crate::fairness::SharedLimit;
use crate::ids::{PartitionId, TenantId};
use crate::invariants::{Checker, invariant_eq};
use crate::limits::BATCH_BYTES_MAX;
use crate::rejection::Rejection;
use crate::report::Report;
use crate::store::{StoreError, StoreId, StoreRequest, StoreResponse, StoreResult};
use crate::time::Monotonic;

/// The limit for manifests, pages and indexes, in bytes.
const METADATA_CACHE_BYTES: usize = 8 << 20;
/// The minimum size with which a load or an entry counts, in bytes. It bounds their number.
const LOAD_BYTES_MIN: usize = 64 << 10;
const ENTRY_BYTES_MIN: usize = 512;
/// How long the error of a load is returned before the load is repeated, in milliseconds.
const FAILURE_MS: u64 = 1_000;
/// An entry is dropped after this long without a use, in milliseconds.
const IDLE_MS: u64 = 30_000;
/// The pace of repeated operations (invariant 4). A visit takes a few microseconds.
const VISITS_PER_MS: usize = 100;

/// The reason why an operation on the remote tier has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Miss {
    Loading,
    Failed(Rejection),
}

/// An object that does not have the offsets that its manifest or index names.
pub(super) const INCONSISTENT: Miss = Miss::Failed(Rejection::ObjectLost);

/// An object or one of its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    partition: PartitionId,
    name: ObjectName,
    /// The position of the block, or zero for a whole object.
    position: u32,
}

impl Key {
    fn object(partition: PartitionId, name: ObjectName) -> Self {
        Self {
            partition,
            name,
            position: 0,
        }
    }

    fn block(partition: PartitionId, location: &BlockLocation) -> Self {
        Self {
            partition,
            name: location.segment.part_name(&location.block),
            position: location.block.position,
        }
    }
}

/// A block and the segment that contains it.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockLocation {
    pub segment: Extent,
    pub block: Block,
}

#[derive(Debug)]
enum Content {
    Manifest(Box<Manifest>),
    Page(Vec<Extent>),
    Index(SegmentIndex),
    Block(Bytes),
    Failure(Rejection),
}

#[derive(Debug)]
struct Entry {
    content: Content,
    bytes: usize,
    expires_at: Monotonic,
    rank: Rank,
}

/// The order of eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the entry is a block that nothing has read yet.
    is_unread: bool,
    /// The logical time of the last use.
    used_at: u64,
}

/// The entries of one kind, by the order of their eviction.
#[derive(Debug, Default)]
struct Pool {
    order: BTreeMap<Rank, Key>,
    bytes: usize,
}

#[derive(Debug)]
struct Load {
    key: Key,
    block: Option<Block>,
    tenant: TenantId,
    bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Cache {
    entries: BTreeMap<Key, Entry>,
    /// For metadata and for blocks.
    pools: [Pool; 2],
    block_bytes_max: usize,
    unread_bytes: usize,
    clock: u64,
    loads: BTreeMap<StoreId, Load>,
    loading: BTreeSet<Key>,
    load_limit: SharedLimit,
    /// The partitions for which a load could not start.
    blocked: BTreeSet<PartitionId>,
    /// The partitions with a load that has completed since operations were last repeated.
    loaded: BTreeSet<PartitionId>,
    /// No operation is repeated before this time.
    wake_at: Monotonic,
    /// When the store last returned data.
    responded_at: Monotonic,
}

impl Cache {
    pub fn new(settings: &CoreSettings) -> Self {
        let block_bytes_max = settings.store.cache_bytes.min(settings.memory_bytes / 4);
        Self {
            entries: BTreeMap::new(),
            pools: Default::default(),
            block_bytes_max,
            unread_bytes: 0,
            clock: 0,
            loads: BTreeMap::new(),
            loading: BTreeSet::new(),
            load_limit: SharedLimit::new(block_bytes_max / 2),
            blocked: BTreeSet::new(),
            loaded: BTreeSet::new(),
            wake_at: Monotonic(0),
            responded_at: Monotonic(0),
        }
    }

    pub(super) fn manifest(
        &mut self,
        id: PartitionId,
        name: ObjectName,
        cx: &mut Context,
    ) -> Result<&Manifest, Miss> {
        match self.get(Key::object(id, name), None, cx)? {
            Content::Manifest(manifest) => Ok(manifest),
            _ => Err(INCONSISTENT),
        }
    }

    pub(super) fn page(
        &mut self,
        id: PartitionId,
        page: &Extent,
        cx: &mut Context,
    ) -> Result<&[Extent], Miss> {
        match self.get(Key::object(id, page.name(Kind::Page)), None, cx)? {
            Content::Page(segments) => Ok(segments),
            _ => Err(INCONSISTENT),
        }
    }

    pub(super) fn index(
        &mut self,
        id: PartitionId,
        segment: &Extent,
        cx: &mut Context,
    ) -> Result<&SegmentIndex, Miss> {
        match self.get(Key::object(id, segment.name(Kind::Index)), None, cx)? {
            Content::Index(index) => Ok(index),
            _ => Err(INCONSISTENT),
        }
    }

    pub(super) fn block(
        &mut self,
        id: PartitionId,
        location: &BlockLocation,
        cx: &mut Context,
    ) -> Result<Bytes, Miss> {
        let key = Key::block(id, location);
        match self.get(key, Some(location.block), cx)? {
            Content::Block(bytes) => Ok(bytes.clone()),
            _ => Err(INCONSISTENT),
        }
    }

    /// Starts to load a block that is likely to be read soon. Returns false if there is no memory to spare.
    pub(super) fn prefetch(
        &mut self,
        id: PartitionId,
        location: &BlockLocation,
        cx: &mut Context,
    ) -> bool {
        let key = Key::block(id, location);
        if self.entries.contains_key(&key) || self.loading.contains(&key) {
            return true;
        }
        let loading = self.load_limit.capped_total() + location.block.bytes as usize;
        let has_memory = loading <= self.block_bytes_max / 8 * 3
            && loading + self.unread_bytes <= self.block_bytes_max / 4 * 3;
        has_memory && self.load(key, Some(location.block), cx)
    }

    /// Caches a manifest that this core has written.
    pub(super) fn insert_manifest(&mut self, id: PartitionId, manifest: Manifest, now: Monotonic) {
        if let Some(name) = ObjectName::manifest_of(&manifest.log) {
            let bytes = (manifest.pages.len() + manifest.segments.len()) * size_of::<Extent>()
                + manifest.topic.settings.explicit.value_bytes();
            self.insert(
                Key::object(id, name),
                Content::Manifest(manifest.into()),
                bytes,
                now,
            );
        }
    }

    fn get(&mut self, key: Key, block: Option<Block>, cx: &mut Context) -> Result<&Content, Miss> {
        let entry = self.remove(&key).filter(|entry| cx.now < entry.expires_at);
        let Some(mut entry) = entry else {
            if !self.loading.contains(&key) && !self.load(key, block, cx) {
                self.blocked.insert(key.partition);
            }
            return Err(Miss::Loading);
        };
        if !matches!(entry.content, Content::Failure(_)) {
            entry.expires_at = cx.now.plus_ms(IDLE_MS);
        }
        self.put(key, entry, false);
        match &self.entries[&key].content {
            Content::Failure(rejection) => Err(Miss::Failed(*rejection)),
            content => Ok(content),
        }
    }

    /// Returns false if the limit for loads is reached.
    fn load(&mut self, key: Key, block: Option<Block>, cx: &mut Context) -> bool {
        let tenant = cx.env.image.share_of_topic(key.partition.topic).tenant;
        let bytes = block
            .map_or(0, |block| block.bytes as usize)
            .max(LOAD_BYTES_MIN);
        if self.load_limit.used(tenant) > 0 && !self.load_limit.fits(tenant, bytes) {
            return false;
        }
        let length = block.map_or(METADATA_BYTES_MAX, |block| {
            u64::from(block.bytes).min(2 * BATCH_BYTES_MAX as u64)
        });
        let id = cx.store(StoreRequest::Get {
            path: key.name.path(key.partition),
            range: u64::from(key.position)..u64::from(key.position) + length,
        });
        self.load_limit.add(tenant, bytes);
        self.loading.insert(key);
        let load = Load {
            key,
            block,
            tenant,
            bytes,
        };
        self.loads.insert(id, load);
        true
    }

    pub(super) fn owns(&self, id: StoreId) -> bool {
        self.loads.contains_key(&id)
    }

    /// Completes a load.
    pub(super) fn on_store(&mut self, id: StoreId, result: StoreResult, cx: &mut Context) {
        let Some(load) = self.loads.remove(&id) else {
            return;
        };
        let Key {
            partition, name, ..
        } = load.key;
        self.load_limit.release(load.tenant, load.bytes);
        self.loading.remove(&load.key);
        let loaded = match result {
            Ok(StoreResponse::Data(bytes)) => {
                self.responded_at = cx.now;
                parse(&load, &bytes).map(|content| (content, bytes.len()))
            }
            Err(StoreError::NotFound) => None,
            _ => {
                cx.counters.store.reads_unavailable += 1;
                Some((Content::Failure(Rejection::ObjectStoreUnavailable), 0))
            }
        };
        let (content, bytes) = loaded.unwrap_or_else(|| {
            // Retention may have deleted the object during the load.
            let is_current = cx.env.image.remote_log(partition).is_some_and(|log| {
                ObjectName::manifest_of(&log) == Some(name)
                    || (name.kind != Kind::Manifest && name.end > log.start.0)
            });
            if is_current {
                cx.counters.store.reads_lost += 1;
                cx.report(Report::ObjectLost(partition, name.path(partition)));
            }
            (Content::Failure(Rejection::ObjectLost), 0)
        });
        self.insert(load.key, content, bytes, cx.now);
        self.loaded.insert(partition);
    }

    /// When the store last returned data for a load.
    pub fn responded_at(&self) -> Monotonic {
        self.responded_at
    }

    /// When [`Self::take_woken`] is due.
    pub fn next_wake(&self) -> Option<Monotonic> {
        (!self.loaded.is_empty()).then_some(self.wake_at)
    }

    /// The partitions whose operations must be repeated now. The caller then calls [`Self::pace`].
    pub fn take_woken(&mut self, now: Monotonic) -> Option<Vec<PartitionId>> {
        self.next_wake().filter(|due| *due <= now)?;
        let loaded = core::mem::take(&mut self.loaded);
        let blocked = core::mem::take(&mut self.blocked);
        // The partitions that could not start a load go first, so that one reader cannot keep every slot.
        Some(
            blocked
                .difference(&loaded)
                .chain(&loaded)
                .copied()
                .collect(),
        )
    }

    /// Delays the next repetition after one that has made this many visits to partitions.
    pub fn pace(&mut self, visits: usize, now: Monotonic) {
        self.wake_at = now.plus_ms((visits / VISITS_PER_MS) as u64);
    }

    fn insert(&mut self, key: Key, content: Content, bytes: usize, now: Monotonic) {
        let (is_block, lifetime_ms) = match content {
            Content::Failure(_) => (false, FAILURE_MS),
            _ => (key.name.kind == Kind::Part, IDLE_MS),
        };
        let bytes = bytes.max(ENTRY_BYTES_MIN);
        let pool = pool_of(&key);
        let limit = [METADATA_CACHE_BYTES, self.block_bytes_max][pool];
        let entries_kept = [2, 0][pool];
        self.remove(&key);
        while self.pools[pool].bytes + bytes > limit
            && self.pools[pool].order.len() > entries_kept
            && let Some((_, &oldest)) = self.pools[pool].order.first_key_value()
        {
            self.remove(&oldest);
        }
        let entry = Entry {
            content,
            bytes,
            expires_at: now.plus_ms(lifetime_ms),
            rank: Rank::default(),
        };
        self.put(key, entry, is_block);
    }

    fn put(&mut self, key: Key, mut entry: Entry, is_unread: bool) {
        self.clock += 1;
        entry.rank = Rank {
            is_unread,
            used_at: self.clock,
        };
        self.unread_bytes += usize::from(is_unread) * entry.bytes;
        let pool = &mut self.pools[pool_of(&key)];
        pool.order.insert(entry.rank, key);
        pool.bytes += entry.bytes;
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        self.unread_bytes -= usize::from(entry.rank.is_unread) * entry.bytes;
        let pool = &mut self.pools[pool_of(key)];
        pool.order.remove(&entry.rank);
        pool.bytes -= entry.bytes;
        Some(entry)
    }

    /// Drops the entries that have expired.
    pub(super) fn expire(&mut self, now: Monotonic) {
        let expired = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.expires_at <= now);
        for key in Vec::from_iter(expired.map(|(key, _)| *key)) {
            self.remove(&key);
        }
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        let mut pool_bytes = [0; 2];
        let mut unread_bytes = 0;
        for (key, entry) in checker.walk(&self.entries) {
            invariant_eq!(
                5,
                self.pools[pool_of(key)].order.get(&entry.rank),
                Some(key)
            );
            pool_bytes[pool_of(key)] += entry.bytes;
            if entry.rank.is_unread {
                unread_bytes += entry.bytes;
            }
        }
        let ranked: usize = self.pools.iter().map(|pool| pool.order.len()).sum();
        invariant_eq!(5, ranked, self.entries.len());
        invariant_eq!(5, self.pools.each_ref().map(|pool| pool.bytes), pool_bytes);
        invariant_eq!(5, self.unread_bytes, unread_bytes);

        self.load_limit.check_invariants(checker);
        let loading_bytes = checker.walk(self.loads.values()).map(|load| load.bytes);
        invariant_eq!(5, self.load_limit.total(), loading_bytes.sum::<usize>());
        invariant_eq!(5, self.loading.len(), self.loads.len());
    }
}

fn pool_of(key: &Key) -> usize {
    usize::from(key.name.kind == Kind::Part)
}

fn parse(load: &Load, bytes: &Bytes) -> Option<Content> {
    match (load.key.name.kind, load.block) {
        (_, Some(block)) => (bytes.len() == block.bytes as usize
            && crc32c::crc32c(bytes) == block.crc)
            .then(|| Content::Block(bytes.clone())),
        (Kind::Manifest, _) => decode(bytes).ok().map(Content::Manifest),
        (Kind::Page, _) => decode(bytes).ok().map(Content::Page),
        _ => decode(bytes).ok().map(Content::Index),
    }
}
