//! Serves fetches from memory or disk, and parks them until data is available.
//!
//! A fetch visits its partitions in request order. It returns whole batches by reference, from the
//! tail cache, from readahead, or through the sparse index and a direct read. A partial fetch has no readahead, and keeps
//! its reads instead ([`super::retained`]).
//!
//! Invariants:
//! 1. A pending fetch either has disk reads in flight or is parked, never both.
//! 2. A parked fetch has a deadline and is registered with each of its open partitions.
//! 3. Every in-flight read belongs to an empty slot of a pending fetch and holds a reservation in
//!    the memory budget.
//! 4. One tenant cannot take all fetch slots or, with its reads, the whole memory budget.
//! 5. New records wake fetches once, at the end of their step.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::CoreSettings;
use super::cache::Cache;
use super::context::CoreContext;
use super::readahead::ReservedRead;
use super::watches::Watches;
use crate::fairness::{Share, SharedLimit};
use crate::fetch_interest::total_bytes;
use crate::ids::{Offset, PartitionId, TenantId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::{DISK_READ_BYTES_MAX, FETCH_BYTES_MAX};
use crate::log::{BatchChunks, LogError, ReadId, ReadStatus};
use crate::metadata::Isolation;
use crate::partition::gaps::{Scanner, outline};
use crate::partition::{Partitions, Replica, rejection_of};
use crate::rejection::Rejection;
use crate::request::{Fetch, FetchRejection, Fetched, FetchedPartition, RequestId, Response};
use crate::tier::{Miss, Tier};
use crate::time::Monotonic;

/// How long a fetch without data may wait for the remote tier, even beyond its own deadline, in milliseconds.
const REMOTE_WAIT_MS: u64 = 5_000;

/// The smallest disk read of a partial fetch, in bytes. A read also covers up to an index interval before its first batch.
const PARTIAL_READ_BYTES_MIN: usize = 64 << 10;

/// The subsystems that a fetch reads from.
pub(super) struct Sources<'a> {
    pub partitions: &'a mut Partitions,
    pub cache: &'a mut Cache,
    pub tier: &'a mut Tier,
}

/// The pending fetches of one core.
#[derive(Debug)]
pub(super) struct Fetches {
    pending: BTreeMap<RequestId, PendingFetch>,
    deadlines: BTreeSet<(Monotonic, RequestId)>,
    parked: BTreeMap<PartitionId, BTreeSet<RequestId>>,
    reads: BTreeMap<(PartitionId, ReadId), SlotRead>,
    watches: Watches,
    /// The parked or watched partitions whose high watermark may have advanced in this step.
    changed: Vec<PartitionId>,
    pending_limit: SharedLimit,
    /// The reserved bytes of `reads`.
    read_limit: SharedLimit,
}

/// A fetch that is parked or waiting for disk reads.
#[derive(Debug)]
struct PendingFetch {
    id: RequestId,
    tenant: TenantId,
    fetch: Fetch,
    purpose: Purpose,
    slots: Vec<Slot>,
    pending_reads: usize,
    complete_early: bool,
    /// The part of the response limit that no partition has claimed.
    spare_bytes: usize,
    /// The time at which the fetch started or last woke.
    started_at: Monotonic,
    /// Estimate of the bytes available in each partition, while the fetch is parked with a minimum size.
    available_bytes: Vec<usize>,
    /// The time until which the fetch is parked.
    deadline: Monotonic,
    /// The end of its wait for the remote tier.
    remote_deadline: Monotonic,
    /// Whether more data of a partition may be loading from the remote tier.
    is_loading: bool,
    /// Whether the reader of a partial fetch has so much retained data left that no disk read starts. It thus finishes one
    /// range before the next is read, however many partitions it has.
    has_retained_backlog: bool,
}

/// What the sender of a fetch receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Batches,
    /// Only the offsets of the first records ([`crate::partition::gaps`]).
    Search,
}

