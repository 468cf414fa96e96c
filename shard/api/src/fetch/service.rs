//! Fetch: authorizes and routes the requested partitions, reads them from their owners and merges the responses.
//!
//! Invariants:
//! 1. The batches of a result total at most `bytes_max` and at most a sixteenth of the core's memory
//!    budget. Only the first non-empty partition may exceed this (KIP-74).
//! 2. No read starts while the response pool is full, and the result is charged to that pool.
//! 3. Read access is checked again after the wait, so a fetch returns no records once this core has
//!    applied a revocation.

mod offsets_topic;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::batches;
use corelog_engine::fetch_interest::{FetchInterest, PartitionResult};
use corelog_engine::ids::{BrokerId, CoreIndex, Offset, PartitionId};
use corelog_engine::metadata::Isolation;
use corelog_engine::partition::readers::ReaderId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Fetch, FetchPartition, FetchRejection, Fetched, Request};
use corelog_engine::tenant::TopicAccess;
use corelog_engine::time::Monotonic;
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::{sleep, timeout};

use crate::mesh::Owner;
use crate::reservation::{Pool, Reservation};
use crate::service::Service;
use crate::service::request_rules::ReadChecker;
use crate::service::routing::{RETRY_DELAY, RETRY_TIMEOUT_MS, Routing, is_retriable};
use crate::shard::{FetchWatcher, read_parked};

/// How long a [`Delivery::Decoded`] fetch waits for memory.
pub(crate) const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a waiting fetch checks that it is still authorized, in milliseconds.
const REVOCATION_CHECK_INTERVAL_MS: u64 = 1_000;

/// A throttled fetch may wait at least this long, in milliseconds, so that its client does not spin.
pub(crate) const THROTTLE_WAIT_MS_MIN: u64 = 500;

/// The record size that a fetch with a record limit assumes for its first read, in bytes.
const RECORD_BYTES_ASSUMED: usize = 256;

/// The smallest size limit of such a read, in bytes.
const FIRST_READ_BYTES_MIN: usize = 8 << 10;

/// How the adapter sends the records, which determines the memory that they need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The response references the fetched batches.
    ZeroCopy,
    /// The records are copied into another format, so they are in memory twice. If that memory does
    /// not become available in time, every partition fails with `Overloaded`.
    Decoded,
}

/// How a consumer is recognized in its next fetch, which then reads only the partitions that have changed.
#[derive(Clone, Copy, Debug)]
pub enum Consumer<'a> {
    /// The fetch is not repeated.
    Unknown,
    /// By its connection. Requires a routing that stays on this broker.
    Connection(&'a FetchWatcher),
    /// By a hash of its names. A collision only causes more reads.
    Session(u64),
}

/// The request-level parameters of a fetch.
#[derive(Debug)]
pub struct FetchParameters<'a> {
    /// The fetch completes once this many bytes are available.
    pub bytes_min: usize,
    /// Maximum total size of the batches.
    pub bytes_max: usize,
    /// The number of records that the caller will use at most. The result may have more.
    pub records_max: Option<usize>,
    /// When the fetch completes regardless of the available data.
    pub wait_until: Monotonic,
    /// The consumer's zone, if it can be redirected to a replica in that zone (KIP-392).
    pub client_zone: Option<&'a str>,
    /// The client, if it may be a member of a consumer group.
    pub reader: Option<ReaderId>,
    /// The position of the partition that is served first, modulo their number. Callers vary it so
    /// that a large partition cannot starve the others.
    pub rotation: usize,
    /// Which records are readable.
    pub isolation: Isolation,
    /// How the records are sent.
    pub delivery: Delivery,
    /// Where the partitions without new records are remembered.
    pub consumer: Consumer<'a>,
}

/// The merged responses of all cores.
pub struct FetchResult {
    /// One result per requested partition, in order.
    pub partitions: Vec<Result<Fetched, FetchRejection>>,
    /// Total size of the batches.
    pub bytes: usize,
    /// Must be held until the response is sent, however slowly the client reads.
    pub reservation: Reservation,
}

