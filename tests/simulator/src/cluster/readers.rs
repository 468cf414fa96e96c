//! Random-access readers. They fetch arbitrary offsets of several partitions at once, including
//! deleted and internal ones, look up timestamps and describe partitions.

use std::collections::BTreeMap;

use corelog_engine::ids::{BrokerId, CoreIndex, LeaderEpoch, Offset, PartitionId};
use corelog_engine::metadata::{Isolation, OffsetQuery};
use corelog_engine::request::{
    Fetch, FetchPartition, FindOffset, PartitionDescription, Request, RequestId, Response, Watcher,
    WatcherId,
};
use corelog_engine::time::Monotonic;

use super::clients::Route;
use super::consumers::next_position;
use super::requests::{Outcome, PendingRequest, RequestKind};
use super::world::World;
use crate::violation::{CheckResult, ensure};

/// A client that reads from random partitions.
#[derive(Debug, Default)]
pub(super) struct Reader {
    positions: BTreeMap<PartitionId, u64>,
    in_flight: Option<RequestId>,
}

/// A timestamp query and the offsets of its partition when it arrived.
#[derive(Clone, Copy, Debug)]
pub struct ReferenceScan {
    query: OffsetQuery,
    start: u64,
    end: u64,
}

impl World {
    pub(super) fn run_reader(&mut self, client: usize) -> CheckResult {
        match self
            .clients
            .reader(client)
            .and_then(|reader| reader.in_flight)
        {
            Some(id) if self.rng.one_in(10) => return self.complete_early(id),
            None if !self.in_liveness_phase => {}
            _ => return Ok(()),
        }
        let all: Vec<PartitionId> = self.ledger.partitions().map(|(id, _)| id).collect();
        let partition = self.rng.pick(&all);
        // A deleted partition has no route.
        let route = self.route(partition).unwrap_or(Route {
            broker: BrokerId(1),
            core: 0,
            epoch: LeaderEpoch::ZERO,
        });
        let choices = if self.plan.objects.is_enabled { 5 } else { 10 };
        match self.rng.below(choices) {
            0 => {
                let pending =
                    PendingRequest::new(client, route, partition, 1_000, RequestKind::Describe);
                self.send_request(pending, Request::DescribePartition(partition));
            }
            1 | 2 => self.look_up_timestamp(client, route, partition),
            _ => {
                let mut partitions = vec![partition];
                for _ in 0..self.rng.below(3) {
                    let other = self.rng.pick(&all);
                    if !partitions.contains(&other) {
                        partitions.push(other);
                    }
                }
                self.fetch_randomly(client, route, &partitions);
            }
        }
        Ok(())
    }

    /// Sends a lookup of the largest timestamp, or of one near that of a retained record.
    pub(super) fn look_up_timestamp(
        &mut self,
        client: usize,
        route: Route,
        partition: PartitionId,
    ) {
        let find = FindOffset {
            partition,
            query: self.random_time_query(partition),
            leader_epoch: None,
            isolation: Isolation::ReadUncommitted,
            reader: None,
        };
        let kind = RequestKind::TimestampLookup(None);
        let pending = PendingRequest::new(client, route, partition, 1_000, kind);
        self.send_request(pending, Request::FindOffset(find));
    }

    fn fetch_randomly(&mut self, client: usize, route: Route, partitions: &[PartitionId]) {
        let isolation = self.random_isolation();
        let Some(reader) = self.clients.reader(client) else {
            return;
        };
        let partitions = partitions.iter().map(|&partition| {
            let random_offset = self.rng.below(self.invariants.committed_end(partition) + 3);
            let position = reader.positions.entry(partition).or_insert(random_offset);
            if self.rng.one_in(8) {
                *position = random_offset;
            }
            FetchPartition {
                partition,
                offset: Offset(*position),
                bytes_max: self.rng.pick(&[1, 3_000, 20_000, 300_000]),
                leader_epoch: None,
                last_fetched_epoch: None,
                skips_deleted: self.rng.one_in(4),
            }
        });
        let fetch = Fetch {
            partitions: partitions.collect(),
            bytes_min: self.rng.pick(&[0, 1, 10_000]),
            bytes_max: self.rng.pick(&[4_000, 500_000]),
            wait_until: Monotonic::default(),
            client_zone: None,
            isolation,
            reader: None,
            session: None,
            watcher: self.rng.one_in(4).then_some(Watcher {
                id: WatcherId {
                    core: CoreIndex::ZERO,
                    number: client as u64,
                },
                round: 0,
                until: Monotonic(u64::MAX),
            }),
        };
        let wait_ms = self.rng.pick(&[0, 0, 100, 2_000]);
        let id = self.send_fetch(client, route, fetch, wait_ms);
        if let Some(reader) = self.clients.reader(client) {
            reader.in_flight = Some(id);
        }
    }

