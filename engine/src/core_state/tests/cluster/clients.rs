//! What clients ask of the brokers.

use std::string::{String, ToString};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};

use super::{Cluster, orders};
use crate::effect::Event;
use crate::identity::{Offset, PartitionId};
use crate::publish::VerifiedBatches;
use crate::rejection::Rejection;
use crate::request::{
    Answer, Fetch, FetchPartition, FetchRefusal, Fetched, FindOffset, OffsetQuery, Publish,
    Published, Request, RequestId, Response,
};
use crate::time::Monotonic;

impl Cluster {
    pub fn send(&mut self, broker: u32, request: Request) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.step(broker, Event::Request { id, request });
        id
    }

    pub fn answer(&mut self, broker: u32, id: RequestId) -> Option<Answer> {
        self.nodes.get_mut(&broker).unwrap().answers.remove(&id)
    }

    pub fn ask(&mut self, broker: u32, request: Request) -> Answer {
        let id = self.send(broker, request);
        self.run();
        self.answer(broker, id).unwrap()
    }

    /// One record of producer 7, epoch 0, on its way.
    pub fn send_publish(&mut self, broker: u32, to: PartitionId, sequence: i32) -> RequestId {
        self.send(broker, publish(to, sequence))
    }

    pub fn publish(&mut self, broker: u32, sequence: i32) -> Result<Published, Rejection> {
        match self.ask(broker, publish(orders(), sequence))? {
            Response::Published(published) => Ok(published),
            other => panic!("{other:?}"),
        }
    }

    pub fn published(
        &mut self,
        broker: u32,
        id: RequestId,
    ) -> Option<Result<Published, Rejection>> {
        let answer = self.answer(broker, id)?;
        Some(answer.map(|response| match response {
            Response::Published(published) => published,
            other => panic!("{other:?}"),
        }))
    }

    /// What a consumer gets from `offset` on.
    pub fn fetch(&mut self, broker: u32, offset: u64) -> Result<Fetched, FetchRefusal> {
        let id = self.send_fetch(broker, offset, None);
        self.run();
        Self::fetched(self.answer(broker, id).unwrap())
    }

    /// As [`Cluster::fetch`], for a consumer that stands in the zone of broker `near`.
    pub fn fetch_near(
        &mut self,
        broker: u32,
        near: u32,
        offset: u64,
    ) -> Result<Fetched, FetchRefusal> {
        let id = self.send_fetch(broker, offset, Some(near.to_string()));
        self.run();
        Self::fetched(self.answer(broker, id).unwrap())
    }

    /// Begins to wait for what comes at `offset`, for a consumer in the zone of that broker; it has no end by itself.
    pub fn wait_near(&mut self, broker: u32, offset: u64) -> RequestId {
        let zone = Some(broker.to_string());
        self.send(broker, fetch(offset, zone, Monotonic(u64::MAX)))
    }

    /// As [`Cluster::fetch`], if it needs no disk.
    pub fn try_fetch(&mut self, broker: u32, offset: u64) -> Option<Result<Fetched, FetchRefusal>> {
        let id = self.send_fetch(broker, offset, None);
        self.answer(broker, id).map(Self::fetched)
    }

    fn fetched(answer: Answer) -> Result<Fetched, FetchRefusal> {
        match answer.unwrap() {
            Response::Fetched(mut parts) => parts.remove(0).result,
            other => panic!("{other:?}"),
        }
    }

    fn send_fetch(&mut self, broker: u32, offset: u64, reader_zone: Option<String>) -> RequestId {
        self.send(broker, fetch(offset, reader_zone, Monotonic(0)))
    }

    pub fn latest(&mut self, broker: u32) -> Result<Offset, Rejection> {
        let find = Request::FindOffset(FindOffset {
            partition: orders(),
            by: OffsetQuery::Latest,
            leader_epoch: None,
        });
        match self.ask(broker, find)? {
            Response::OffsetFound(found) => Ok(found.offset.unwrap()),
            other => panic!("{other:?}"),
        }
    }
}

fn fetch(offset: u64, reader_zone: Option<String>, wait_until: Monotonic) -> Request {
    Request::Fetch(Fetch {
        partitions: std::vec![FetchPartition {
            partition: orders(),
            offset: Offset(offset),
            bytes_max: 1 << 20,
            leader_epoch: None,
            last_fetched_epoch: None,
        }],
        bytes_min: 0,
        bytes_max: 1 << 20,
        wait_until,
        reader_zone,
    })
}

pub fn publish(to: PartitionId, sequence: i32) -> Request {
    publish_as(7, to, sequence)
}

/// One record of that producer.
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
        batches: VerifiedBatches::own(batch),
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_refused: false,
        ignores_min_insync: false,
    })
}