/// A requested partition that the principal may read.
#[derive(Clone, Copy)]
struct RoutedPartition {
    /// Its position in the request.
    index: usize,
    owner: Owner,
    entry: FetchPartition,
}

/// The position from which a group reads a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPosition {
    /// The partition.
    pub partition: PartitionId,
    /// An offset below the high watermark.
    pub offset: Offset,
    /// The records that the group receives.
    pub isolation: Isolation,
}

/// Reads of records by offset.
#[derive(Clone, Copy)]
pub struct Fetcher<'a> {
    service: &'a Service,
}

impl Service {
    /// Reads of records by offset.
    pub fn fetcher(&self) -> Fetcher<'_> {
        Fetcher { service: self }
    }
}

impl Fetcher<'_> {
    /// Reads from partitions, waiting for data if there is none. An entry that is already an error
    /// keeps its position, and any error ends the wait. If the egress quota does not admit the fetch,
    /// every partition fails with [`Rejection::Throttled`].
    pub async fn fetch(
        self,
        requested: &[Result<FetchPartition, Rejection>],
        parameters: &FetchParameters<'_>,
    ) -> FetchResult {
        let failed = |rejection| FetchResult {
            partitions: vec![Err(FetchRejection::from(rejection)); requested.len()],
            bytes: 0,
            reservation: Reservation::new(&self.service.shard.pools, Pool::Responses),
        };
        let now = self.service.shard.now().monotonic;
        let read = async |bytes_max: usize, may_wait| {
            // The quota can lower the size limit below the minimum, which the fetch would then never reach.
            let parameters = FetchParameters {
                bytes_min: parameters.bytes_min.min(bytes_max.div_ceil(2)),
                bytes_max: parameters.bytes_max.min(bytes_max),
                wait_until: if may_wait { parameters.wait_until } else { now },
                ..*parameters
            };
            let result = self.fetch_records(requested, parameters).await;
            let result = result.unwrap_or_else(|| failed(Rejection::Overloaded));
            let bytes = result.bytes;
            (result, bytes)
        };
        let deadline = parameters.wait_until.max(now.plus_ms(THROTTLE_WAIT_MS_MIN));
        self.service
            .meter
            .fetch(deadline, read)
            .await
            .unwrap_or_else(failed)
    }

    /// Reads little more than `records_max` records. Cores limit only bytes, and reading `bytes_max` would
    /// make a consumer with a backlog read, and pay for, the same batches in every request. The size limit is
    /// first assumed, then derived from the records that were read, and finally `bytes_max`.
    async fn fetch_records(
        self,
        requested: &[Result<FetchPartition, Rejection>],
        mut parameters: FetchParameters<'_>,
    ) -> Option<FetchResult> {
        let bytes_max = parameters.bytes_max;
        if let Some(records_max) = parameters.records_max {
            let assumed = records_max.saturating_mul(RECORD_BYTES_ASSUMED);
            parameters.bytes_max = assumed.max(FIRST_READ_BYTES_MIN);
            for _ in 0..2 {
                if parameters.bytes_max >= bytes_max {
                    break;
                }
                let result = self.fetch_within_budget(requested, &parameters).await?;
                let (records, has_more) = count_records(requested, &result, parameters.isolation);
                if records >= records_max || !has_more || result.bytes == 0 {
                    return Some(result);
                }
                let needed = (result.bytes / records.max(1)).saturating_mul(records_max);
                // The margin is for the last batch, which is returned only if all of it fits.
                parameters.bytes_max = needed.saturating_add(parameters.bytes_max.max(needed / 4));
            }
        }
        parameters.bytes_max = bytes_max;
        self.fetch_within_budget(requested, &parameters).await
    }

    /// Returns `None` if a wait for memory times out.
    async fn fetch_within_budget(
        self,
        requested: &[Result<FetchPartition, Rejection>],
        parameters: &FetchParameters<'_>,
    ) -> Option<FetchResult> {
        let shard = &self.service.shard;
        let reserve = |bytes| shard.pools.reserve(Pool::Responses, bytes);
        // Wait for memory before reading, because afterwards the memory is already in use.
        drop(match parameters.delivery {
            Delivery::ZeroCopy => reserve(1).await,
            Delivery::Decoded => timeout(RESERVE_TIMEOUT, reserve(1)).await?,
        });
        let retry_until = self
            .service
            .retries()
            .then(|| shard.now().monotonic.plus_ms(RETRY_TIMEOUT_MS));
        let has_no_leader = |result: &Result<Fetched, FetchRejection>| {
            result
                .as_ref()
                .is_err_and(|error| is_retriable(error.rejection))
        };
        let partitions = loop {
            let results = self.fetch_once(requested, parameters).await;
            let may_retry = retry_until.is_some_and(|until| shard.now().monotonic < until);
            // A partition without a leader must not delay the results of the others, so all of them have to fail.
            if !may_retry || results.is_empty() || !results.iter().all(has_no_leader) {
                break results;
            }
            sleep(RETRY_DELAY).await;
        };
        let batches = partitions
            .iter()
            .flatten()
            .flat_map(|fetched| &fetched.batches);
        let bytes: usize = batches.map(Bytes::len).sum();
        let reservation = match parameters.delivery {
            Delivery::ZeroCopy => Reservation::charged(&shard.pools, Pool::Responses, bytes),
            Delivery::Decoded => timeout(RESERVE_TIMEOUT, reserve(2 * bytes)).await?,
        };
        Some(FetchResult {
            partitions,
            bytes,
            reservation,
        })
    }

    async fn fetch_once(
        self,
        requested: &[Result<FetchPartition, Rejection>],
        parameters: &FetchParameters<'_>,
    ) -> Vec<Result<Fetched, FetchRejection>> {
        let mut results = vec![Err(FetchRejection::from(Rejection::NotLeader)); requested.len()];
        let mut wait_until = parameters.wait_until;
        let mut routed = Vec::with_capacity(requested.len());
        let mut read_checker = ReadChecker::default();
        let first = parameters.rotation % requested.len().max(1);
        for index in (first..requested.len()).chain(0..first) {
            let route = match requested[index] {
                Ok(entry) => {
                    let allowed = read_checker.check(self.service, entry.partition).await;
                    allowed.and_then(|()| Ok((self.service.find_owner(entry.partition)?, entry)))
                }
                Err(rejection) => Err(rejection),
            };
            match route {
                Ok((owner, entry)) => routed.push(RoutedPartition {
                    index,
                    owner,
                    entry,
                }),
                Err(rejection) => {
                    results[index] = Err(FetchRejection::from(rejection));
                    // The client must act on the error, for example by finding the new leader, so it does not wait.
                    wait_until = self.service.shard.now().monotonic;
                }
            }
        }
        let whole = Fetch {
            partitions: routed.iter().map(|partition| partition.entry).collect(),
            bytes_min: parameters
                .bytes_min
                .min(self.service.shard.response_bytes_max() / 2),
            bytes_max: parameters
                .bytes_max
                .min(self.service.shard.response_bytes_max()),
            wait_until,
            client_zone: parameters.client_zone.map(str::to_owned),
            isolation: parameters.isolation,
            reader: parameters.reader,
            watcher: None,
            session: None,
        };
        let owners = Vec::from_iter(routed.iter().map(|partition| partition.owner));
        let revoked = || self.until_revoked(&routed, wait_until);
        let (watched, session) = match parameters.consumer {
            Consumer::Connection(watcher) => (
                self.service
                    .shard
                    .read_watched(watcher, &whole, &owners, revoked())
                    .await,
                None,
            ),
            Consumer::Session(session) => (None, Some(session)),
            Consumer::Unknown => (None, None),
        };
        let parts = match watched {
            Some(parts) => parts,
            None => {
                self.read_from_owners(&whole, owners, session, revoked())
                    .await
            }
        };
        let mut read_checker = ReadChecker::default();
        for (RoutedPartition { index, entry, .. }, mut result) in routed.into_iter().zip(parts) {
            // The principal may have lost its access while the fetch was waiting (invariant 3).
            if self.service.is_revocable()
                && let Err(rejection) = read_checker.check(self.service, entry.partition).await
            {
                result = Err(FetchRejection::from(rejection));
            }
            results[index] = result;
        }
        results
    }

    /// Sends the fetch to the owners of its partitions. If it has a session, one core of each broker stands in for the others.
    async fn read_from_owners(
        self,
        fetch: &Fetch,
        mut owners: Vec<Owner>,
        session: Option<u64>,
        interrupted: impl Future<Output = ()>,
    ) -> Vec<PartitionResult> {
        let shard = &self.service.shard;
        let merged = session
            .map(|_| self.merge_cores(&mut owners))
            .unwrap_or_default();
        // A fetch that spans the cluster may read more than it returns, or one busy partition would get a tiny share.
        let read_bytes_max = match self.service.routing {
            Routing::Broker | Routing::VirtualNode(_) => fetch.bytes_max,
            Routing::Cluster | Routing::ClusterWithoutRetries => {
                self.service.shard.response_bytes_max()
            }
        };
        let send = |owner, part| {
            let session = if merged.contains(&owner) {
                session
            } else {
                None
            };
            shard.send_to_owner(
                owner,
                Request::Fetch(Fetch { session, ..part }),
                self.service.principal(),
            )
        };
        read_parked(shard, fetch, &owners, read_bytes_max, send, interrupted).await
    }

    /// Replaces the owners on each broker with one core, if a session is useful there. Returns those cores.
    fn merge_cores(self, owners: &mut [Owner]) -> Vec<Owner> {
        let mut brokers: BTreeMap<BrokerId, Vec<CoreIndex>> = BTreeMap::new();
        for owner in owners.iter() {
            brokers.entry(owner.broker).or_default().push(owner.core);
        }
        brokers.retain(|_, cores| FetchInterest::is_useful(cores));
        let shard = &self.service.shard;
        let mut merged = Vec::new();
        for (broker, cores) in brokers {
            // The choice must not depend on the order of the partitions, which rotates.
            let lowest = if broker != shard.settings().broker {
                cores.into_iter().min()
            } else {
                None
            };
            let core = lowest.unwrap_or(shard.core());
            owners
                .iter_mut()
                .filter(|owner| owner.broker == broker)
                .for_each(|owner| owner.core = core);
            merged.push(Owner { broker, core });
        }
        merged
    }

    /// Completes if the principal loses read access to a requested topic well before `wait_until`.
    async fn until_revoked(self, routed: &[RoutedPartition], wait_until: Monotonic) {
        while self.service.is_revocable()
            && wait_until.ms_since(self.service.shard.now().monotonic)
                > REVOCATION_CHECK_INTERVAL_MS
        {
            sleep(Duration::from_millis(REVOCATION_CHECK_INTERVAL_MS)).await;
            let mut previous = None;
            for topic in routed
                .iter()
                .map(|partition| partition.entry.partition.topic)
            {
                if previous.replace(topic) != Some(topic) {
                    consume_budget().await;
                    if !self.service.permits_topic(TopicAccess::Read, topic) {
                        return;
                    }
                }
            }
        }
        std::future::pending().await
    }
}

/// Counts the visible records from the requested offsets on. Also returns whether any partition has
/// readable offsets after its last batch.
fn count_records(
    requested: &[Result<FetchPartition, Rejection>],
    result: &FetchResult,
    isolation: Isolation,
) -> (usize, bool) {
    let mut records = 0_usize;
    let mut has_more = false;
    for (entry, fetched) in requested.iter().zip(&result.partitions) {
        let (Ok(entry), Ok(fetched)) = (entry, fetched) else {
            continue;
        };
        let start = entry.offset.max(fetched.log_start_offset);
        let mut next = start.get();
        let mut visibility = fetched.visibility();
        for (header, batch) in fetched.batches.iter().cloned().flat_map(batches).flatten() {
            let end = u64::try_from(header.next_offset()).unwrap_or(0).max(next);
            if visibility.is_visible(&header, &batch) {
                let count = u64::try_from(header.record_count).unwrap_or(0);
                // The first batch can start before the requested offset, and a compacted batch has unused offsets.
                records = records.saturating_add(count.min(end - next) as usize);
            }
            next = end;
        }
        has_more |= next < fetched.readable_end(isolation).get();
    }
    (records, has_more)
}
