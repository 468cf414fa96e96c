//! Reads the dead letters of a group, and the copies in its retry logs.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::batches;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::Isolation;
use corelog_engine::partition::gaps::{SEARCH_BYTES_MAX, search_read};
use corelog_engine::request::{FetchPartition, Request, Response};
use corelog_engine::share::{DeadLetter, DeadLetterFilter, Message, SharePartition};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_engine::trace::Coverage;
use corelog_net::operations::PagePosition;
use corelog_net::operations::dead_letters::{DeadLetterEntry, Selection};
use corelog_runtime::timeout;

use super::Tracer;
use super::groups::TracedGroup;
use crate::dead_letters::service::{Scope, decoded_bytes};
use crate::fetch::service::{RESERVE_TIMEOUT, THROTTLE_WAIT_MS_MIN};
use crate::forwarding::Origin;
use crate::reservation::{Pool, Reservation};

/// Maximum number of pages in one scan of a dead-letter topic.
const DEAD_LETTER_PAGES_MAX: usize = 16;

/// How long a trace waits for the latest metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// Refreshes the metadata if it lacks the group's dead-letter topic, which another broker may have just created.
    pub(super) async fn await_dead_letter_topic(&self, group: &TracedGroup) {
        let service = self.service;
        let is_missing = group.logs.as_ref().is_some_and(|logs| {
            let tenant = &service.principal().tenant;
            let name = &logs.policy.dead_letter_topic;
            service
                .shard
                .image(|image| image.topic_named(tenant, name).is_none())
        });
        if is_missing && self.has_time() {
            _ = timeout(METADATA_TIMEOUT, service.refresh_metadata()).await;
        }
    }

    /// Passes the wanted dead letters of the partitions `sources` to `visit`, which must not keep their content.
    pub(super) async fn scan_dead_letters(
        &self,
        group: &TracedGroup,
        sources: &BTreeSet<PartitionIndex>,
        is_wanted: &dyn Fn(&DeadLetter) -> bool,
        mut visit: impl FnMut(DeadLetterEntry),
    ) -> Coverage {
        let Some(logs) = &group.logs else {
            return Coverage::Complete;
        };
        let read = Action::Topic(TopicAccess::Read, &logs.policy.dead_letter_topic);
        if !self.service.permits(read) {
            return Coverage::Denied;
        }
        if !self.has_time() {
            return Coverage::Partial;
        }
        let selection = Selection {
            topic: self.query.topic.clone(),
            dead_letter_topic: None,
            filter: DeadLetterFilter::default(),
        };
        let dead_letters = self.service.dead_letters();
        let Ok(mut scope) = dead_letters.scope(&group.name, &selection, false).await else {
            return Coverage::Partial;
        };
        self.narrow(&mut scope, sources);
        let is_whole =
            scope.topic.is_some() && scope.ranges.iter().all(|(start, _)| *start == Offset::ZERO);
        let mut start = PagePosition::default();
        for _ in 0..DEAD_LETTER_PAGES_MAX {
            let read = dead_letters.scan_page(&scope, is_wanted, start, usize::MAX, decoded_bytes);
            let Ok((page, _reservation)) = read.await else {
                break;
            };
            page.entries.into_iter().for_each(&mut visit);
            match page.next {
                None if is_whole => return Coverage::Complete,
                None => return Coverage::Retained,
                Some(next) if self.has_time() => start = next,
                Some(_) => break,
            }
        }
        Coverage::Partial
    }

    /// Unless keys place them, the dead letters of a source partition are in the partition with its index or in the first.
    fn narrow(&self, scope: &mut Scope, sources: &BTreeSet<PartitionIndex>) {
        let routing = self
            .service
            .shard
            .image(|image| image.dead_letter_routing(scope.topic?));
        if routing.is_some() {
            return;
        }
        for (range, index) in scope.ranges.iter_mut().zip(0..).skip(1) {
            if !sources.contains(&PartitionIndex(index)) {
                *range = (Offset::ZERO, Offset::ZERO);
            }
        }
    }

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
        let service = self.service;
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
        let service = self.service;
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
