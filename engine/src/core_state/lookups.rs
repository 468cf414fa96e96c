//! Offset lookups (Kafka's ListOffsets).
//!
//! Invariant: at most [`CONCURRENT_LOOKUPS_MAX`] timestamp lookups are in flight, and others are
//! queued only while that limit is reached. The queue serves tenants by weight.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::context::CoreContext;
use crate::context::Context;
use crate::fairness::{FairQueue, Share, SharedLimit};
use crate::ids::{Offset, PartitionId};
use crate::limits::{CONCURRENT_LOOKUPS_MAX, LOOKUPS_WAITING_MAX};
use crate::log::{FoundRecord, ReadId, ReadStatus, TimeQuery};
use crate::metadata::OffsetQuery;
use crate::partition::{Partitions, Replica};
use crate::rejection::Rejection;
use crate::request::{FindOffset, FoundOffset, RequestId, Response};
use crate::tier::{Miss, Searches, Tier};

/// The pending timestamp lookups of one core.
#[derive(Debug)]
pub(super) struct Lookups {
    in_flight: BTreeMap<(PartitionId, ReadId), Lookup>,
    queued: FairQueue<Waiting>,
    /// The lookups that wait for a load from the remote tier, or for `searches`. They count toward `queue_limit`.
    remote: BTreeMap<PartitionId, Vec<Waiting>>,
    searches: Searches,
    queue_limit: SharedLimit,
}

impl Default for Lookups {
    fn default() -> Self {
        Self {
            in_flight: BTreeMap::new(),
            queued: FairQueue::default(),
            remote: BTreeMap::new(),
            searches: Searches::default(),
            queue_limit: SharedLimit::new(LOOKUPS_WAITING_MAX),
        }
    }
}

/// A lookup that has a place in one of the queues.
#[derive(Debug)]
struct Waiting {
    share: Share,
    id: RequestId,
    request: FindOffset,
}

#[derive(Debug)]
struct Lookup {
    id: RequestId,
    /// Whether the lookup skips committed records that are not yet durable locally.
    is_partial: bool,
    /// The remote record with the largest timestamp.
    remote: Option<FoundRecord>,
}

impl Lookups {
    pub fn start(
        &mut self,
        id: RequestId,
        request: FindOffset,
        partitions: &mut Partitions,
        tier: &mut Tier,
        cx: &mut CoreContext,
    ) {
        if let Some(result) = self.find(id, request, partitions, tier, cx).transpose() {
            cx.reply(id, result.map(Response::OffsetFound));
        }
    }

    /// Returns `None` if the lookup completes later.
    fn find(
        &mut self,
        id: RequestId,
        request: FindOffset,
        partitions: &mut Partitions,
        tier: &mut Tier,
        cx: &mut CoreContext,
    ) -> Result<Option<FoundOffset>, Rejection> {
        let by_time = matches!(
            request.query,
            OffsetQuery::MaxTimestamp | OffsetQuery::AtOrAfterMs(_)
        );
        if by_time && self.in_flight.len() >= CONCURRENT_LOOKUPS_MAX {
            let share = self.reserve(request.partition, cx)?;
            self.queued
                .push_back(share.tenant, Waiting { share, id, request });
            return Ok(None);
        }
        let partition = request.partition;
        let replica = partitions.readable_leader(partition, request.leader_epoch, cx.env)?;
        if !matches!(
            request.query,
            OffsetQuery::Earliest | OffsetQuery::EarliestLocal
        ) {
            replica.check_high_watermark()?;
        }
        let end = replica.store.readable_end(request.isolation);
        if let Some(reader) = request.reader {
            let end = (request.query == OffsetQuery::Latest).then_some(end);
            replica.readers.on_lookup(reader, end, cx.now);
        }
        let query = match request.query {
            OffsetQuery::Earliest => {
                return Ok(Some(offset_at(replica.store.log_start(), replica)));
            }
            OffsetQuery::EarliestLocal => {
                let start = replica.store.log_start().max(replica.log().start());
                return Ok(Some(offset_at(start, replica)));
            }
            OffsetQuery::LatestTiered => {
                let remote = replica
                    .store
                    .tiering()
                    .remote
                    .filter(|remote| remote.start < remote.end);
                return Ok(Some(FoundOffset {
                    offset: remote.map(|remote| Offset(remote.end.0 - 1)),
                    timestamp_ms: None,
                    leader_epoch: remote.and_then(|remote| remote.end_epoch),
                }));
            }
            OffsetQuery::Latest if end < replica.high_watermark() => {
                return Ok(Some(offset_at(end, replica)));
            }
            OffsetQuery::Latest => return Ok(Some(latest_offset(replica))),
            OffsetQuery::MaxTimestamp => TimeQuery::Largest,
            OffsetQuery::AtOrAfterMs(time_ms) => {
                TimeQuery::AtOrAfterMs(i64::try_from(time_ms).unwrap_or(i64::MAX))
            }
        };
        // Followers may have committed records that the local disk is still writing.
        let up_to = end.min(replica.log().durable_end());
        let is_partial = up_to < end;
        // The largest timestamp may be among the skipped records, and any match among deleted ones.
        if (is_partial && query == TimeQuery::Largest) || replica.follow_remote_start(cx) {
            return Err(Rejection::OffsetNotAvailable);
        }
        let has_remote = replica.store.log_start() < replica.log().start();
        let remote =
            match has_remote.then(|| tier.cache.find(partition, query, &mut self.searches, cx)) {
                None => None,
                Some(Ok(found)) => found,
                Some(Err(Miss::Failed(rejection))) => return Err(rejection),
                Some(Err(Miss::Loading)) => {
                    let share = self.reserve(partition, cx)?;
                    self.remote
                        .entry(partition)
                        .or_default()
                        .push(Waiting { share, id, request });
                    return Ok(None);
                }
            };
        let lookup = Lookup {
            id,
            is_partial,
            remote,
        };
        let disk = cx.disk(partition);
        if remote.is_some() && query != TimeQuery::Largest {
            return lookup.result(None).map(Some);
        }
        match replica.store.find_by_timestamp(query, up_to, disk) {
            ReadStatus::Ready(found) => lookup.result(found).map(Some),
            ReadStatus::Pending(read) => {
                self.in_flight.insert((partition, read), lookup);
                Ok(None)
            }
        }
    }

