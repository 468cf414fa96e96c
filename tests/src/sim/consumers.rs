//! Simulated consumers: sequential and random fetches, long polls, timestamp lookups and partition
//! descriptions.

use std::collections::BTreeMap;

use corelog_engine::effect::Event;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Fetch, FetchPartition, FetchRejection, Fetched, FindOffset, OffsetQuery, Request, RequestId,
    RequestResult, Response,
};
use corelog_engine::time::Monotonic;

use super::clients::{mismatched_response, unexpected_rejection};
use super::mutants::Mutant;
use super::pending::PendingRequest;
use super::violation::{CheckResult, ensure};
use super::world::World;

/// A consumer that reads from random partitions.
#[derive(Debug, Default)]
pub(super) struct Consumer {
    positions: BTreeMap<PartitionId, u64>,
    pub in_flight: Option<RequestId>,
}

impl World {
    pub(super) fn run_consumer(&mut self, client: usize) -> CheckResult {
        let in_flight = self
            .clients
            .consumer(client)
            .and_then(|consumer| consumer.in_flight);
        if let Some(id) = in_flight {
            if self.rng.one_in(10) {
                self.record_trace(&[18, id.0], || {
                    format!("request {} is completed early", id.0)
                });
                return self.step(Event::CompleteEarly(id));
            }
            return Ok(());
        }
        if self.in_liveness_phase {
            return Ok(());
        }
        // Include deleted partitions.
        let all: Vec<PartitionId> = self.ledger.partitions().map(|(id, _)| id).collect();
        if all.is_empty() {
            return Ok(());
        }
        match self.rng.below(10) {
            0..7 => self.fetch(client, &all),
            7 | 8 => {
                let partition = self.rng.pick(&all);
                self.look_up_timestamp(partition)
            }
            _ => {
                let partition = self.rng.pick(&all);
                self.send_request(
                    Request::DescribePartition(partition),
                    PendingRequest::Describe { partition },
                )
            }
        }
    }

    fn fetch(&mut self, client: usize, all: &[PartitionId]) -> CheckResult {
        let mut partitions: Vec<FetchPartition> = Vec::new();
        for _ in 0..self.rng.between(1, 3) {
            let partition = self.rng.pick(all);
            if partitions.iter().any(|entry| entry.partition == partition) {
                continue;
            }
            let high_watermark = self
                .ledger
                .history(partition)
                .map_or(0, |history| history.high_watermark);
            let random_offset = self.rng.below(high_watermark + 3);
            let Some(consumer) = self.clients.consumer(client) else {
                return Ok(());
            };
            let position = consumer.positions.entry(partition).or_insert(random_offset);
            if self.rng.one_in(8) {
                *position = random_offset;
            }
            partitions.push(FetchPartition {
                partition,
                offset: Offset(*position),
                bytes_max: self.rng.pick(&[1, 3_000, 20_000, 300_000]),
                leader_epoch: None,
                last_fetched_epoch: None,
            });
        }
        let wait_ms = self.rng.pick(&[0, 0, 100, 2_000]);
        let fetch = Fetch {
            partitions,
            bytes_min: self.rng.pick(&[0, 1, 10_000]),
            bytes_max: self.rng.pick(&[4_000, 500_000]),
            wait_until: Monotonic(self.now_us).plus_ms(wait_ms),
            client_zone: None,
        };
        self.send_fetch(client, fetch)
    }

    pub(super) fn send_fetch(&mut self, client: usize, fetch: Fetch) -> CheckResult {
        let partitions = fetch.partitions.clone();
        let is_deleted = |id: &PartitionId| {
            self.ledger
                .history(*id)
                .is_some_and(|entry| entry.is_deleted)
        };
        let deleted = partitions
            .iter()
            .map(|entry| entry.partition)
            .filter(is_deleted);
        let pending = PendingRequest::Fetch {
            client,
            deleted: deleted.collect(),
            partitions,
        };
        self.send_request(Request::Fetch(fetch), pending)
    }

