//! Offset lookups (Kafka's ListOffsets).
//!
//! Invariant: at most [`CONCURRENT_LOOKUPS_MAX`] timestamp lookups are in flight, and others are
//! queued only while that limit is reached. The queue serves tenants by weight.

use alloc::collections::BTreeMap;

use crate::context::Context;
use crate::fairness::{FairQueue, Share, SharedLimit};
use crate::ids::PartitionId;
use crate::limits::{CONCURRENT_LOOKUPS_MAX, LOOKUPS_WAITING_MAX};
use crate::log::{FoundRecord, ReadId, ReadStatus, TimeQuery};
use crate::partition::{Partitions, Replica};
use crate::rejection::Rejection;
use crate::request::{FindOffset, FoundOffset, OffsetQuery, RequestId, Response};

/// The pending timestamp lookups of one core.
#[derive(Debug)]
pub(super) struct Lookups {
    in_flight: BTreeMap<(PartitionId, ReadId), Lookup>,
    queued: FairQueue<(Share, RequestId, FindOffset)>,
    queue_limit: SharedLimit,
}

impl Default for Lookups {
    fn default() -> Self {
        Self {
            in_flight: BTreeMap::new(),
            queued: FairQueue::default(),
            queue_limit: SharedLimit::new(LOOKUPS_WAITING_MAX),
        }
    }
}

#[derive(Debug)]
struct Lookup {
    id: RequestId,
    /// Whether the lookup skips committed records that are not yet durable locally.
    is_partial: bool,
}

impl Lookups {
    pub fn start(
        &mut self,
        id: RequestId,
        request: FindOffset,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        if let Some(result) = self.find(id, request, partitions, cx).transpose() {
            cx.reply(id, result.map(Response::OffsetFound));
        }
    }

    /// Returns `None` if the lookup completes later.
    fn find(
        &mut self,
        id: RequestId,
        request: FindOffset,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Result<Option<FoundOffset>, Rejection> {
        let by_time = !matches!(request.query, OffsetQuery::Earliest | OffsetQuery::Latest);
        if by_time && self.in_flight.len() >= CONCURRENT_LOOKUPS_MAX {
            let share = Share::of_topic(&cx.env.image, request.partition.topic);
            if !self.queue_limit.fits(share.tenant, 1) {
                return Err(Rejection::Overloaded);
            }
            self.queue_limit.add(share.tenant, 1);
            self.queued.push_back(share.tenant, (share, id, request));
            return Ok(None);
        }
        let partition = request.partition;
        let replica = partitions.readable_leader(partition, request.leader_epoch, cx.env)?;
        if request.query != OffsetQuery::Earliest {
            replica.check_high_watermark()?;
        }
        let query = match request.query {
            OffsetQuery::Earliest => return Ok(Some(earliest_offset(replica))),
            OffsetQuery::Latest => return Ok(Some(latest_offset(replica))),
            OffsetQuery::MaxTimestamp => TimeQuery::Largest,
            OffsetQuery::AtOrAfterMs(time_ms) => {
                TimeQuery::AtOrAfterMs(i64::try_from(time_ms).unwrap_or(i64::MAX))
            }
        };
        // Followers may have committed records that the local disk is still writing.
        let high_watermark = replica.high_watermark();
        let up_to = high_watermark.min(replica.log().durable_end());
        let is_partial = up_to < high_watermark;
        // The largest timestamp may be among the skipped records.
        if is_partial && query == TimeQuery::Largest {
            return Err(Rejection::OffsetNotAvailable);
        }
        let (lookup, disk) = (Lookup { id, is_partial }, cx.disk(partition));
        match replica.store.find_by_timestamp(query, up_to, disk) {
            ReadStatus::Ready(found) => lookup.result(found).map(Some),
            ReadStatus::Pending(read) => {
                self.in_flight.insert((partition, read), lookup);
                Ok(None)
            }
        }
    }

    /// Responds to a timestamp lookup and starts queued ones.
    pub fn complete(
        &mut self,
        partition: PartitionId,
        read: ReadId,
        result: Result<Option<FoundRecord>, Rejection>,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let Some(lookup) = self.in_flight.remove(&(partition, read)) else {
            cx.counters.stray_completions += 1;
            return;
        };
        let result = result.and_then(|found| lookup.result(found));
        cx.reply(lookup.id, result.map(Response::OffsetFound));
        while self.in_flight.len() < CONCURRENT_LOOKUPS_MAX
            && let Some((share, id, request)) = self.queued.pop()
        {
            self.queued.charge(share, 1);
            self.queue_limit.release(share.tenant, 1);
            self.start(id, request, partitions, cx);
        }
    }

    /// Fails the in-flight lookups of a closed replica.
    pub fn on_closed(
        &mut self,
        partition: PartitionId,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        while let Some(&(_, read)) = self.in_flight.keys().find(|key| key.0 == partition) {
            let error = Err(Rejection::UnknownTopicOrPartition);
            self.complete(partition, read, error, partitions, cx);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }
}

impl Lookup {
    fn result(&self, found: Option<FoundRecord>) -> Result<FoundOffset, Rejection> {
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

fn earliest_offset(replica: &Replica) -> FoundOffset {
    let start = replica.log().start();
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
