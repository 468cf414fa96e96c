//! `POST /v1/topics/{topic}/messages:search`. A page is a series of ordinary fetches, which authorize and charge it.
//!
//! Invariants:
//! 1. A page starts no step after [`PAGE_MS`] or [`STEPS_MAX`], or once its reader is full.
//! 2. While it waits for a fetch, a page holds at most [`HELD_BYTES_MAX`] of messages, and none of their batches.

use std::time::Duration;

use bytes::Bytes;
use corelog_batch::batches;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::metadata::{Isolation, OffsetQuery};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{FetchPartition, FindOffset};
use corelog_engine::tenant::TopicAccess;
use corelog_net::http::search::{Scan, Search, SearchPage, Step, validate_search};
use corelog_net::http::{HttpResponse, MessageReader, Problem};
use corelog_runtime::sleep;
use corelog_runtime::tenants::consume_budget;

use super::decoder::BatchDecoder;
use crate::counters::Counter;
use crate::fetch::service::{Consumer, Delivery, FetchParameters};
use crate::http::context::{RequestContext, entry_work, offload_if_large};
use crate::payloads;
use crate::reservation::{Pool, Reservation};

/// The time after which a page ends, in milliseconds.
const PAGE_MS: u64 = 1_000;

/// Maximum number of lookups and fetches per page.
const STEPS_MAX: usize = 512;

/// The size of the first fetch of a page. Later ones double, so a page that fills early pays for little that it does not use.
const READ_BYTES_MIN: usize = 64 << 10;
const READ_BYTES_MAX: usize = 1 << 20;

/// A page ends once its messages have this size in JSON, so that waiting searches cannot fill the response pool.
const HELD_BYTES_MAX: usize = 128 << 10;

/// How long a fetch waits for the object store, in milliseconds.
const READ_WAIT_MS: u64 = 2_000;

/// The pause after a failed step, which keeps a client from spinning.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// One page of a search.
pub(crate) struct Found {
    pub page: SearchPage,
    /// The approximate size of the messages in JSON.
    pub json_bytes: usize,
    /// The memory of the messages and their JSON.
    pub reservation: Reservation,
}

pub(crate) async fn search_messages(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let topics = context.service.topics();
    topics.read_for(TopicAccess::Read, topic, |_| ())?;
    let search = context.parse(validate_search).await?;
    context.reserve_entries(search.entries()).await?;
    context.body_reservation = None;
    let Found {
        mut page,
        json_bytes,
        reservation,
    } = read_page(context, topic, &search).await?;
    payloads::http::link(context, &mut page.messages).await;
    context.response_reservation = Some(reservation);
    let work = json_bytes + entry_work(page.messages.len());
    let encode = move || HttpResponse::json_with_capacity(200, &page, json_bytes);
    Ok(offload_if_large(&context.service, work, encode).await)
}

/// Reads the page that starts at the cursor of `search`.
pub(crate) async fn read_page(
    context: &RequestContext,
    topic: &str,
    search: &Search,
) -> Result<Found, Problem> {
    let topics = context.service.topics();
    let mut page = PageReader {
        context,
        topic,
        scan: topics.read_for(TopicAccess::Read, topic, |topic| Scan::new(search, topic))??,
        reader: search.reader(),
        reservation: Reservation::new(&context.shard.pools, Pool::Responses),
        read_bytes: READ_BYTES_MIN,
    };
    page.fill().await?;
    let scanned = page.reader.scanned();
    let json_bytes = page.reader.json_bytes();
    let counters = &context.shard.counters;
    counters.add(Counter::SearchedBytes, scanned.bytes);
    // A revocation or a deletion fails the request instead of a partition.
    topics.read_for(TopicAccess::Read, topic, |_| ())?;
    let found = Found {
        page: page.scan.finish(page.reader.into_messages(), scanned),
        json_bytes,
        reservation: page.reservation,
    };
    counters.add(Counter::SearchSkip, found.page.errors.len() as u64);
    Ok(found)
}

struct PageReader<'a> {
    context: &'a RequestContext,
    topic: &'a str,
    scan: Scan<'a>,
    reader: MessageReader,
    /// The memory of the reader's messages.
    reservation: Reservation,
    /// The size limit of the next fetch.
    read_bytes: usize,
}

