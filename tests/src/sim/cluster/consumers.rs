//! Simulated consumers. They read a partition across leader changes and occasionally query its
//! latest offset.

use corelog_engine::ids::{LeaderEpoch, Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Fetch, FetchPartition, Fetched, FindOffset, OffsetQuery, Request, RequestId, Response,
};
use corelog_engine::time::Monotonic;

use super::clients::Route;
use super::log_inspection;
use super::requests::{Outcome, PendingRequest, RequestKind, check_rejection};
use super::world::World;
use crate::sim::violation::{CheckResult, ensure};

/// A consumer of one partition.
#[derive(Debug)]
pub struct Consumer {
    topic: &'static str,
    partition_index: u32,
    target: Option<PartitionId>,
    position: u64,
    /// The highest leader epoch seen. Leaders of older epochs must reject requests that carry it.
    epoch: LeaderEpoch,
    /// The highest latest offset received.
    latest: u64,
    in_flight: Option<RequestId>,
}

impl Consumer {
    pub(super) fn new(topic: &'static str, partition_index: u32) -> Self {
        Self {
            topic,
            partition_index,
            target: None,
            position: 0,
            epoch: LeaderEpoch::ZERO,
            latest: 0,
            in_flight: None,
        }
    }
}

impl World {
    pub(super) fn run_consumer(&mut self, client: usize) {
        let Some(consumer) = self.clients.consumer(client) else {
            return;
        };
        if consumer.in_flight.is_some() {
            return;
        }
        let (topic, partition_index) = (consumer.topic, consumer.partition_index);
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
            *consumer = Consumer::new(topic, partition_index);
            consumer.target = Some(target);
        }
        consumer.epoch = consumer.epoch.max(route.epoch);
        let (epoch, position) = (consumer.epoch, consumer.position);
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

    fn request_latest_offset(
        &mut self,
        client: usize,
        partition: PartitionId,
        route: Route,
        epoch: LeaderEpoch,
    ) -> RequestId {
        let pending = PendingRequest {
            client,
            broker: route.broker,
            core: route.core,
            partition,
            epoch: Some(epoch),
            timeout_ms: 1_000,
            kind: RequestKind::Latest,
        };
        let find = FindOffset {
            partition,
            query: OffsetQuery::Latest,
            leader_epoch: Some(epoch),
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
        let pending = PendingRequest {
            client,
            broker: route.broker,
            core: route.core,
            partition,
            epoch,
            timeout_ms,
            kind: RequestKind::Fetch(offset),
        };
        let bytes_max = self.rng.pick(&[1, 4 << 10, 64 << 10]);
        let part = FetchPartition {
            partition,
            offset: Offset(offset),
            bytes_max,
            leader_epoch: epoch,
            last_fetched_epoch: None,
        };
        let target_broker = self.consensus.image.broker(route.broker);
        let reader_zone = target_broker.map(|metadata| metadata.zone.clone());
        let fetch = Fetch {
            partitions: vec![part],
            bytes_min: 1,
            bytes_max,
            wait_until: Monotonic::default(),
            client_zone: reader_zone.filter(|_| epoch.is_none()),
        };
        self.send_request(pending, Request::Fetch(fetch))
    }

    /// Checks that fetched batches are committed and identical for all consumers.
    pub(super) fn check_fetched(
        &mut self,
        pending: &PendingRequest,
        offset: u64,
        fetched: &Fetched,
    ) -> CheckResult {
        let (partition, high_watermark) = (pending.partition, fetched.high_watermark.get());
        self.ledger
            .check_read(partition, offset, high_watermark, &fetched.batches)?;
        let broker = pending.broker;
        let epoch = self.consensus.image.partition(partition);
        let epoch = epoch.map_or(LeaderEpoch::ZERO, |metadata| metadata.leader_epoch);
        for batch in fetched
            .batches
            .iter()
            .flat_map(log_inspection::parse_batches)
        {
            self.invariants
                .record_committed(partition, &batch, epoch, broker)?;
        }
        Ok(())
    }

    /// Checks a fetch error. A fetch with a leader epoch must not get `OffsetOutOfRange` for a
    /// retained offset.
    pub(super) fn check_fetch_error(
        &mut self,
        pending: &PendingRequest,
        offset: u64,
        rejection: Rejection,
    ) -> CheckResult {
        if !matches!(rejection, Rejection::OffsetOutOfRange(_)) {
            return check_rejection(pending, rejection);
        }
        let start = self.ledger.history(pending.partition);
        let start = start.map_or(0, |history| history.log_start_offset);
        let may_be_deleted = offset < start || self.has_retention(pending.partition);
        ensure(
            pending.epoch.is_none() || may_be_deleted,
            "a previously readable, retained offset is never out of range",
            || format!("{pending:?}"),
        )
    }

    fn has_retention(&self, partition: PartitionId) -> bool {
        let history = self.ledger.history(partition);
        history.is_some_and(|history| history.has_retention)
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
                ensure(
                    latest >= previous,
                    "the latest offset never decreases for a client that sends its leader epoch",
                    || format!("{pending:?}: {latest} after {previous}"),
                )
            }
            Ok(Response::Fetched(parts)) => {
                for part in parts {
                    match part.result {
                        Ok(fetched) => consumer.advance(pending, &fetched),
                        Err(rejection)
                            if matches!(rejection.rejection, Rejection::OffsetOutOfRange(_)) =>
                        {
                            let start = rejection.log_start_offset.map_or(0, Offset::get);
                            consumer.position = consumer.position.max(start);
                        }
                        Err(_) => {}
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Consumer {
    fn advance(&mut self, pending: &PendingRequest, fetched: &Fetched) {
        let last = fetched.batches.last();
        let last = last.and_then(|chunk| corelog_batch::batches(chunk.clone()).last()?.ok());
        if let (Some((header, _)), true) = (last, pending.epoch.is_some()) {
            self.position = self.position.max(header.next_offset() as u64);
        }
    }
}
