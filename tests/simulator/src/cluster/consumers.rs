//! Simulated consumers. They read a partition across leader changes and occasionally query its
//! latest offset.

use corelog_engine::ids::{LeaderEpoch, Offset, PartitionId};
use corelog_engine::metadata::{Isolation, OffsetQuery};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Fetch, FetchPartition, FetchRejection, Fetched, FetchedPartition, FindOffset, Request,
    RequestId, Response,
};
use corelog_engine::time::Monotonic;

use super::clients::Route;
use super::log_inspection;
use super::requests::{Outcome, PendingRequest, RequestKind};
use super::transactions::STABLE_OFFSET;
use super::world::World;
use crate::mutants::Mutant;
use crate::violation::{CheckResult, ensure};

/// The data needed to check a fetch response.
#[derive(Clone, Debug)]
pub struct PendingFetch {
    /// The requested partitions.
    pub partitions: Vec<FetchPartition>,
    /// Number of metadata records that the core had applied when the fetch arrived, if it has.
    pub applied_records: Option<usize>,
    /// The isolation level.
    pub isolation: Isolation,
}

/// A consumer of one partition.
#[derive(Debug)]
pub struct Consumer {
    topic: &'static str,
    partition_index: u32,
    isolation: Isolation,
    target: Option<PartitionId>,
    position: u64,
    /// The highest leader epoch seen. Leaders of older epochs must reject requests that carry it.
    epoch: LeaderEpoch,
    /// The highest latest offset received.
    latest: u64,
    /// The highest log start offset received.
    log_start: u64,
    in_flight: Option<RequestId>,
}

impl Consumer {
    pub(super) fn new(topic: &'static str, partition_index: u32, isolation: Isolation) -> Self {
        Self {
            topic,
            partition_index,
            isolation,
            target: None,
            position: 0,
            epoch: LeaderEpoch::ZERO,
            latest: 0,
            log_start: 0,
            in_flight: None,
        }
    }
}

impl World {
    pub(super) fn run_consumer(&mut self, client: usize) {
        let Some(consumer) = self.clients.consumer(client) else {
            return;
        };
        // The final checks of a standalone broker need idle cores.
        if consumer.in_flight.is_some() || self.must_be_available {
            return;
        }
        let topic = consumer.topic;
        let partition_index = consumer.partition_index;
        let target = self.partition_named(topic, partition_index);
        let Some(target) = target else {
            return;
        };
        let Some(route) = self.route(target) else {
            return;
        };
        let Some(consumer) = self.clients.consumer(client) else {
            return;
        };
        if consumer.target != Some(target) {
            *consumer = Consumer::new(topic, partition_index, consumer.isolation);
            consumer.target = Some(target);
        }
        let rewinds = self.plan.objects.is_enabled || self.plan.has_log_models();
        if rewinds && !self.in_liveness_phase && self.rng.one_in(30) {
            consumer.position = 0;
        }
        consumer.epoch = consumer.epoch.max(route.epoch);
        let epoch = consumer.epoch;
        let position = consumer.position;
        let timeout_ms = self.rng.pick(&[0, 0, 200, 2_000]);
        let id = match self.rng.below(8) {
            0 | 1 => self.request_latest_offset(client, target, route, epoch),
            2 => {
                let offset = self.rng.below(position + 1);
                let replica_route = self.route_to_replica(target, offset).unwrap_or(route);
                self.fetch(client, target, replica_route, offset, None, timeout_ms)
            }
            _ => self.fetch(client, target, route, position, Some(epoch), timeout_ms),
        };
        if let Some(consumer) = self.clients.consumer(client) {
            consumer.in_flight = Some(id);
        }
    }

    /// In a run with transactions, most reads are `read_committed`.
    pub(super) fn random_isolation(&mut self) -> Isolation {
        if self.plan.transactions.is_enabled() && !self.rng.one_in(4) {
            Isolation::ReadCommitted
        } else {
            Isolation::ReadUncommitted
        }
    }

    fn isolation_of(&mut self, client: usize) -> Isolation {
        let own = self
            .clients
            .consumer(client)
            .map(|consumer| consumer.isolation);
        own.unwrap_or_else(|| self.random_isolation())
    }

    fn request_latest_offset(
        &mut self,
        client: usize,
        partition: PartitionId,
        route: Route,
        epoch: LeaderEpoch,
    ) -> RequestId {
        let mut pending = PendingRequest::new(client, route, partition, 1_000, RequestKind::Latest);
        pending.epoch = Some(epoch);
        let find = FindOffset {
            partition,
            query: OffsetQuery::Latest,
            leader_epoch: Some(epoch),
            isolation: self.isolation_of(client),
            reader: None,
        };
        self.send_request(pending, Request::FindOffset(find))
    }

