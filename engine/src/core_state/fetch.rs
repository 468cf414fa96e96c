//! Serves fetches from memory or disk, and parks them until data is available.

use alloc::vec::Vec;

use bytes::Bytes;

use super::epochs::{EpochHistory, divergence};
use super::readahead::ReadaheadHit;
use super::{CoreState, ReadPurpose};
use crate::effect::Effects;
use crate::ids::{Offset, PartitionId};
use crate::limits::{DISK_READ_BYTES_MAX, FETCH_BYTES_MAX};
use crate::log::{BatchChunks, LogError, ReadId, ReadStatus};
use crate::partition::{Replica, queue, rejection_of};
use crate::rejection::Rejection;
use crate::request::{
    EpochEnd, Fetch, FetchPartition, FetchRejection, Fetched, FetchedPartition, RequestId, Response,
};
use crate::time::{Monotonic, Now};

/// A fetch that is parked or waiting for disk reads.
#[derive(Debug)]
pub(super) struct PendingFetch {
    fetch: Fetch,
    slots: Vec<Slot>,
    pending_reads: usize,
    complete_early: bool,
    /// The part of the response limit that no partition has claimed.
    spare_bytes: usize,
    /// The time at which the fetch started or last woke.
    started_at: Monotonic,
    /// Estimate of the bytes available to the fetch while it is parked.
    available_bytes: usize,
}

#[derive(Debug)]
pub(super) enum Slot {
    Pending,
    Done(Result<Fetched, FetchRejection>),
}

/// Tracks the response size limit during one pass over a fetch's partitions.
struct ResponseBudget {
    remaining_bytes: usize,
    response_bytes: usize,
}

impl CoreState {
    pub(super) fn on_fetch(
        &mut self,
        id: RequestId,
        fetch: Fetch,
        now: Now,
        effects: &mut Effects,
    ) {
        if self.fetches.len() >= self.settings.fetches_waiting_max {
            return self.reply(id, Err(Rejection::Overloaded), effects);
        }
        let state = PendingFetch {
            slots: Vec::new(),
            pending_reads: 0,
            spare_bytes: 0,
            complete_early: self.stopping,
            started_at: now.monotonic,
            available_bytes: 0,
            fetch,
        };
        self.serve_fetch(id, state, now, effects);
    }

    /// Reads each partition once, then responds, waits for disk reads, or parks the fetch.
    fn serve_fetch(
        &mut self,
        id: RequestId,
        mut state: PendingFetch,
        now: Now,
        effects: &mut Effects,
    ) {
        let mut budget = ResponseBudget {
            remaining_bytes: state.fetch.bytes_max.min(FETCH_BYTES_MAX),
            response_bytes: 0,
        };
        state.slots.clear();
        state.pending_reads = 0;
        state.started_at = now.monotonic;
        for index in 0..state.fetch.partitions.len() {
            let requested = state.fetch.partitions[index];
            let zone = state.fetch.client_zone.as_deref();
            let slot =
                self.serve_partition((id, index), &requested, zone, &mut budget, now, effects);
            state.pending_reads += usize::from(matches!(slot, Slot::Pending));
            state.slots.push(slot);
        }
        state.spare_bytes = budget.remaining_bytes;
        if state.pending_reads > 0 {
            self.fetches.insert(id, state);
        } else {
            self.complete_or_park(id, state, now, effects);
        }
    }

