//! Reads the copies in a group's retry logs.

use bytes::Bytes;
use corelog_batch::batches;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::metadata::Isolation;
use corelog_engine::partition::gaps::{SEARCH_BYTES_MAX, search_read};
use corelog_engine::request::{FetchPartition, Request, Response};
use corelog_engine::share::{Message, SharePartition};
use corelog_runtime::timeout;

use super::Tracer;
use crate::fetch::service::{RESERVE_TIMEOUT, THROTTLE_WAIT_MS_MIN};
use crate::forwarding::Origin;
use crate::reservation::{Pool, Reservation};

/// One read of a retry log. Messages that failed together have their copies in the same batch.
pub(super) struct CopyRead {
    log: PartitionId,
    regions: Vec<Bytes>,
    _reservation: Reservation,
}

impl CopyRead {
    fn contains(&self, log: PartitionId, offset: Offset) -> bool {
        let mut read = self
            .regions
            .iter()
            .cloned()
            .flat_map(batches)
            .map_while(Result::ok);
        self.log == log
            && read.any(|(header, _)| {
                (header.base_offset..header.next_offset()).contains(&offset.to_wire())
            })
    }
}

impl Tracer<'_> {
    /// Reads a copy, unless the `last` read has it. Returns `None` at a limit or after a failure. A snapshot may also have
    /// just moved the copy.
    pub(super) async fn read_copy(
        &mut self,
        log: PartitionId,
        offset: Offset,
        last: &mut Option<CopyRead>,
    ) -> Option<Message> {
        if !self.has_time() {
            return None;
        }
        self.copy_reads_left = self.copy_reads_left.checked_sub(1)?;
        let service = &self.service;
        // The next read waits for the pool of this memory.
        last.take_if(|read| !read.contains(log, offset));
        if last.is_none() {
            let deadline = service.shard.now().monotonic.plus_ms(THROTTLE_WAIT_MS_MIN);
            let fetch = async |_, _| {
                let read = self.read_batch(log, offset).await;
                let bytes: usize = read
                    .iter()
                    .flat_map(|read| &read.regions)
                    .map(Bytes::len)
                    .sum();
                (read, bytes)
            };
            *last = service.meter.fetch(deadline, fetch).await.ok()?;
        }
        let regions = last.as_ref()?.regions.clone();
        let find = move || {
            regions
                .iter()
                .find_map(|region| SharePartition::read_copy(region, offset))
        };
        service.meter.offload(find).await
    }

    async fn read_batch(&self, log: PartitionId, offset: Offset) -> Option<CopyRead> {
        let service = &self.service;
        let requested = FetchPartition {
            partition: log,
            offset,
            bytes_max: 1,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        };
        let reserve = service
            .shard
            .pools
            .reserve(Pool::Responses, SEARCH_BYTES_MAX);
        let mut reservation = timeout(RESERVE_TIMEOUT, reserve).await?;
        let now = service.shard.now().monotonic;
        let fetch = search_read(vec![requested], Isolation::ReadUncommitted, now);
        let origin = Origin::Broker(service.principal().tenant_id);
        let owner = service.find_owner(log).ok()?;
        let response = service
            .shard
            .send_from(origin, owner, Request::Fetch(fetch))
            .await;
        let Ok(Response::Fetched(parts)) = response else {
            return None;
        };
        let regions = parts.into_iter().next()?.result.ok()?.batches;
        reservation.resize(2 * regions.iter().map(Bytes::len).sum::<usize>());
        Some(CopyRead {
            log,
            regions,
            _reservation: reservation,
        })
    }
}