    pub(super) fn on_fetched(
        &mut self,
        client: usize,
        requested: &[FetchPartition],
        deleted: &[PartitionId],
        response: RequestResult,
    ) -> CheckResult {
        if let Some(consumer) = self.clients.consumer(client) {
            consumer.in_flight = None;
        }
        let parts = match response {
            Ok(Response::Fetched(parts)) => parts,
            Ok(other) => return Err(mismatched_response(&other)),
            Err(Rejection::Overloaded) => return Ok(()),
            Err(other) => return Err(unexpected_rejection(requested[0].partition, other)),
        };
        ensure(
            parts.len() == requested.len(),
            "a fetch response has a result for each partition",
            || format!("{} of {}", parts.len(), requested.len()),
        )?;
        for (part, requested) in parts.iter().zip(requested) {
            let next = match &part.result {
                Ok(fetched) => Some(self.check_fetched(requested, deleted, fetched)?),
                Err(rejection) => self.check_fetch_error(client, requested, rejection)?,
            };
            self.next_fetch_offset = next;
            if let (Some(next), Some(consumer)) = (next, self.clients.consumer(client)) {
                consumer.positions.insert(requested.partition, next);
            }
        }
        Ok(())
    }

    /// Checks one partition of a fetch response and returns the next fetch offset.
    pub(super) fn check_fetched(
        &mut self,
        requested: &FetchPartition,
        deleted: &[PartitionId],
        fetched: &Fetched,
    ) -> Result<u64, super::violation::Violation> {
        let partition = requested.partition;
        self.is_intact(partition);
        // Data read before a deletion may be returned after it, so only deletions before the
        // request count.
        ensure(
            !deleted.contains(&partition),
            "a deleted topic serves no fetches",
            || partition.to_string(),
        )?;
        let (start, high_watermark) =
            (fetched.log_start_offset.get(), fetched.high_watermark.get());
        // The partitions of one response may have been read at different times.
        self.ledger
            .observe_stale_offsets(partition, start, high_watermark)?;
        let mut batches = fetched.batches.clone();
        if self.has_mutant(Mutant::ServesTooLittle) && batches.len() > 1 {
            batches.remove(batches.len() - 2);
        }
        self.ledger
            .check_read(partition, requested.offset.get(), high_watermark, &batches)
    }

    fn check_fetch_error(
        &mut self,
        client: usize,
        requested: &FetchPartition,
        rejection: &FetchRejection,
    ) -> Result<Option<u64>, super::violation::Violation> {
        let partition = requested.partition;
        let is_intact = self.is_intact(partition);
        match rejection.rejection {
            Rejection::NotLeader | Rejection::UnknownTopicOrPartition => Ok(None),
            Rejection::StorageError => {
                let had_disk_fault = !is_intact || self.disk.failed_partitions.contains(&partition);
                ensure(
                    had_disk_fault,
                    "a read returns a storage error only after a disk fault",
                    || format!("{requested:?}: {rejection:?}"),
                )?;
                Ok(None)
            }
            Rejection::OffsetOutOfRange(_) => {
                let (start, high_watermark) =
                    match (rejection.log_start_offset, rejection.high_watermark) {
                        (Some(start), Some(high_watermark)) => (start.get(), high_watermark.get()),
                        _ => (0, 0),
                    };
                self.ledger
                    .observe_stale_offsets(partition, start, high_watermark)?;
                let fetch_offset = requested.offset.get();
                ensure(
                    !is_intact || fetch_offset < start || fetch_offset > high_watermark,
                    "an offset between the log start offset and the high watermark is in range",
                    || format!("{requested:?}: {rejection:?}"),
                )?;
                match client {
                    usize::MAX => Ok(Some(start)),
                    _ => Ok(Some(self.rng.between(start, high_watermark))),
                }
            }
            other => Err(unexpected_rejection(partition, other)),
        }
    }

    fn look_up_timestamp(&mut self, partition: PartitionId) -> CheckResult {
        let offsets = self
            .incarnation
            .as_ref()
            .and_then(|incarnation| incarnation.core.describe(partition));
        let offsets =
            offsets.map(|offsets| (offsets.log_start_offset.get(), offsets.high_watermark.get()));
        let (start, high_watermark) = offsets.unwrap_or((0, 0));
        let timestamps: Vec<(u64, i64)> = self
            .ledger
            .timestamps(partition, start, high_watermark)
            .collect();
        let query = if self.rng.one_in(3) || timestamps.is_empty() {
            OffsetQuery::MaxTimestamp
        } else {
            let (_, near) = self.rng.pick(&timestamps);
            let time_ms = near + self.rng.below(3) as i64 - 1;
            OffsetQuery::AtOrAfterMs(time_ms.max(0) as u64)
        };
        let is_known = self
            .ledger
            .covers_with_timestamps(partition, start, high_watermark)
            && self.is_intact(partition);
        let expected = is_known.then(|| ReferenceScan {
            query,
            start,
            high_watermark,
            found: scan(&timestamps, query),
        });
        let find = FindOffset {
            partition,
            query,
            leader_epoch: None,
        };
        self.send_request(
            Request::FindOffset(find),
            PendingRequest::TimestampLookup {
                partition,
                expected,
            },
        )
    }