    fn serve_partition(
        &mut self,
        slot: (RequestId, usize),
        requested: &FetchPartition,
        client_zone: Option<&str>,
        budget: &mut ResponseBudget,
        now: Now,
        effects: &mut Effects,
    ) -> Slot {
        let missing_error = self.missing_replica_error(requested.partition);
        let can_serve = self.check_can_serve_fetch(requested.partition, client_zone);
        let preferred_replica = self.preferred_read_replica(requested, client_zone);
        let Some(replica) = self.replicas.get_mut(&requested.partition) else {
            return Slot::Done(Err(missing_partition_error(missing_error)));
        };
        match can_serve.and_then(|()| check_range(replica, requested)) {
            Ok(None) if preferred_replica.is_some() => {
                return Slot::Done(Ok(Fetched {
                    preferred_replica,
                    ..fetched(replica, BatchChunks::new())
                }));
            }
            Ok(None) => {}
            Ok(Some(diverging)) => {
                return Slot::Done(Ok(Fetched {
                    diverging: Some(diverging),
                    ..fetched(replica, BatchChunks::new())
                }));
            }
            Err(rejection) => return Slot::Done(Err(partition_error(replica, rejection))),
        }
        let bytes_max = requested.bytes_max.min(budget.remaining_bytes);
        replica.last_read_at = Some(now.monotonic);
        let high_watermark = replica.high_watermark();
        if requested.offset >= high_watermark || bytes_max == 0 {
            return Slot::Done(Ok(fetched(replica, BatchChunks::new())));
        }
        if let Some(chunks) = replica.read_tail(requested.offset, bytes_max, high_watermark) {
            self.counters.cache_hits += 1;
            budget.consume(chunks.iter().map(Bytes::len).sum());
            return Slot::Done(Ok(fetched(replica, chunks)));
        }
        let bytes_max = bytes_max.min(DISK_READ_BYTES_MAX);
        match self.take_readahead(slot, requested.partition, requested.offset, bytes_max) {
            Some(ReadaheadHit::Ready(chunks)) => {
                self.counters.disk_reads += 1;
                budget.consume(chunks.iter().map(Bytes::len).sum());
                self.read_ahead(requested.partition, &chunks, bytes_max, now, effects);
                match self.replicas.get(&requested.partition) {
                    Some(replica) => Slot::Done(Ok(fetched(replica, chunks))),
                    None => Slot::Done(Err(missing_partition_error(missing_error))),
                }
            }
            Some(ReadaheadHit::Pending(slot)) => {
                self.counters.disk_reads += 1;
                budget.consume(bytes_max);
                slot
            }
            None => self.serve_from_disk(slot, requested, bytes_max, budget, effects),
        }
    }

    fn serve_from_disk(
        &mut self,
        (id, index): (RequestId, usize),
        requested: &FetchPartition,
        bytes_max: usize,
        budget: &mut ResponseBudget,
        effects: &mut Effects,
    ) -> Slot {
        // A batch must stay readable even if it is larger than the whole budget.
        let reserved_bytes = bytes_max.min(DISK_READ_BYTES_MAX.max(self.budget.limit_bytes() / 2));
        let has_capacity = self.reserve(reserved_bytes).is_ok();
        let missing_error = self.missing_replica_error(requested.partition);
        let Some(replica) = self.replicas.get_mut(&requested.partition) else {
            return Slot::Done(Err(missing_partition_error(missing_error)));
        };
        if !has_capacity {
            // No memory for the read. Return the other partitions' data; a later pass retries this
            // one.
            return Slot::Done(Ok(fetched(replica, BatchChunks::new())));
        }
        let high_watermark = replica.high_watermark();
        self.counters.disk_reads += 1;
        self.logs_to_poll.insert(requested.partition);
        let mut disk = queue(&mut self.operations, effects);
        match replica
            .log
            .read_bounded(requested.offset, bytes_max, high_watermark, &mut disk)
        {
            ReadStatus::Ready(chunks) => {
                self.budget.release(reserved_bytes);
                budget.consume(chunks.iter().map(Bytes::len).sum());
                Slot::Done(Ok(fetched(replica, chunks)))
            }
            ReadStatus::Pending(read) => {
                budget.consume(bytes_max);
                self.reads.insert(
                    (requested.partition, read),
                    ReadPurpose::Fetch(id, index, reserved_bytes),
                );
                Slot::Pending
            }
        }
    }