    /// Updates a reader with the outcome of its request.
    pub(super) fn on_reader_outcome(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        outcome: Outcome,
    ) {
        let Some(reader) = self.clients.reader(pending.client) else {
            return;
        };
        reader.in_flight.take_if(|in_flight| *in_flight == id);
        if let Outcome::Completed(Ok(Response::Fetched(parts))) = outcome {
            for part in parts {
                if let Some(next) = next_position(&part) {
                    reader.positions.insert(part.partition, next);
                }
            }
        }
    }

    fn random_time_query(&mut self, partition: PartitionId) -> OffsetQuery {
        let history = self.ledger.history(partition);
        let start = history.map_or(0, |history| history.log_start_offset);
        let timestamps: Vec<_> = self.ledger.timestamps(partition, start, u64::MAX).collect();
        if self.rng.one_in(3) || timestamps.is_empty() {
            return OffsetQuery::MaxTimestamp;
        }
        let (_, near) = self.rng.pick(&timestamps);
        OffsetQuery::AtOrAfterMs(near as u64 + self.rng.below(3) - 1)
    }

    /// Returns the expectation for an arriving lookup. Of the replicated runs, only those with
    /// object storage check it.
    pub(super) fn reference_scan(
        &self,
        find: &FindOffset,
        offsets: &PartitionDescription,
    ) -> Option<ReferenceScan> {
        (self.plan.is_standalone() || self.plan.objects.is_enabled).then_some(ReferenceScan {
            query: find.query,
            start: offsets.log_start_offset.get(),
            end: offsets.high_watermark.get(),
        })
    }

    /// Checks that the result matches a linear scan at some time between request and response. A
    /// queued lookup may start at any such time.
    pub(super) fn check_timestamp_lookup(
        &self,
        pending: &PendingRequest,
        expected: &ReferenceScan,
        found: Option<(u64, i64)>,
    ) -> CheckResult {
        let ledger = &self.ledger;
        let partition = pending.partition;
        let (start, end) = match self.describe(pending) {
            Some(now) => (now.log_start_offset.get(), now.high_watermark.get()),
            None => (expected.start, expected.end),
        };
        let end = end.max(expected.end);
        if !ledger.is_intact(partition)
            || !ledger.covers_with_timestamps(partition, expected.start, end)
        {
            return Ok(());
        }
        if ledger.is_compacted(partition) {
            // Any record may have been removed, but the result must be one of them.
            let mut records = ledger.timestamps(partition, 0, end);
            let is_valid = found.is_none_or(|candidate| {
                records.any(|record| record == candidate)
                    && scan([candidate].into_iter(), expected.query) == found
            });
            return ensure(
                is_valid,
                "a timestamp lookup finds a matching record",
                || format!("{partition}: found {found:?} for {expected:?}"),
            );
        }
        let scan = |from, to| scan(ledger.timestamps(partition, from, to), expected.query);
        let matches_from = |from| (expected.end..=end).any(|to| scan(from, to) == found);
        ensure(
            matches_from(expected.start) || (expected.start..=start).rev().any(matches_from),
            "a timestamp lookup matches a linear scan",
            || {
                let scanned = scan(expected.start, expected.end);
                format!("{partition}: found {found:?}, expected {scanned:?} for {expected:?}")
            },
        )
    }

    /// Checks a partition's offsets. Only a standalone broker always has the latest ones.
    pub(super) fn check_description(
        &mut self,
        partition: PartitionId,
        offsets: &PartitionDescription,
    ) -> CheckResult {
        let start = offsets.log_start_offset.get();
        let end = offsets.high_watermark.get();
        if self.plan.is_standalone() {
            self.ledger.observe_offsets(partition, start, end)
        } else {
            self.ledger.observe_stale_offsets(partition, start, end)
        }
    }
}

/// Evaluates a timestamp query over pairs of offset and timestamp.
fn scan(mut records: impl Iterator<Item = (u64, i64)>, query: OffsetQuery) -> Option<(u64, i64)> {
    match query {
        OffsetQuery::AtOrAfterMs(time_ms) => records.find(|(_, time)| *time >= time_ms as i64),
        _ => records.max_by_key(|(offset, time)| (*time, std::cmp::Reverse(*offset))),
    }
}
