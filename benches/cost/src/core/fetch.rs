//! Fetch requests, as in `shard/api/src/fetch/service.rs`. Each has one topic.

use bytes::Bytes;
use corelog_engine::catalog::resolve_partition;
use corelog_engine::fetch_interest::{FetchInterest, Next, PartitionResult};
use corelog_engine::ids::CoreIndex;
use corelog_engine::request::{
    Change, Fetch, FetchPartition, RequestId, RequestResult, Response, WatcherId,
};
use corelog_engine::tenant::TopicAccess;
use corelog_engine::time::Monotonic;
use corelog_net::kafka::fetch::{
    FetchOptions, FetchResponseBuilder, RequestedPartition, partition_data, requested_partitions,
};
use corelog_wire::frame::{RequestHeader, encode_response};
use corelog_wire::{DecodeLimits, FetchRequest, Message as _, Reader};

use super::{CORE_SHIFT, Core, Message, Output, Timer};
use crate::clients::Connection;

/// The connection of a consumer.
pub struct Consumer {
    interest: FetchInterest,
    fetch: Option<PendingFetch>,
}

struct PendingFetch {
    connection: Connection,
    correlation_id: i32,
    version: i16,
    options: FetchOptions,
    requested: Vec<RequestedPartition>,
    deadline: Monotonic,
    /// Whether the only core of its partitions serves it, without watches.
    is_parked: bool,
    reads_in_flight: usize,
}

impl Consumer {
    pub fn is_due(&self, now: Monotonic) -> bool {
        self.fetch
            .as_ref()
            .is_some_and(|fetch| fetch.reads_in_flight == 0 && fetch.deadline <= now)
    }
}

impl PendingFetch {
    fn respond(self, results: impl Iterator<Item = PartitionResult>) -> Output {
        let mut response = FetchResponseBuilder::new(0);
        for (entry, result) in self.requested.iter().zip(results) {
            let data = partition_data(entry.index, result.unwrap(), &self.options, self.version);
            response.add(&entry.topic, data, None);
        }
        let encoded = encode_response(self.correlation_id, self.version, &response.finish());
        Output::Response(self.connection, encoded.unwrap())
    }
}

impl Core {
    pub(super) fn on_fetch(
        &mut self,
        connection: Connection,
        header: &RequestHeader,
        body: Bytes,
        out: &mut Vec<Output>,
    ) {
        let client = connection.client;
        let version = header.version;
        let request =
            FetchRequest::read_body(&mut Reader::new(body, DecodeLimits::REQUEST), version)
                .unwrap();
        let options = FetchOptions::from_request(&request);
        let requested = requested_partitions(&request, version);
        let partitions =
            Vec::from_iter(requested.iter().map(|entry| {
                FetchPartition {
                    partition: resolve_partition(
                        self.topic(TopicAccess::Read, &entry.topic),
                        entry.index,
                    )
                    .unwrap(),
                    offset: entry.offset.unwrap(),
                    bytes_max: entry.bytes_max,
                    leader_epoch: entry.leader_epoch,
                    last_fetched_epoch: entry.last_fetched_epoch,
                    skips_deleted: false,
                }
            }));
        let cores = Vec::from_iter(partitions.iter().map(|entry| self.owner(entry.partition)));
        let deadline = self.now.monotonic.plus_ms(options.wait_ms);
        let is_parked = !FetchInterest::is_useful(&cores);
        let fetch = Fetch {
            partitions,
            bytes_min: options.bytes_min,
            bytes_max: options.bytes_max,
            wait_until: deadline,
            client_zone: None,
            isolation: options.isolation,
            reader: None,
            session: None,
            watcher: None,
        };
        let id = WatcherId {
            core: self.index,
            number: client.into(),
        };
        let consumer = self.consumers.entry(client).or_insert_with(|| Consumer {
            interest: FetchInterest::new(id, 1),
            fetch: None,
        });
        consumer.fetch = Some(PendingFetch {
            connection,
            correlation_id: header.correlation_id,
            version,
            options,
            requested,
            deadline,
            is_parked,
            reads_in_flight: usize::from(is_parked),
        });
        if is_parked {
            return self.send_read(client, cores[0], fetch, out);
        }
        assert!(consumer.interest.begin(fetch, &cores));
        out.push(Output::Timer(deadline, Timer::FetchDeadline(client)));
        self.advance_fetch(client, out);
    }

    fn send_read(&mut self, client: u32, core: CoreIndex, fetch: Fetch, out: &mut Vec<Output>) {
        let id = RequestId(u64::from(self.index.get()) << CORE_SHIFT | u64::from(client));
        self.send(core, Message::Read(id, fetch), out);
    }

    fn advance_fetch(&mut self, client: u32, out: &mut Vec<Output>) {
        let Consumer { interest, fetch } = self.consumers.get_mut(&client).unwrap();
        match interest.next(self.now.monotonic) {
            Next::Read(reads) => {
                fetch.as_mut().unwrap().reads_in_flight = reads.len();
                for (core, read) in reads {
                    self.send_read(client, core, read, out);
                }
            }
            // No change is lost here, so the watches need not be renewed before the deadline.
            Next::Wait(_) => {}
            Next::Respond => out.push(fetch.take().unwrap().respond(interest.finish())),
            Next::Park => panic!("a partition cannot be watched"),
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        client: u32,
        core: CoreIndex,
        response: RequestResult,
        out: &mut Vec<Output>,
    ) {
        let Consumer { interest, fetch } = self.consumers.get_mut(&client).unwrap();
        if let Some(parked) = fetch.take_if(|fetch| fetch.is_parked) {
            let Ok(Response::Fetched(parts)) = response else {
                panic!("a fetch has the response {response:?}");
            };
            return out.push(parked.respond(parts.into_iter().map(|part| part.result)));
        }
        interest.on_response(core, response);
        let fetch = fetch.as_mut().unwrap();
        fetch.reads_in_flight -= 1;
        if fetch.reads_in_flight == 0 {
            self.advance_fetch(client, out);
        }
    }

    pub(super) fn on_changes(&mut self, client: u32, changes: &[Change], out: &mut Vec<Output>) {
        if self
            .consumers
            .get_mut(&client)
            .unwrap()
            .interest
            .on_changes(changes)
        {
            self.advance_fetch(client, out);
        }
    }

    pub(super) fn on_fetch_deadline(&mut self, client: u32, out: &mut Vec<Output>) {
        if self.consumers[&client].is_due(self.now.monotonic) {
            self.advance_fetch(client, out);
        }
    }
}