    /// Takes a place in one of the queues.
    fn reserve(&mut self, partition: PartitionId, cx: &Context) -> Result<Share, Rejection> {
        let share = cx.env.image.share_of_topic(partition.topic);
        if !self.queue_limit.fits(share.tenant, 1) {
            return Err(Rejection::Overloaded);
        }
        self.queue_limit.add(share.tenant, 1);
        Ok(share)
    }

    /// Repeats the lookups that wait for the partition's remote tier.
    pub fn retry_remote(
        &mut self,
        partition: PartitionId,
        partitions: &mut Partitions,
        tier: &mut Tier,
        cx: &mut CoreContext,
    ) {
        for Waiting { share, id, request } in self.remote.remove(&partition).unwrap_or_default() {
            self.queue_limit.release(share.tenant, 1);
            self.start(id, request, partitions, tier, cx);
        }
    }

    /// Whether [`Self::advance_search`] is due.
    pub fn is_searching(&self) -> bool {
        self.searches.is_busy()
    }

    /// Performs one step of the search in a remote block. When that ends, the partitions take turns.
    pub fn advance_search(
        &mut self,
        partitions: &mut Partitions,
        tier: &mut Tier,
        cx: &mut CoreContext,
    ) {
        if let Some(finished) = self.searches.advance() {
            let mut waiting = Vec::from_iter(self.remote.keys().copied());
            let earlier = waiting.partition_point(|partition| *partition <= finished);
            waiting.rotate_left(earlier);
            for partition in waiting {
                self.retry_remote(partition, partitions, tier, cx);
            }
        }
        if self.remote.is_empty() {
            self.searches.clear_results();
        }
    }

    /// Fails the lookups that wait for the remote tier, so that a shutdown does not.
    pub fn stop(&mut self, cx: &mut CoreContext) {
        for Waiting { share, id, .. } in core::mem::take(&mut self.remote).into_values().flatten() {
            self.queue_limit.release(share.tenant, 1);
            cx.reply(id, Err(Rejection::NotLeader));
        }
    }

    /// Responds to a timestamp lookup and starts queued ones.
    pub fn complete(
        &mut self,
        partition: PartitionId,
        read: ReadId,
        result: Result<Option<FoundRecord>, Rejection>,
        partitions: &mut Partitions,
        tier: &mut Tier,
        cx: &mut CoreContext,
    ) {
        let Some(lookup) = self.in_flight.remove(&(partition, read)) else {
            cx.counters.stray_completions += 1;
            return;
        };
        let result = result.and_then(|found| lookup.result(found));
        cx.reply(lookup.id, result.map(Response::OffsetFound));
        while self.in_flight.len() < CONCURRENT_LOOKUPS_MAX
            && let Some(Waiting { share, id, request }) = self.queued.pop()
        {
            self.queued.charge(share, 1);
            self.queue_limit.release(share.tenant, 1);
            self.start(id, request, partitions, tier, cx);
        }
    }

    /// Fails the in-flight lookups of a closed replica.
    pub fn on_closed(
        &mut self,
        partition: PartitionId,
        partitions: &mut Partitions,
        tier: &mut Tier,
        cx: &mut CoreContext,
    ) {
        while let Some(&(_, read)) = self.in_flight.keys().find(|(id, _)| *id == partition) {
            let error = Err(Rejection::UnknownTopicOrPartition);
            self.complete(partition, read, error, partitions, tier, cx);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }
}

impl Lookup {
    fn result(&self, found: Option<FoundRecord>) -> Result<FoundOffset, Rejection> {
        let is_newer = |record: &FoundRecord| {
            self.remote
                .is_none_or(|old| record.timestamp_ms > old.timestamp_ms)
        };
        let found = found.filter(is_newer).or(self.remote);
        if found.is_none() && self.is_partial {
            return Err(Rejection::OffsetNotAvailable);
        }
        Ok(FoundOffset {
            offset: found.map(|record| record.offset),
            timestamp_ms: found.and_then(|record| u64::try_from(record.timestamp_ms).ok()),
            leader_epoch: found.map(|record| record.leader_epoch),
        })
    }
}

fn offset_at(start: Offset, replica: &Replica) -> FoundOffset {
    if start == replica.log().end() {
        return latest_offset(replica);
    }
    FoundOffset {
        offset: Some(start),
        timestamp_ms: None,
        leader_epoch: replica.log().epoch_of(start),
    }
}

fn latest_offset(replica: &Replica) -> FoundOffset {
    FoundOffset {
        offset: Some(replica.high_watermark()),
        timestamp_ms: None,
        leader_epoch: replica.log().last_record_epoch().or(Some(replica.epoch())),
    }
}