    pub(super) fn on_timestamp_lookup(
        &mut self,
        partition: PartitionId,
        expected: Option<ReferenceScan>,
        response: RequestResult,
    ) -> CheckResult {
        let found = match response {
            Ok(Response::OffsetFound(found)) => found,
            Ok(other) => return Err(mismatched_response(&other)),
            Err(
                Rejection::NotLeader | Rejection::UnknownTopicOrPartition | Rejection::Overloaded,
            ) => return Ok(()),
            Err(Rejection::StorageError) => {
                let had_disk_fault =
                    !self.is_intact(partition) || self.disk.failed_partitions.contains(&partition);
                return ensure(
                    had_disk_fault,
                    "a read returns a storage error only after a disk fault",
                    || format!("{partition}: timestamp lookup"),
                );
            }
            Err(other) => return Err(unexpected_rejection(partition, other)),
        };
        let Some(expected) = expected else {
            return Ok(());
        };
        let found = found
            .offset
            .zip(found.timestamp_ms)
            .map(|(offset, timestamp)| (offset.get(), timestamp as i64));
        ensure(
            found == expected.found
                || !self.is_intact(partition)
                || self.matches_intermediate_state(partition, &expected, found),
            "a timestamp lookup matches a linear scan",
            || format!("{partition}: found {found:?}, expected {expected:?}"),
        )
    }

    /// Whether the result matches a linear scan at some time between request and response. A queued
    /// lookup may start at any such time.
    fn matches_intermediate_state(
        &self,
        partition: PartitionId,
        requested: &ReferenceScan,
        found: Option<(u64, i64)>,
    ) -> bool {
        let incarnation = self.incarnation.as_ref();
        let Some(offsets) =
            incarnation.and_then(|incarnation| incarnation.core.describe(partition))
        else {
            return false;
        };
        let (start, high_watermark) =
            (offsets.log_start_offset.get(), offsets.high_watermark.get());
        if !self
            .ledger
            .covers_with_timestamps(partition, requested.start, high_watermark)
        {
            return true;
        }
        let timestamps: Vec<(u64, i64)> = self
            .ledger
            .timestamps(partition, requested.start, high_watermark)
            .collect();
        let matches_range = |from: u64, to: u64| {
            let within: Vec<(u64, i64)> = timestamps
                .iter()
                .filter(|(offset, _)| (from..to).contains(offset))
                .copied()
                .collect();
            scan(&within, requested.query) == found
        };
        [requested.start, start].into_iter().any(|from| {
            (requested.high_watermark..=high_watermark).any(|to| matches_range(from, to))
        })
    }

    pub(super) fn on_described(
        &mut self,
        partition: PartitionId,
        response: RequestResult,
    ) -> CheckResult {
        self.is_intact(partition);
        match response {
            Ok(Response::Partition(offsets)) => {
                let (start, high_watermark) =
                    (offsets.log_start_offset.get(), offsets.high_watermark.get());
                self.ledger
                    .observe_offsets(partition, start, high_watermark)
            }
            Ok(other) => Err(mismatched_response(&other)),
            Err(
                Rejection::NotLeader | Rejection::UnknownTopicOrPartition | Rejection::StorageError,
            ) => Ok(()),
            Err(other) => Err(unexpected_rejection(partition, other)),
        }
    }
}

/// The result of a linear scan at the time of a lookup request.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReferenceScan {
    query: OffsetQuery,
    start: u64,
    high_watermark: u64,
    found: Option<(u64, i64)>,
}

/// Evaluates a timestamp query by linear scan.
fn scan(timestamps: &[(u64, i64)], query: OffsetQuery) -> Option<(u64, i64)> {
    match query {
        OffsetQuery::AtOrAfterMs(time_ms) => timestamps
            .iter()
            .find(|(_, timestamp)| *timestamp >= time_ms as i64)
            .copied(),
        _ => timestamps
            .iter()
            .max_by_key(|(offset, timestamp)| (*timestamp, std::cmp::Reverse(*offset)))
            .copied(),
    }
}
