//! Client requests for the test cluster.

use std::string::{String, ToString};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};

use super::{Cluster, orders};
use crate::batch_validation::VerifiedBatches;
use crate::effect::Event;
use crate::ids::{Offset, PartitionId};
use crate::metadata::OffsetQuery;
use crate::rejection::Rejection;
use crate::request::{
    Fetch, FetchPartition, FetchRejection, Fetched, FindOffset, Publish, Published, Request,
    RequestId, RequestResult, Response,
};
use crate::time::Monotonic;

impl Cluster {
    pub fn send(&mut self, broker: u32, request: Request) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.step(broker, Event::Request { id, request });
        id
    }

    pub fn take_response(&mut self, broker: u32, id: RequestId) -> Option<RequestResult> {
        self.nodes.get_mut(&broker).unwrap().responses.remove(&id)
    }

    pub fn call(&mut self, broker: u32, request: Request) -> RequestResult {
        let id = self.send(broker, request);
        self.run();
        self.take_response(broker, id).unwrap()
    }

    /// Sends one record as producer 7, epoch 0, without waiting for the response.
    pub fn send_publish(&mut self, broker: u32, to: PartitionId, sequence: i32) -> RequestId {
        self.send(broker, publish(to, sequence))
    }

    pub fn publish(&mut self, broker: u32, sequence: i32) -> Result<Published, Rejection> {
        match self.call(broker, publish(orders(), sequence))? {
            Response::Published(published) => Ok(published),
            other => panic!("{other:?}"),
        }
    }

    pub fn published(
        &mut self,
        broker: u32,
        id: RequestId,
    ) -> Option<Result<Published, Rejection>> {
        let response = self.take_response(broker, id)?;
        Some(response.map(|response| match response {
            Response::Published(published) => published,
            other => panic!("{other:?}"),
        }))
    }

    /// Fetches from `offset` and waits for the response.
    pub fn fetch(&mut self, broker: u32, offset: u64) -> Result<Fetched, FetchRejection> {
        let id = self.send_fetch(broker, offset, None);
        self.run();
        Self::fetched(self.take_response(broker, id).unwrap())
    }

    /// Like [`Cluster::fetch`], for a consumer in `zone`. Each broker's zone is its ID.
    pub fn fetch_from_zone(
        &mut self,
        broker: u32,
        zone: u32,
        offset: u64,
    ) -> Result<Fetched, FetchRejection> {
        let id = self.send_fetch(broker, offset, Some(zone.to_string()));
        self.run();
        Self::fetched(self.take_response(broker, id).unwrap())
    }

    /// Sends a fetch without a deadline for a consumer in the broker's zone.
    pub fn long_poll_in_zone(&mut self, broker: u32, offset: u64) -> RequestId {
        let zone = Some(broker.to_string());
        self.send(broker, fetch(offset, zone, Monotonic(u64::MAX)))
    }

    /// Like [`Cluster::fetch`], but returns `None` if the fetch needs a disk read.
    pub fn try_fetch(
        &mut self,
        broker: u32,
        offset: u64,
    ) -> Option<Result<Fetched, FetchRejection>> {
        let id = self.send_fetch(broker, offset, None);
        self.take_response(broker, id).map(Self::fetched)
    }

    fn fetched(response: RequestResult) -> Result<Fetched, FetchRejection> {
        match response.unwrap() {
            Response::Fetched(mut parts) => parts.remove(0).result,
            other => panic!("{other:?}"),
        }
    }

    fn send_fetch(&mut self, broker: u32, offset: u64, client_zone: Option<String>) -> RequestId {
        self.send(broker, fetch(offset, client_zone, Monotonic(0)))
    }

    pub fn latest_offset(&mut self, broker: u32) -> Result<Offset, Rejection> {
        let request = Request::FindOffset(FindOffset {
            partition: orders(),
            query: OffsetQuery::Latest,
            leader_epoch: None,
            isolation: Default::default(),
            reader: None,
        });
        match self.call(broker, request)? {
            Response::OffsetFound(found) => Ok(found.offset.unwrap()),
            other => panic!("{other:?}"),
        }
    }
}

pub fn fetch(offset: u64, client_zone: Option<String>, wait_until: Monotonic) -> Request {
    Request::Fetch(Fetch {
        partitions: std::vec![FetchPartition {
            partition: orders(),
            offset: Offset(offset),
            bytes_max: 1 << 20,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        }],
        bytes_min: 0,
        bytes_max: 1 << 20,
        wait_until,
        client_zone,
        isolation: Default::default(),
        reader: None,
        session: None,
        watcher: None,
    })
}

pub fn publish(to: PartitionId, sequence: i32) -> Request {
    publish_as(7, to, sequence)
}

/// A publish request with one record from the given producer.
pub fn publish_as(producer_id: i64, to: PartitionId, sequence: i32) -> Request {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch: 0,
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    let value = std::format!("value {sequence}");
    builder
        .append(1_000, None, Some(value.as_bytes()), &[])
        .unwrap();
    let batch: Bytes = builder.build().unwrap().freeze();
    Request::Publish(Publish {
        partition: to,
        batches: VerifiedBatches::from_internal(batch),
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_rejected: false,
        ignores_min_insync: false,
        transaction: None,
        serial: None,
        key_check: None,
    })
}