/// The result for one partition, or `None` while its disk read is in flight.
type Slot = Option<Result<Fetched, FetchRejection>>;

fn slot_bytes(slot: &Slot) -> usize {
    match slot {
        Some(Ok(fetched)) => total_bytes(&fetched.batches),
        Some(Err(_)) | None => 0,
    }
}

/// A disk read that fills the slot at `index` of a fetch.
#[derive(Debug)]
struct SlotRead {
    fetch: RequestId,
    index: usize,
    /// The size limit of the slot.
    bytes_max: usize,
    reserved_bytes: usize,
}

impl Fetches {
    pub fn new(settings: &CoreSettings) -> Self {
        Self {
            pending: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            parked: BTreeMap::new(),
            reads: BTreeMap::new(),
            watches: Watches::new(settings.fetches_waiting_max),
            changed: Vec::new(),
            pending_limit: SharedLimit::new(settings.fetches_waiting_max),
            read_limit: SharedLimit::new(settings.memory_bytes / 4),
        }
    }

    pub fn start(
        &mut self,
        id: RequestId,
        fetch: Fetch,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        self.admit(id, fetch, Purpose::Batches, sources, cx)
    }

    /// Starts a search for the next records, after the gaps that are already known.
    pub fn start_search(
        &mut self,
        id: RequestId,
        mut fetch: Fetch,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        fetch.wait_until = cx.now;
        for requested in &mut fetch.partitions {
            if let Some(replica) = sources.partitions.get(requested.partition) {
                let retained = requested.offset.max(replica.store.log_start());
                // A gap is valid only in the leader epoch in which it was found, because
                // `unsafe-recover` reuses offsets.
                let epoch = replica.epoch();
                requested.offset = replica.gaps.skip(epoch, fetch.isolation, retained);
                requested.leader_epoch = Some(epoch);
            }
        }
        self.admit(id, fetch, Purpose::Search, sources, cx)
    }

    fn admit(
        &mut self,
        id: RequestId,
        fetch: Fetch,
        purpose: Purpose,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        let topic = fetch.partitions.first().map(|first| first.partition.topic);
        let share = topic.map(|topic| cx.env.image.share_of_topic(topic));
        let tenant = share.unwrap_or(Share::SYSTEM).tenant;
        if !self.pending_limit.fits(tenant, 1) {
            return Err(Rejection::Overloaded);
        }
        self.pending_limit.add(tenant, 1);
        let state = PendingFetch {
            id,
            tenant,
            deadline: fetch.wait_until,
            remote_deadline: cx.now.plus_ms(REMOTE_WAIT_MS),
            is_loading: false,
            has_retained_backlog: false,
            complete_early: cx.env.is_stopping || fetch.watcher.is_some(),
            fetch,
            purpose,
            slots: Vec::new(),
            pending_reads: 0,
            spare_bytes: 0,
            started_at: cx.now,
            available_bytes: Vec::new(),
        };
        self.serve(state, sources, cx);
        Ok(())
    }

    /// Reads each partition once.
    fn serve(&mut self, mut state: PendingFetch, sources: &mut Sources, cx: &mut CoreContext) {
        state.spare_bytes = state.fetch.bytes_max.min(FETCH_BYTES_MAX);
        state.started_at = cx.now;
        state.is_loading = false;
        state.has_retained_backlog = state.retained_bytes(sources, cx.now) > state.spare_bytes / 2;
        state.slots.reserve(state.fetch.partitions.len());
        for index in 0..state.fetch.partitions.len() {
            let slot = self.serve_partition(&mut state, index, sources, cx);
            state.slots.push(slot);
        }
        self.complete_or_wait(state, sources.partitions, cx);
    }