    /// Routes to an arbitrary replica, as a consumer in that replica's zone would.
    fn route_to_replica(&self, partition: PartitionId, selector: u64) -> Option<Route> {
        let metadata = self.consensus.image.partition(partition)?;
        let replica = metadata
            .replicas
            .get(selector as usize % metadata.replicas.len().max(1))?;
        Some(Route {
            broker: replica.broker,
            core: replica.core.0.into(),
            epoch: metadata.leader_epoch,
        })
    }

    /// Fetches from `offset`. Without an epoch, a deposed leader or a follower may serve the fetch.
    pub(super) fn fetch(
        &mut self,
        client: usize,
        partition: PartitionId,
        route: Route,
        offset: u64,
        epoch: Option<LeaderEpoch>,
        timeout_ms: u64,
    ) -> RequestId {
        let bytes_max = self.rng.pick(&[1, 4 << 10, 64 << 10]);
        let previous = self.invariants.batch_at(partition, offset.wrapping_sub(1));
        let previous = if epoch.is_some() && self.plan.objects.is_enabled {
            previous
        } else {
            None
        };
        let part = FetchPartition {
            partition,
            offset: Offset(offset),
            bytes_max,
            leader_epoch: epoch,
            last_fetched_epoch: previous.and_then(|batch| LeaderEpoch::from_wire(batch.epoch)),
            skips_deleted: false,
        };
        let isolation = self.isolation_of(client);
        let target_broker = self.consensus.image.broker(route.broker);
        let reader_zone = target_broker.map(|metadata| metadata.zone.clone());
        let fetch = Fetch {
            partitions: vec![part],
            bytes_min: 1,
            bytes_max,
            wait_until: Monotonic::default(),
            client_zone: if epoch.is_none() { reader_zone } else { None },
            isolation,
            reader: None,
            session: None,
            watcher: None,
        };
        self.send_fetch(client, route, fetch, timeout_ms)
    }

    pub(super) fn send_fetch(
        &mut self,
        client: usize,
        route: Route,
        fetch: Fetch,
        timeout_ms: u64,
    ) -> RequestId {
        let first = fetch.partitions[0];
        let kind = RequestKind::Fetch(PendingFetch {
            partitions: fetch.partitions.clone(),
            applied_records: None,
            isolation: fetch.isolation,
        });
        let mut pending = PendingRequest::new(client, route, first.partition, timeout_ms, kind);
        pending.epoch = first.leader_epoch;
        self.send_request(pending, Request::Fetch(fetch))
    }

    pub(super) fn check_fetch_response(
        &mut self,
        pending: &PendingRequest,
        fetch: &PendingFetch,
        parts: &[FetchedPartition],
    ) -> CheckResult {
        ensure(
            parts.len() == fetch.partitions.len(),
            "a fetch response has a result for each partition",
            || format!("{} results for {pending:?}", parts.len()),
        )?;
        // Data read before a deletion may be returned after it, so only earlier deletions count.
        let applied = fetch.applied_records.unwrap_or(0);
        for (part, requested) in parts.iter().zip(&fetch.partitions) {
            let topic = requested.partition.topic;
            ensure(
                part.result.is_err() || !self.consensus.is_deleted_within(topic, applied),
                "a deleted topic serves no fetches",
                || format!("{pending:?}"),
            )?;
            match &part.result {
                Ok(fetched) => {
                    self.check_fetched(pending, requested, fetched)?;
                    let replica = (pending.broker, requested.partition);
                    self.check_visibility(replica, fetch.isolation, fetched)?;
                }
                Err(error) => self.check_fetch_error(pending, requested, error)?,
            }
        }
        Ok(())
    }