    /// Handles a completed disk read.
    pub(super) fn on_read(
        &mut self,
        partition: PartitionId,
        read: ReadId,
        result: Result<BatchChunks, LogError>,
        now: Now,
        effects: &mut Effects,
    ) {
        match self.reads.remove(&(partition, read)) {
            Some(ReadPurpose::Fetch(id, index, reserved_bytes)) => {
                self.budget.release(reserved_bytes);
                let slot = match result {
                    Err(LogError::Oversized(bytes)) => {
                        self.serve_oversized((id, index), reserved_bytes, bytes, effects)
                    }
                    Ok(chunks) => {
                        // The next fetch could not use a readahead that exceeds its limit.
                        let requested = self.fetches.get(&id).map(|it| it.fetch.partitions[index]);
                        if requested.is_some_and(|it| {
                            reserved_bytes <= it.bytes_max.min(DISK_READ_BYTES_MAX)
                        }) {
                            self.read_ahead(partition, &chunks, reserved_bytes, now, effects);
                        }
                        self.completed_slot(partition, Ok(chunks))
                    }
                    Err(error) => self.completed_slot(partition, Err(rejection_of(&error))),
                };
                if let Slot::Done(slot) = slot {
                    self.finish_slot(id, index, slot, now, effects);
                }
            }
            Some(ReadPurpose::Readahead(offset)) => self.on_readahead(partition, offset, result),
            Some(ReadPurpose::CoordinatorLoad) => {
                self.on_coordinator_read(partition, result, now, effects)
            }
            Some(ReadPurpose::CatchUp(read)) => {
                self.on_catch_up_read(partition, read, result, now, effects)
            }
            Some(ReadPurpose::Repair(read)) => {
                self.on_repair_read(partition, read, result, effects)
            }
            Some(ReadPurpose::Lookup { .. }) | None => self.counters.stray_completions += 1,
        }
    }

    /// Repeats a read of `claimed_bytes` that found a batch of `batch_bytes`, if the response has space for that batch
    /// or contains no earlier one (KIP-74).
    fn serve_oversized(
        &mut self,
        (id, index): (RequestId, usize),
        claimed_bytes: usize,
        batch_bytes: usize,
        effects: &mut Effects,
    ) -> Slot {
        let Some(state) = self.fetches.get_mut(&id) else {
            return Slot::Pending;
        };
        let requested = state.fetch.partitions[index];
        let is_first = state.slots[..index].iter().all(|slot| match slot {
            Slot::Done(Ok(fetched)) => fetched.batches.is_empty(),
            Slot::Done(Err(_)) => true,
            Slot::Pending => false,
        });
        let mut budget = ResponseBudget {
            remaining_bytes: state.spare_bytes + claimed_bytes,
            response_bytes: 0,
        };
        // Retention or truncation may have removed the offset during the first read.
        let replica = self.replicas.get(&requested.partition);
        let is_readable = replica.is_some_and(|it| matches!(check_range(it, &requested), Ok(None)));
        if !is_readable || !(is_first || batch_bytes <= budget.remaining_bytes) {
            return self.completed_slot(requested.partition, Ok(BatchChunks::new()));
        }
        state.spare_bytes = budget.remaining_bytes.saturating_sub(batch_bytes);
        self.serve_from_disk((id, index), &requested, batch_bytes, &mut budget, effects)
    }

    fn completed_slot(
        &self,
        partition: PartitionId,
        result: Result<BatchChunks, Rejection>,
    ) -> Slot {
        Slot::Done(match (result, self.replicas.get(&partition)) {
            (Ok(chunks), Some(replica)) => Ok(fetched(replica, chunks)),
            (Err(rejection), Some(replica)) => Err(partition_error(replica, rejection)),
            (_, None) => Err(missing_partition_error(
                self.missing_replica_error(partition),
            )),
        })
    }

    fn finish_slot(
        &mut self,
        id: RequestId,
        index: usize,
        slot: Result<Fetched, FetchRejection>,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(state) = self.fetches.get_mut(&id) else {
            return;
        };
        assert!(
            matches!(state.slots[index], Slot::Pending),
            "fetch slot completed twice"
        );
        state.slots[index] = Slot::Done(slot);
        state.pending_reads -= 1;
        if state.pending_reads == 0
            && let Some(state) = self.fetches.remove(&id)
        {
            self.complete_or_park(id, state, now, effects);
        }
    }

    fn complete_or_park(
        &mut self,
        id: RequestId,
        mut state: PendingFetch,
        now: Now,
        effects: &mut Effects,
    ) {
        let bytes_min = state.fetch.bytes_min.max(1);
        let is_expired = state.complete_early || now.monotonic >= state.fetch.wait_until;
        if is_expired || state.response_bytes() >= bytes_min || state.must_respond_now() {
            return self.complete_fetch(id, state, effects);
        }
        self.fetch_deadlines.insert((state.fetch.wait_until, id));
        for requested in &state.fetch.partitions {
            if let Some(replica) = self.replicas.get_mut(&requested.partition) {
                replica.fetches.insert(id);
            }
        }
        state.available_bytes = state.response_bytes();
        state.slots.clear();
        self.fetches.insert(id, state);
    }