    fn serve_partition(
        &mut self,
        state: &mut PendingFetch,
        index: usize,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> Slot {
        let requested = &mut state.fetch.partitions[index];
        let replica = match sources.partitions.resolve(requested.partition, cx.env) {
            Ok(replica) => replica,
            Err(rejection) => return Some(Err(rejection.into())),
        };
        if requested.skips_deleted {
            requested.offset = requested.offset.max(replica.store.log_start());
        }
        let requested = *requested;
        let partition = requested.partition;
        let offset = requested.offset;
        if let Some(reader) = state.fetch.reader {
            // Such a fetch replaces a lookup of the earliest offset.
            if requested.skips_deleted {
                replica.readers.on_lookup(reader, None, cx.now);
            }
            replica.readers.on_fetch(reader, offset);
        }
        match replica.admit_fetch(&requested, state.fetch.client_zone.as_deref(), cx) {
            Ok(None) => {}
            Ok(Some(response)) => return Some(Ok(response)),
            Err(rejection) => return Some(Err(replica.fetch_error(rejection))),
        }
        let bytes_max = requested.bytes_max.min(state.spare_bytes);
        let end = replica.store.readable_end(state.fetch.isolation);
        if offset >= end || bytes_max == 0 {
            return Some(Ok(replica.fetched(BatchChunks::new())));
        }
        if offset < replica.log().start() {
            let remote = &mut sources.tier.cache;
            return Some(
                match remote.read(
                    partition,
                    (offset, end),
                    bytes_max,
                    state.fetch.isolation,
                    cx,
                ) {
                    Ok((chunks, aborted)) => {
                        cx.counters.store.remote_bytes_out += total_bytes(&chunks) as u64;
                        state.claim(total_bytes(&chunks));
                        state.is_loading = true;
                        let fetched = replica.fetched(chunks);
                        Ok(Fetched { aborted, ..fetched })
                    }
                    Err(Miss::Loading)
                        if cx.now < state.remote_deadline.max(state.fetch.wait_until) =>
                    {
                        state.is_loading = true;
                        Ok(replica.fetched(BatchChunks::new()))
                    }
                    // The store has responded during the wait, so it is only busy. The next fetch continues the loads.
                    Err(Miss::Loading)
                        if remote.responded_at().plus_ms(REMOTE_WAIT_MS)
                            > state.remote_deadline =>
                    {
                        Ok(replica.fetched(BatchChunks::new()))
                    }
                    Err(Miss::Loading) => {
                        Err(replica.fetch_error(Rejection::ObjectStoreUnavailable))
                    }
                    Err(Miss::Failed(rejection)) => Err(replica.fetch_error(rejection)),
                },
            );
        }
        if let Some(chunks) = replica.read_tail(offset, bytes_max, end) {
            cx.counters.cache_hits += 1;
            state.claim(total_bytes(&chunks));
            return state.local_result(index, replica, chunks);
        }
        let bytes_max = bytes_max.min(DISK_READ_BYTES_MAX);
        if requested.is_partial() {
            let read_bytes_min = (!state.has_retained_backlog).then_some(PARTIAL_READ_BYTES_MIN);
            return self.serve_partial(state, index, bytes_max, read_bytes_min, sources, cx);
        }
        let readahead = &mut sources.cache.readahead;
        let Some(read) = readahead.take(partition, offset, bytes_max) else {
            return self.serve_from_disk(state, index, bytes_max, sources, cx);
        };
        let chunks = self.attach_read(state, index, bytes_max, read, cx)?;
        readahead.start(replica, &chunks, bytes_max, cx);
        state.local_result(index, replica, chunks)
    }

    /// Serves a partial fetch from the retained reads. If those end before `bytes_max`, first continues them with a disk
    /// read of at least `read_bytes_min`, if that is given.
    fn serve_partial(
        &mut self,
        state: &mut PendingFetch,
        index: usize,
        bytes_max: usize,
        read_bytes_min: Option<usize>,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> Slot {
        let requested = state.fetch.partitions[index];
        let partition = requested.partition;
        let replica = sources.partitions.expect_open(partition);
        let retained = &mut sources.cache.retained;
        let (mut chunks, missing) = retained.read(replica, requested.offset, bytes_max);
        let end = replica.store.readable_end(state.fetch.isolation);
        let retained_bytes = total_bytes(&chunks);
        // Retention or truncation may have removed the offset during an earlier read.
        let missing = missing.filter(|next| *next < end && replica.store.can_read_committed(*next));
        if let Some((next, bytes_min)) = missing.zip(read_bytes_min)
            && let bytes = bytes_min.max(bytes_max - retained_bytes)
            && let Some(read) = self.start_read(state.tenant, partition, next, bytes, sources, cx)
        {
            // Only batches that are not on the disk yet are returned at once.
            let staged = self.attach_read(state, index, bytes_max, read, cx)?;
            chunks.extend(staged);
        } else if retained_bytes > 0 {
            cx.counters.cache_hits += 1;
        }
        state.claim(retained_bytes);
        state.local_result(index, sources.partitions.expect_open(partition), chunks)
    }

    fn serve_from_disk(
        &mut self,
        state: &mut PendingFetch,
        index: usize,
        bytes_max: usize,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> Slot {
        let requested = state.fetch.partitions[index];
        let partition = requested.partition;
        let offset = requested.offset;
        let Some(read) = self.start_read(state.tenant, partition, offset, bytes_max, sources, cx)
        else {
            // Return the other partitions' data. A later pass retries this one.
            let replica = sources.partitions.expect_open(partition);
            return Some(Ok(replica.fetched(BatchChunks::new())));
        };
        let chunks = self.attach_read(state, index, bytes_max, read, cx)?;
        state.local_result(index, sources.partitions.expect_open(partition), chunks)
    }

    /// Returns `None` if the tenant's share or the budget has no memory for the read.
    fn start_read(
        &self,
        tenant: TenantId,
        partition: PartitionId,
        offset: Offset,
        bytes_max: usize,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> Option<ReservedRead> {
        let Sources {
            partitions, cache, ..
        } = sources;
        // A batch must stay readable even if it is larger than the whole budget.
        let reservation_max = DISK_READ_BYTES_MAX.max(cx.memory.budget.limit_bytes() / 2);
        let reserved_bytes = bytes_max.min(reservation_max);
        // A tenant may always have one read in flight, or it could never read a batch that exceeds its share.
        let is_within_share = self.read_limit.used(tenant) == 0
            || self.read_limit.fits(tenant, reserved_bytes)
            || !cx.env.image.has_several_tenants();
        if !is_within_share {
            return None;
        }
        cache.evict_for(reserved_bytes, partitions, cx.memory);
        cx.memory.budget.reserve(reserved_bytes).ok()?;
        let store = &mut partitions.expect_open(partition).store;
        Some(ReservedRead {
            status: store.read_committed(offset, bytes_max, cx),
            reserved_bytes,
        })
    }

    /// Assigns a read and its reservation to a slot. Returns the batches if the read is complete.
    fn attach_read(
        &mut self,
        state: &mut PendingFetch,
        index: usize,
        bytes_max: usize,
        read: ReservedRead,
        cx: &mut CoreContext,
    ) -> Option<BatchChunks> {
        let ReservedRead {
            status,
            reserved_bytes,
        } = read;
        cx.counters.disk_reads += 1;
        match status {
            ReadStatus::Ready(chunks) => {
                cx.memory.budget.release(reserved_bytes);
                state.claim(total_bytes(&chunks));
                Some(chunks)
            }
            ReadStatus::Pending(read) => {
                state.claim(bytes_max);
                state.pending_reads += 1;
                self.read_limit.add(state.tenant, reserved_bytes);
                let key = (state.fetch.partitions[index].partition, read);
                let slot = SlotRead {
                    fetch: state.id,
                    index,
                    bytes_max,
                    reserved_bytes,
                };
                self.reads.insert(key, slot);
                None
            }
        }
    }

    pub fn owns_read(&self, partition: PartitionId, read: ReadId) -> bool {
        self.reads.contains_key(&(partition, read))
    }

    pub fn on_read(
        &mut self,
        partition: PartitionId,
        read: ReadId,
        result: Result<BatchChunks, LogError>,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) {
        let read = self.reads.remove(&(partition, read)).expect("unknown read");
        let mut state = self.pending.remove(&read.fetch).expect("unknown fetch");
        let index = read.index;
        let reserved_bytes = read.reserved_bytes;
        assert!(state.slots[index].is_none(), "fetch slot completed twice");
        cx.memory.budget.release(reserved_bytes);
        state.pending_reads -= 1;
        self.read_limit.release(state.tenant, reserved_bytes);
        let requested = state.fetch.partitions[index];
        state.slots[index] = match (sources.partitions.resolve(partition, cx.env), result) {
            // The replica was closed while the read was in flight.
            (Err(rejection), _) => Some(Err(rejection.into())),
            (Ok(replica), Ok(chunks)) if requested.is_partial() && chunks.len() == 1 => {
                let retained = &mut sources.cache.retained;
                retained.insert(replica, chunks[0].clone(), reserved_bytes, cx);
                // The read may have continued a range that has been evicted since.
                let is_missing = !retained.contains(replica, requested.offset);
                let again = is_missing.then_some(PARTIAL_READ_BYTES_MIN);
                self.serve_partial(&mut state, index, read.bytes_max, again, sources, cx)
            }
            (Ok(_), Err(LogError::Oversized { bytes, .. })) if requested.is_partial() => {
                self.serve_partial(&mut state, index, read.bytes_max, Some(bytes), sources, cx)
            }
            (Ok(replica), Ok(chunks)) => {
                // The next fetch could not use a readahead that exceeds its limit.
                if state.purpose == Purpose::Batches
                    && reserved_bytes <= requested.bytes_max.min(DISK_READ_BYTES_MAX)
                {
                    let readahead = &mut sources.cache.readahead;
                    readahead.start(replica, &chunks, reserved_bytes, cx);
                }
                state.local_result(index, replica, chunks)
            }
            (
                Ok(replica),
                Err(LogError::Oversized {
                    header: Some(header),
                    ..
                }),
            ) if state.purpose == Purpose::Search
                && let Some(batch) = outline(*header, requested.offset) =>
            {
                state.local_result(index, replica, [batch].into())
            }
            // Repeat the read if the response has space for the batch or contains no earlier one
            // (KIP-74).
            (Ok(replica), Err(LogError::Oversized { bytes, .. })) => {
                let fits =
                    state.is_empty_before(index) || bytes <= state.spare_bytes + reserved_bytes;
                // Retention or truncation may have removed the offset during the first read.
                let is_local = requested.offset >= replica.log().start();
                if fits && is_local && replica.store.check_range(&requested) == Ok(None) {
                    state.spare_bytes += reserved_bytes;
                    self.serve_from_disk(&mut state, index, bytes, sources, cx)
                } else {
                    Some(Ok(replica.fetched(BatchChunks::new())))
                }
            }
            (Ok(replica), Err(error)) => Some(Err(replica.fetch_error(rejection_of(&error)))),
        };
        self.complete_or_wait(state, sources.partitions, cx);
    }

    /// Responds, waits for the remaining disk reads, or parks the fetch.
    fn complete_or_wait(
        &mut self,
        mut state: PendingFetch,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        if state.pending_reads == 0 {
            let is_due = cx.now >= state.fetch.wait_until;
            state.deadline = if is_due && state.is_loading && state.response_bytes() == 0 {
                state.fetch.wait_until.max(state.remote_deadline)
            } else {
                state.fetch.wait_until
            };
            if state.is_complete(cx.now) {
                self.pending_limit.release(state.tenant, 1);
                return match state.purpose {
                    Purpose::Batches => state.respond(&mut self.watches, partitions, cx),
                    Purpose::Search => state.respond_to_search(partitions, cx),
                };
            }
            self.deadlines.insert((state.deadline, state.id));
            // A replica may have been closed while the fetch was reading from another.
            for id in state
                .partitions()
                .filter(|id| partitions.get(*id).is_some())
            {
                self.parked.entry(id).or_default().insert(state.id);
            }
            if state.fetch.bytes_min > 1 {
                state.available_bytes = state.slots.iter().map(slot_bytes).collect();
            }
            state.slots.clear();
        }
        self.pending.insert(state.id, state);
    }

    /// Serves a parked fetch again.
    fn retry(&mut self, id: RequestId, sources: &mut Sources, cx: &mut CoreContext) {
        let state = self.pending.remove(&id).expect("unknown fetch");
        let was_parked = self.deadlines.remove(&(state.deadline, id));
        assert!(was_parked, "retried a fetch that is not parked");
        for partition in state.partitions() {
            if let Some(parked) = self.parked.get_mut(&partition) {
                parked.remove(&id);
            }
        }
        self.serve(state, sources, cx);
    }

    fn parked_on(&self, partition: PartitionId) -> Vec<RequestId> {
        let parked = self.parked.get(&partition);
        parked.map_or(Vec::new(), |ids| ids.iter().copied().collect())
    }

    /// Notes that the high watermark of a partition may have advanced.
    pub fn mark_changed(&mut self, partition: PartitionId) {
        let is_parked = self
            .parked
            .get(&partition)
            .is_some_and(|ids| !ids.is_empty());
        if is_parked || self.watches.covers(partition) {
            self.changed.push(partition);
        }
    }

    /// Reports the step's new records to their watchers, and retries the parked fetches whose minimum size they may
    /// satisfy. Returns whether there were such fetches.
    pub fn wake_changed(&mut self, sources: &mut Sources, cx: &mut CoreContext) -> bool {
        let mut woken = Vec::new();
        self.changed.sort_unstable();
        self.changed.dedup();
        for partition in self.changed.drain(..) {
            // The fetches of a closed replica have been retried.
            let Some(replica) = sources.partitions.get(partition) else {
                continue;
            };
            self.watches.on_records(replica);
            for id in self.parked.get(&partition).into_iter().flatten() {
                if self
                    .pending
                    .get_mut(id)
                    .expect("unknown fetch")
                    .has_min_bytes(replica)
                {
                    woken.push(*id);
                }
            }
        }
        self.watches.notify(cx);
        woken.sort_unstable();
        woken.dedup();
        woken.iter().for_each(|id| self.retry(*id, sources, cx));
        !woken.is_empty()
    }

    pub fn expire_watches(&mut self, now: Monotonic) {
        self.watches.expire(now);
    }

    /// Retries, once each, the parked fetches that wait for the remote tier of these partitions. Returns the number
    /// of partitions that they have visited.
    pub fn retry_remote(
        &mut self,
        partitions: &[PartitionId],
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) -> usize {
        let mut retried = BTreeSet::new();
        let mut visits = 0;
        for partition in partitions {
            for id in self.parked_on(*partition) {
                let state = &self.pending[&id];
                if state.is_loading && retried.insert(id) {
                    visits += state.fetch.partitions.len();
                    self.retry(id, sources, cx);
                }
            }
        }
        visits
    }

    /// Retries all parked fetches of the partition, and makes its watchers read it again.
    pub fn retry_parked(
        &mut self,
        partition: PartitionId,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) {
        self.watches.cancel(partition);
        for id in self.parked_on(partition) {
            self.retry(id, sources, cx);
        }
    }

    /// Fails the parked fetches and in-flight reads of a closed replica.
    pub fn on_closed(
        &mut self,
        partition: PartitionId,
        sources: &mut Sources,
        cx: &mut CoreContext,
    ) {
        self.retry_parked(partition, sources, cx);
        self.parked.remove(&partition);
        let keys = (partition, ReadId(0))..=(partition, ReadId(u64::MAX));
        while let Some((&(_, read), _)) = self.reads.range(keys.clone()).next() {
            self.on_read(partition, read, Ok(BatchChunks::new()), sources, cx);
        }
    }

    /// Stops waiting for more data. Ignores requests that are not pending fetches.
    pub fn complete_early(&mut self, id: RequestId, sources: &mut Sources, cx: &mut CoreContext) {
        if let Some(state) = self.pending.get_mut(&id) {
            state.complete_early = true;
            if state.pending_reads == 0 {
                self.retry(id, sources, cx);
            }
        }
    }

    /// Completes all fetches early at shutdown.
    pub fn stop(&mut self, sources: &mut Sources, cx: &mut CoreContext) {
        for id in Vec::from_iter(self.pending.keys().copied()) {
            self.complete_early(id, sources, cx);
        }
    }

    pub fn expire(&mut self, sources: &mut Sources, cx: &mut CoreContext) {
        while let Some(&(deadline, id)) = self.deadlines.first()
            && deadline <= cx.now
        {
            self.retry(id, sources, cx);
        }
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The bytes that the reads in flight have reserved in the memory budget.
    pub fn reserved_bytes(&self) -> usize {
        self.read_limit.total()
    }

    pub fn check_invariants(&self, partitions: &Partitions, checker: &mut Checker) {
        invariant!(
            5,
            self.changed.is_empty(),
            "{:?} have not woken their fetches",
            self.changed
        );
        self.watches.check_invariants(partitions, checker);
        let mut reads = 0;
        for (id, state) in checker.walk(&self.pending) {
            let is_parked = self.deadlines.contains(&(state.deadline, *id));
            invariant!(
                1,
                is_parked == (state.pending_reads == 0),
                "{id:?} has {} reads, and is_parked is {is_parked}",
                state.pending_reads
            );
            reads += state.pending_reads;
        }
        invariant_eq!(3, self.reads.len(), reads);
        let reserved_bytes = checker
            .walk(self.reads.values())
            .map(|read| read.reserved_bytes);
        invariant_eq!(3, self.reserved_bytes(), reserved_bytes.sum::<usize>());
        invariant_eq!(4, self.pending_limit.total(), self.pending.len());
        self.pending_limit.check_invariants(checker);
        self.read_limit.check_invariants(checker);
    }
}

impl PendingFetch {
    fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.fetch.partitions.iter().map(|wanted| wanted.partition)
    }

    /// The size of the retained batches that the reader of a partial fetch has yet to process.
    fn retained_bytes(&self, sources: &mut Sources, now: Monotonic) -> usize {
        let requested = self.fetch.partitions.iter();
        let mut bytes = 0;
        for requested in requested.take_while(|requested| requested.is_partial()) {
            if let Some(replica) = sources.partitions.get(requested.partition)
                && replica.store.can_read_committed(requested.offset)
                && requested.offset < replica.store.readable_end(self.fetch.isolation)
            {
                let retained = &mut sources.cache.retained;
                bytes += retained.on_fetch(replica, requested.offset, now);
            }
        }
        bytes
    }

    /// The result for batches from the local log.
    fn local_result(&self, index: usize, replica: &Replica, chunks: BatchChunks) -> Slot {
        let mut fetched = replica.fetched(chunks);
        if self.fetch.isolation == Isolation::ReadCommitted {
            replica
                .store
                .isolate(self.fetch.partitions[index].offset, &mut fetched);
        }
        Some(Ok(fetched))
    }

    fn claim(&mut self, bytes: usize) {
        self.spare_bytes = self.spare_bytes.saturating_sub(bytes);
    }

    fn response_bytes(&self) -> usize {
        self.slots.iter().map(slot_bytes).sum()
    }

    /// Whether the slots before `index` are known to contain no batches.
    fn is_empty_before(&self, index: usize) -> bool {
        self.slots[..index].iter().all(|slot| match slot {
            Some(Ok(fetched)) => fetched.batches.is_empty(),
            Some(Err(_)) => true,
            None => false,
        })
    }

    /// Whether the fetch has expired, has enough data, or has a result that waiting cannot change.
    fn is_complete(&self, now: Monotonic) -> bool {
        // A response that a size limit has cut off may never reach `bytes_min`, however many records arrive.
        self.complete_early
            || now >= self.deadline
            || self.response_bytes() >= self.fetch.bytes_min.max(1)
            || self.slots.is_empty()
            || self.slots.iter().flatten().any(|result| match result {
                Ok(fetched) => {
                    fetched.needs_client_action()
                        || (!self.is_loading && fetched.is_cut_off(self.fetch.isolation))
                }
                Err(error) => error.ends_wait(),
            })
    }

    /// Whether new data in the replica may satisfy the minimum size. The size is estimated from the
    /// tail cache; uncached data counts as sufficient.
    fn has_min_bytes(&mut self, replica: &Replica) -> bool {
        let bytes_min = self.fetch.bytes_min;
        // A fetch that is past its own timeout waits only for the remote tier, so any record completes it.
        if bytes_min <= 1 || self.deadline > self.fetch.wait_until {
            return true;
        }
        let index = self.partitions().position(|id| id == replica.partition());
        let index = index.expect("parked on the wrong partition");
        let offset = self.fetch.partitions[index].offset;
        let readable = offset..replica.store.readable_end(self.fetch.isolation);
        let Some(bytes) = replica.tail_bytes(readable, bytes_min) else {
            return true;
        };
        self.available_bytes[index] = bytes;
        self.available_bytes.iter().sum::<usize>() >= bytes_min
    }

    fn respond(self, watches: &mut Watches, partitions: &Partitions, cx: &mut CoreContext) {
        cx.counters.record_fetch(self.started_at);
        // A watcher may drop the batches and read them again.
        if self.fetch.watcher.is_none() {
            cx.counters.bytes_out += self.response_bytes() as u64;
        }
        let watcher = if cx.env.is_stopping {
            None
        } else {
            self.fetch.watcher
        };
        let slots = self.fetch.partitions.iter().zip(self.slots);
        let parts = slots.map(|(requested, slot)| {
            let result = slot.expect("a fetch completed with a read in flight");
            // A consumer has fallen behind retention. It retries after the other errors of a partition.
            if let Err(error) = &result
                && matches!(error.rejection, Rejection::OffsetOutOfRange(_))
            {
                cx.counters.record_rejection(error.rejection);
            }
            let watched_from = watcher
                .zip(result.as_ref().ok())
                .and_then(|(watcher, fetched)| {
                    let replica = partitions.get(requested.partition)?;
                    watches.start(
                        (&self.fetch, watcher, self.tenant),
                        replica,
                        requested.offset,
                        fetched,
                    )
                });
            FetchedPartition {
                partition: requested.partition,
                result,
                watched_from,
            }
        });
        let parts = parts.collect();
        cx.reply(self.id, Ok(Response::Fetched(parts)));
    }

    fn respond_to_search(self, partitions: &mut Partitions, cx: &mut CoreContext) {
        let isolation = self.fetch.isolation;
        let mut scanner = Scanner::new(isolation);
        let mut found = Vec::new();
        for (requested, slot) in self.fetch.partitions.iter().zip(self.slots) {
            let Some(Ok(fetched)) = slot else { continue };
            let next = scanner.next_record(requested, &fetched);
            if let Some(replica) = partitions.get_mut(requested.partition)
                && let Some(epoch) = requested.leader_epoch
            {
                let offsets = requested.offset..next.offset;
                replica.gaps.insert(epoch, isolation, offsets);
            }
            found.push(next);
        }
        cx.reply(self.id, Ok(Response::RecordsFound(found)));
    }
}