impl PageReader<'_> {
    /// Performs the steps of the page (invariant 1). Fails if a quota or the memory budget admits no read at all.
    async fn fill(&mut self) -> Result<(), Rejection> {
        let shard = &self.context.shard;
        let now = || shard.now().monotonic;
        let deadline = now().plus_ms(PAGE_MS);
        for _ in 0..STEPS_MAX {
            consume_budget().await;
            let Some((partition, step)) = self.scan.next_step(&mut self.reader) else {
                break;
            };
            let started_at = now();
            let result = match step {
                Step::LookUp(queries) => {
                    let offsets = self.look_up(partition, &queries).await;
                    offsets.and_then(|offsets| self.scan.enter(&offsets))
                }
                Step::Read(offset, isolation) => self.read(partition, offset, isolation).await,
            };
            match result {
                Ok(()) if !self.is_full() && now() < deadline => continue,
                Ok(()) => {}
                Err(rejection) if is_backpressure(rejection) => {
                    if self.reader.scanned().bytes == 0 {
                        return Err(rejection);
                    }
                }
                Err(rejection) => {
                    sleep(RETRY_DELAY).await;
                    if !self.scan.should_retry(now().ms_since(started_at)) {
                        self.skip_tier(partition, rejection).await;
                    }
                }
            }
            break;
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.reader.is_full() || self.reader.json_bytes() > HELD_BYTES_MAX
    }

    async fn look_up(
        &self,
        partition: PartitionId,
        queries: &[(OffsetQuery, Isolation)],
    ) -> Result<Vec<Option<Offset>>, Rejection> {
        let lookups = queries.iter().map(|&(query, isolation)| {
            Ok(FindOffset {
                partition,
                query,
                leader_epoch: None,
                isolation,
                reader: None,
            })
        });
        let results = self.context.service.partitions().call_each(lookups).await;
        results.into_iter().map(|found| Ok(found?.offset)).collect()
    }

    /// Gives up on the remote tier if the search is there, and otherwise on the partition.
    async fn skip_tier(&mut self, partition: PartitionId, rejection: Rejection) {
        let query = (OffsetQuery::EarliestLocal, Isolation::ReadUncommitted);
        let mut offsets = self.look_up(partition, &[query]).await.unwrap_or_default();
        self.scan.skip(rejection, offsets.pop().flatten());
    }

    /// Fetches once and compares the records. Fails unless the search advances or the page fills.
    async fn read(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        isolation: Isolation,
    ) -> Result<(), Rejection> {
        let service = &self.context.service;
        let requested = [Ok(FetchPartition {
            partition,
            offset,
            bytes_max: self.read_bytes,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        })];
        let parameters = FetchParameters {
            consumer: Consumer::Unknown,
            bytes_min: 1,
            bytes_max: self.read_bytes,
            records_max: None,
            wait_until: self.context.shard.now().monotonic.plus_ms(READ_WAIT_MS),
            client_zone: None,
            rotation: 0,
            isolation,
            delivery: Delivery::Decoded,
            reader: None,
        };
        self.read_bytes = READ_BYTES_MAX.min(2 * self.read_bytes);
        let mut result = service.fetcher().fetch(&requested, &parameters).await;
        let fetched = match result.partitions.pop().ok_or(Rejection::NotLeader)? {
            Ok(fetched) => fetched,
            Err(error) => {
                let retained = error.log_start_offset.filter(|start| *start > offset);
                self.scan.advance(retained.ok_or(error.rejection)?);
                return Ok(());
            }
        };

        let mut reader = std::mem::take(&mut self.reader);
        let earlier_messages = reader.messages_mut().len();
        let mut next = offset;
        reader.set_visibility(fetched.visibility());
        let mut decoder = BatchDecoder::new(service, reader, result.reservation);
        let decoded = decoder
            .read(self.topic, partition, &mut next, fetched.batches.clone())
            .await;
        (self.reader, self.reservation) = decoder.into_parts();
        if !self.is_full() {
            // Invariant 2.
            for message in &mut self.reader.messages_mut()[earlier_messages..] {
                message.detach();
            }
            self.reservation.resize(2 * self.reader.json_bytes());
        }
        if next > offset {
            self.scan.advance(next);
        }
        match decoded {
            Ok(()) if next > offset || self.is_full() => Ok(()),
            Ok(()) => Err(Rejection::RequestTimedOut),
            Err((rejection, _)) if is_backpressure(rejection) => Err(rejection),
            Err((rejection, _)) => {
                self.scan
                    .skip(rejection, end_of_batch(fetched.batches, next));
                // The batch may have failed after a long decompression.
                let count = self.reader.messages_mut().len();
                self.reader.close_at(count);
                Ok(())
            }
        }
    }
}

/// Whether a step was refused for now, rather than failed.
fn is_backpressure(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::Throttled(_) | Rejection::QuotaExceeded(_) | Rejection::Overloaded
    )
}

/// The offset after the batch that contains `offset`.
fn end_of_batch(regions: Vec<Bytes>, offset: Offset) -> Option<Offset> {
    let valid = regions.into_iter().flat_map(batches).map_while(Result::ok);
    valid
        .filter_map(|(header, _)| Offset::from_wire(header.next_offset()))
        .find(|end| *end > offset)
}