    fn complete_fetch(&mut self, id: RequestId, state: PendingFetch, effects: &mut Effects) {
        self.counters.fetches += 1;
        let latencies = &mut self.counters.fetch_latencies;
        latencies.record(state.started_at, self.step_started_at);
        self.counters.bytes_out += state.response_bytes() as u64;
        let requested = state
            .fetch
            .partitions
            .iter()
            .map(|requested| requested.partition);
        let parts = requested
            .zip(state.slots)
            .filter_map(|(partition, slot)| match slot {
                Slot::Done(result) => Some(FetchedPartition { partition, result }),
                Slot::Pending => None,
            });
        let parts: Vec<FetchedPartition> = parts.collect();
        self.reply(id, Ok(Response::Fetched(parts)), effects);
    }

    fn unpark(&mut self, id: RequestId) -> Option<PendingFetch> {
        if self
            .fetches
            .get(&id)
            .is_none_or(|state| state.pending_reads > 0)
        {
            return None;
        }
        let state = self.fetches.remove(&id)?;
        self.fetch_deadlines.remove(&(state.fetch.wait_until, id));
        for requested in &state.fetch.partitions {
            if let Some(replica) = self.replicas.get_mut(&requested.partition) {
                replica.fetches.remove(&id);
            }
        }
        Some(state)
    }

    /// Wakes parked fetches after the partition's high watermark advanced or its log failed.
    pub(super) fn wake_fetches(&mut self, partition: PartitionId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };
        if replica.fetches.is_empty() {
            return;
        }
        let waiting: Vec<RequestId> = replica.fetches.iter().copied().collect();
        for id in waiting {
            if self.has_min_bytes(id, partition)
                && let Some(state) = self.unpark(id)
            {
                self.serve_fetch(id, state, now, effects);
            }
        }
    }

    /// Retries all parked fetches of the partition after a loss of leadership.
    pub(super) fn release_fetches(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        let waiting = self.replicas.get(&partition).map(|it| it.fetches.clone());
        for id in waiting.into_iter().flatten() {
            if let Some(state) = self.unpark(id) {
                self.serve_fetch(id, state, now, effects);
            }
        }
    }

    /// Whether new data in the partition may satisfy the minimum size of a parked fetch. The size
    /// is estimated from the tail cache; uncached data counts as sufficient.
    fn has_min_bytes(&mut self, id: RequestId, partition: PartitionId) -> bool {
        let (Some(state), Some(replica)) =
            (self.fetches.get_mut(&id), self.replicas.get(&partition))
        else {
            return false;
        };
        if state.fetch.bytes_min <= 1 {
            return true;
        }
        let Some(requested) = state
            .fetch
            .partitions
            .iter()
            .find(|requested| requested.partition == partition)
        else {
            return false;
        };
        let new_batches = replica.read_tail(
            requested.offset,
            state.fetch.bytes_min,
            replica.high_watermark(),
        );
        match new_batches {
            Some(chunks) => {
                state.available_bytes = state
                    .available_bytes
                    .saturating_add(chunks.iter().map(Bytes::len).sum());
                state.available_bytes >= state.fetch.bytes_min
            }
            None => true,
        }
    }

    pub(super) fn on_complete_early(&mut self, id: RequestId, now: Now, effects: &mut Effects) {
        self.cancel_group_request(id, now, effects);
        if let Some(state) = self.fetches.get_mut(&id) {
            state.complete_early = true;
        }
        if let Some(state) = self.unpark(id) {
            self.serve_fetch(id, state, now, effects);
        }
    }

    pub(super) fn expire_fetches(&mut self, now: Now, effects: &mut Effects) {
        while let Some(&(deadline, id)) = self.fetch_deadlines.first() {
            if deadline > now.monotonic {
                return;
            }
            self.fetch_deadlines.remove(&(deadline, id));
            if let Some(state) = self.unpark(id) {
                self.serve_fetch(id, state, now, effects);
            }
        }
    }

    /// Completes all fetches early at shutdown.
    pub(super) fn complete_all_fetches(&mut self, now: Now, effects: &mut Effects) {
        let all: Vec<RequestId> = self.fetches.keys().copied().collect();
        for id in all {
            self.on_complete_early(id, now, effects);
        }
    }

    /// Completes the in-flight reads of a removed partition without data, and retries its parked
    /// fetches.
    pub(super) fn abort_reads(
        &mut self,
        partition: PartitionId,
        waiting: Vec<RequestId>,
        now: Now,
        effects: &mut Effects,
    ) {
        for id in waiting {
            if let Some(state) = self.unpark(id) {
                self.serve_fetch(id, state, now, effects);
            }
        }
        let from = (partition, ReadId(0));
        let until = (partition, ReadId(u64::MAX));
        let reads: Vec<ReadId> = self
            .reads
            .range(from..=until)
            .map(|((_, read), _)| *read)
            .collect();
        for read in reads {
            match self.reads.get(&(partition, read)) {
                Some(ReadPurpose::Lookup { id, .. }) => {
                    let id = *id;
                    self.reads.remove(&(partition, read));
                    let error = Err(Rejection::UnknownTopicOrPartition);
                    self.complete_lookup(id, error, effects);
                }
                Some(ReadPurpose::CoordinatorLoad) => {
                    self.reads.remove(&(partition, read));
                }
                _ => self.on_read(partition, read, Ok(BatchChunks::new()), now, effects),
            }
        }
    }
}

