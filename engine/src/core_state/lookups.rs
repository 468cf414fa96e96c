//! Offset lookups (Kafka's ListOffsets) and partition descriptions.

use super::{CoreState, ReadPurpose};
use crate::effect::Effects;
use crate::ids::{LeaderEpoch, PartitionId};
use crate::limits::{CONCURRENT_LOOKUPS_MAX, LOOKUPS_WAITING_MAX};
use crate::log::{FoundRecord, LogError, ReadStatus, TimeQuery};
use crate::partition::{Replica, queue, rejection_of};
use crate::rejection::Rejection;
use crate::request::{FindOffset, FoundOffset, OffsetQuery, RequestId, RequestResult, Response};

impl CoreState {
    pub(super) fn on_find_offset(
        &mut self,
        id: RequestId,
        request: FindOffset,
        effects: &mut Effects,
    ) {
        let by_time = !matches!(request.query, OffsetQuery::Earliest | OffsetQuery::Latest);
        if by_time && self.lookups_in_flight >= CONCURRENT_LOOKUPS_MAX {
            if self.lookups_waiting.len() >= LOOKUPS_WAITING_MAX {
                return self.reply(id, Err(Rejection::Overloaded), effects);
            }
            return self.lookups_waiting.push_back((id, request));
        }
        match self.find_offset(id, &request, effects) {
            Ok(Some(found)) => self.reply(id, Ok(Response::OffsetFound(found)), effects),
            Ok(None) => {}
            Err(rejection) => self.reply(id, Err(rejection), effects),
        }
    }

    /// Returns `None` if the lookup needs a disk read and completes later.
    fn find_offset(
        &mut self,
        id: RequestId,
        request: &FindOffset,
        effects: &mut Effects,
    ) -> Result<Option<FoundOffset>, Rejection> {
        let missing_error = self.missing_replica_error(request.partition);
        self.check_lease(request.partition)?;
        let replica = self
            .replicas
            .get_mut(&request.partition)
            .ok_or(missing_error)?;
        replica.check_leader()?;
        replica.check_epoch(request.leader_epoch)?;
        replica.check_readable()?;
        if request.query != OffsetQuery::Earliest {
            replica.check_high_watermark()?;
        }
        let query = match request.query {
            OffsetQuery::Earliest => {
                return Ok(Some(boundary_offset(replica, replica.log.start())));
            }
            OffsetQuery::Latest => {
                return Ok(Some(boundary_offset(replica, replica.high_watermark())));
            }
            OffsetQuery::MaxTimestamp => TimeQuery::Largest,
            OffsetQuery::AtOrAfterMs(time_ms) => {
                TimeQuery::AtOrAfterMs(i64::try_from(time_ms).unwrap_or(i64::MAX))
            }
        };
        // Followers may have committed records that the local disk is still writing.
        let high_watermark = replica.high_watermark();
        let up_to = high_watermark.min(replica.log.durable_end());
        let is_partial = up_to < high_watermark;
        // The largest timestamp may be among the skipped records.
        if is_partial && query == TimeQuery::Largest {
            return Err(Rejection::OffsetNotAvailable);
        }
        self.logs_to_poll.insert(request.partition);
        let mut disk = queue(&mut self.operations, effects);
        match replica.log.find_by_timestamp(query, up_to, &mut disk) {
            ReadStatus::Ready(None) if is_partial => Err(Rejection::OffsetNotAvailable),
            ReadStatus::Ready(found) => Ok(Some(found_offset(found))),
            ReadStatus::Pending(read) => {
                self.reads.insert(
                    (request.partition, read),
                    ReadPurpose::Lookup { id, is_partial },
                );
                self.lookups_in_flight += 1;
                Ok(None)
            }
        }
    }

    pub(super) fn on_lookup_result(
        &mut self,
        id: RequestId,
        result: Result<Option<FoundRecord>, LogError>,
        is_partial: bool,
        effects: &mut Effects,
    ) {
        let response = match result {
            Ok(None) if is_partial => Err(Rejection::OffsetNotAvailable),
            Ok(found) => Ok(Response::OffsetFound(found_offset(found))),
            Err(error) => Err(rejection_of(&error)),
        };
        self.complete_lookup(id, response, effects);
    }

    /// Responds to a timestamp lookup and starts queued ones.
    pub(super) fn complete_lookup(
        &mut self,
        id: RequestId,
        response: RequestResult,
        effects: &mut Effects,
    ) {
        self.reply(id, response, effects);
        self.lookups_in_flight -= 1;
        while self.lookups_in_flight < CONCURRENT_LOOKUPS_MAX
            && let Some((id, request)) = self.lookups_waiting.pop_front()
        {
            self.on_find_offset(id, request, effects);
        }
    }

    pub(super) fn on_describe(
        &mut self,
        id: RequestId,
        partition: PartitionId,
        effects: &mut Effects,
    ) {
        let describe = |replica: &Replica| {
            replica.check_high_watermark()?;
            Ok(Response::Partition(replica.describe()))
        };
        let response = self.readable_leader(partition).and_then(describe);
        self.reply(id, response, effects);
    }

    pub(super) fn on_describe_producers(
        &mut self,
        id: RequestId,
        partition: PartitionId,
        effects: &mut Effects,
    ) {
        let leader = self.readable_leader(partition);
        let response = leader.map(|replica| Response::Producers(replica.active_producers()));
        self.reply(id, response, effects);
    }

    /// This core's replica, if it leads the partition and can be read.
    pub(super) fn readable_leader(&self, partition: PartitionId) -> Result<&Replica, Rejection> {
        self.check_lease(partition)?;
        let replica = self.replicas.get(&partition);
        let replica = replica.ok_or_else(|| self.missing_replica_error(partition))?;
        replica.check_leader()?;
        replica.check_readable()?;
        Ok(replica)
    }

    pub(super) fn on_describe_replicas(
        &mut self,
        id: RequestId,
        partition: PartitionId,
        effects: &mut Effects,
    ) {
        let response = match self.replicas.get(&partition) {
            Some(replica) => replica.check_leader().map(|()| {
                let local = (replica.log.log_id(), Some(replica.log.durable_end()));
                let followers = replica
                    .leader_state()
                    .into_iter()
                    .flat_map(|it| &it.followers);
                let ends = followers.map(|it| (it.log_id, it.match_offset()));
                Response::Replicas(core::iter::once(local).chain(ends).collect())
            }),
            None => Err(self.missing_replica_error(partition)),
        };
        self.reply(id, response, effects);
    }
}

fn boundary_offset(replica: &Replica, offset: crate::ids::Offset) -> FoundOffset {
    FoundOffset {
        offset: Some(offset),
        timestamp_ms: None,
        leader_epoch: Some(last_epoch(replica)),
    }
}

fn last_epoch(replica: &Replica) -> LeaderEpoch {
    replica.log.last_record_epoch().unwrap_or(replica.epoch())
}

fn found_offset(found: Option<FoundRecord>) -> FoundOffset {
    match found {
        Some(record) => FoundOffset {
            offset: Some(record.offset),
            timestamp_ms: u64::try_from(record.timestamp_ms).ok(),
            leader_epoch: Some(record.leader_epoch),
        },
        None => FoundOffset {
            offset: None,
            timestamp_ms: None,
            leader_epoch: None,
        },
    }
}

impl CoreState {
    /// Describes a local replica directly, without a request or a leadership check.
    pub fn describe(&self, partition: PartitionId) -> Option<crate::request::PartitionDescription> {
        self.replicas.get(&partition).map(Replica::describe)
    }
}