    /// Checks that fetched batches are committed and identical for all consumers.
    fn check_fetched(
        &mut self,
        pending: &PendingRequest,
        requested: &FetchPartition,
        fetched: &Fetched,
    ) -> CheckResult {
        let partition = requested.partition;
        let mut offset = requested.offset.get();
        let start = fetched.log_start_offset.get();
        let end = fetched.high_watermark.get();
        ensure(
            fetched.diverging.is_none(),
            "a consumer of committed records never diverges",
            || format!("{pending:?}: {:?}", fetched.diverging),
        )?;
        // The partitions of one response may have been read at different times.
        self.ledger.observe_stale_offsets(partition, start, end)?;
        let mut chunks = fetched.batches.clone();
        if self.has_mutant(Mutant::FetchGap) && chunks.len() > 1 {
            chunks.remove(chunks.len() - 2);
        }
        if requested.skips_deleted {
            // The log start may have advanced further during the read.
            let first = chunks
                .first()
                .and_then(|chunk| corelog_batch::batches(chunk.clone()).next()?.ok());
            let first_offset = first.map_or(start, |(header, _)| header.base_offset as u64);
            offset = offset.max(start.min(first_offset));
        }
        self.ledger.check_read(partition, offset, end, &chunks)?;
        if self.ledger.is_intact(partition) {
            let epoch = self.consensus.image.partition(partition);
            let epoch = epoch.map_or(LeaderEpoch(u32::MAX), |metadata| metadata.leader_epoch);
            for batch in chunks.iter().flat_map(log_inspection::parse_batches) {
                self.invariants
                    .record_committed(partition, &batch, epoch, pending.broker)?;
            }
        }
        Ok(())
    }

    /// Checks a fetch error. A fetch with a leader epoch must not get `OffsetOutOfRange` for a
    /// retained offset.
    fn check_fetch_error(
        &mut self,
        pending: &PendingRequest,
        requested: &FetchPartition,
        error: &FetchRejection,
    ) -> CheckResult {
        let partition = requested.partition;
        let offset = requested.offset.get();
        if !matches!(error.rejection, Rejection::OffsetOutOfRange(_)) {
            return self.check_rejection(pending, partition, error.rejection);
        }
        let start = error.log_start_offset.map_or(0, Offset::get);
        let end = error.high_watermark.map_or(0, Offset::get);
        self.ledger.observe_stale_offsets(partition, start, end)?;
        if !self.ledger.is_intact(partition) {
            return Ok(());
        }
        let details = || format!("{pending:?}: {error:?}");
        ensure(
            offset < start || offset > end,
            "an offset between the log start offset and the high watermark is in range",
            details,
        )?;
        let history = self.ledger.history(partition);
        ensure(
            pending.epoch.is_none() || history.is_some_and(|history| history.has_retention),
            "a previously readable, retained offset is never out of range",
            details,
        )
    }

    /// Updates a consumer with the outcome of its request.
    pub(super) fn on_read(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        outcome: Outcome,
    ) -> CheckResult {
        let Some(consumer) = self.clients.consumer(pending.client) else {
            return Ok(());
        };
        if consumer.in_flight != Some(id) {
            return Ok(());
        }
        consumer.in_flight = None;
        if consumer.target != Some(pending.partition) {
            return Ok(());
        }
        let Outcome::Completed(response) = outcome else {
            return Ok(());
        };
        match response {
            Ok(Response::OffsetFound(found)) => {
                let latest = found.offset.map_or(0, Offset::get);
                let previous = consumer.latest.max(consumer.position);
                consumer.latest = consumer.latest.max(latest);
                let mut invariant =
                    "the latest offset never decreases for a client that sends its leader epoch";
                let mut may_decrease = !self.ledger.is_intact(pending.partition);
                if consumer.isolation == Isolation::ReadCommitted {
                    invariant = STABLE_OFFSET;
                    let known_start = consumer.log_start;
                    let start = self
                        .describe(pending)
                        .map_or(latest, |description| description.log_start_offset.get());
                    self.check_stable_offset(pending.partition, start, latest)?;
                    // A DeleteRecords request raises the offset at once, and a new leader may lack an unacknowledged one.
                    may_decrease |= start < previous && previous <= known_start;
                }
                ensure(latest >= previous || may_decrease, invariant, || {
                    format!("{pending:?}: {latest} after {previous}")
                })
            }
            Ok(Response::Fetched(parts)) => {
                let log_start = parts.first().and_then(|part| match &part.result {
                    Ok(fetched) => Some(fetched.log_start_offset),
                    Err(error) => error.log_start_offset,
                });
                consumer.log_start = consumer.log_start.max(log_start.map_or(0, Offset::get));
                if pending.epoch.is_some()
                    && let Some(next) = parts.first().and_then(next_position)
                {
                    consumer.position = consumer.position.max(next);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Returns the offset after the last fetched batch, or the log start offset if the fetch offset was
/// out of range.
pub(super) fn next_position(part: &FetchedPartition) -> Option<u64> {
    match &part.result {
        Ok(fetched) => {
            let last = corelog_batch::batches(fetched.batches.last()?.clone()).last()?;
            Some(last.ok()?.0.next_offset() as u64)
        }
        Err(error) if matches!(error.rejection, Rejection::OffsetOutOfRange(_)) => {
            error.log_start_offset.map(Offset::get)
        }
        Err(_) => None,
    }
}