impl ResponseBudget {
    fn consume(&mut self, bytes: usize) {
        self.response_bytes += bytes;
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
    }
}

impl PendingFetch {
    fn response_bytes(&self) -> usize {
        let done = self.slots.iter().map(|slot| match slot {
            Slot::Done(Ok(fetched)) => fetched.batches.iter().map(Bytes::len).sum(),
            _ => 0,
        });
        done.sum()
    }

    /// Whether a partition has a result that waiting cannot change.
    fn must_respond_now(&self) -> bool {
        let is_final = |slot: &Slot| match slot {
            Slot::Done(Ok(fetched)) => {
                fetched.diverging.is_some() || fetched.preferred_replica.is_some()
            }
            Slot::Done(Err(_)) => true,
            Slot::Pending => false,
        };
        self.slots.is_empty() || self.slots.iter().any(is_final)
    }
}

/// Validates the fetch epoch and offset. Returns the diverging epoch if the caller's log diverges.
fn check_range(
    replica: &Replica,
    requested: &FetchPartition,
) -> Result<Option<EpochEnd>, Rejection> {
    replica.check_epoch(requested.leader_epoch)?;
    replica.check_readable()?;
    let out_of_range = || {
        Rejection::out_of_range(
            requested.offset,
            replica.log.start(),
            replica.high_watermark(),
        )
    };
    if requested.offset < replica.log.start() {
        return Err(out_of_range());
    }
    if let Some(last) = requested.last_fetched_epoch {
        let end = EpochHistory::new(replica, last).end_of(last);
        if let Some(diverging) = divergence(end, last, requested.offset)? {
            return Ok(Some(diverging));
        }
    }
    // An offset between the high watermark and the log end is not yet readable, but is in range.
    if requested.offset > replica.log.end() {
        return Err(out_of_range());
    }
    Ok(None)
}

fn partition_error(replica: &Replica, rejection: Rejection) -> FetchRejection {
    let known = replica.check_readable().is_ok();
    let known = |offset: Offset| known.then_some(offset);
    FetchRejection {
        rejection,
        log_start_offset: known(replica.log.start()),
        high_watermark: known(replica.high_watermark()),
    }
}

fn fetched(replica: &Replica, batches: BatchChunks) -> Fetched {
    Fetched {
        high_watermark: replica.high_watermark(),
        log_start_offset: replica.log.start(),
        batches,
        diverging: None,
        preferred_replica: None,
    }
}

/// The error for a partition without a replica on this core.
fn missing_partition_error(rejection: Rejection) -> FetchRejection {
    FetchRejection {
        rejection,
        log_start_offset: None,
        high_watermark: None,
    }
}
