//! Copies the records of the partitions that one source broker leads.
//!
//! The partitions that have caught up share one fetch. Each partition that lags has fetches of its own ([`Readahead`]). Responses
//! are converted in the order of their requests, while the previous ones are appended. After any error, a partition starts again
//! at the log end offset of its mirror, and first checks that the source has the mirror's last record.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_batch::headers::{self, OBJECT};
use corelog_batch::payload::PayloadRef;
use corelog_client::core::StoredPayload;
use corelog_client::tokio::Payloads;
use corelog_client::wire::{AppendMirrorPartition, AppendMirrorRequest, FetchPartitionData, Uuid};
use futures_util::future::{join_all, try_join_all};
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, FETCH_WAIT_MS, Isolation, Read, Responses, SAMPLE_BYTES, check};
use crate::conversion::{Converter, Copies, Fetched, Fingerprint};
use crate::error::MirrorError;
use crate::readahead::{FETCHES_MAX, Readahead};
use crate::{Mirror, Pair, PartitionKey, Plan, topics};

/// The size limit of one partition in a fetch, in bytes. A broker reads no more from its disk.
const PARTITION_BYTES_MAX: i32 = 2 << 20;
/// A partition's conversion stops after this many bytes, and no further response is converted before the next append. Message ids
/// can multiply the size of small records.
const CONVERTED_BYTES_MAX: usize = 32 << 20;
/// The size of an append request and of one partition in it, in bytes. A larger batch is sent alone.
const APPEND_BYTES_MAX: usize = 4 << 20;
/// The broker's limits on the offsets and the batches of one append.
const APPEND_OFFSETS_MAX: i64 = i32::MAX as i64;
const APPEND_BATCHES_MAX: usize = 1_024;
/// The most partitions in one request. A broker limits the length of arrays.
const REQUEST_PARTITIONS_MAX: usize = 10_000;
const APPEND_TIMEOUT_MS: i32 = 15_000;
/// The payloads that one partition copies concurrently, and their total size in bytes. A larger one is copied alone.
const PAYLOADS_MAX: usize = 32;
const PAYLOAD_BYTES_MAX: u64 = 64 << 20;
/// No further partition copies payloads after this long, so that the others proceed and no upload session expires.
const PAYLOAD_TIME_MAX: Duration = Duration::from_secs(2);
/// The steps in which the last record of a mirror is searched from its end, in offsets. Placeholders may follow that record.
pub const SAMPLE_STEPS: [i64; 5] = [1, 1, 2, 16, 1_024];
const IDLE_DELAY: Duration = Duration::from_millis(100);

/// A partition that is being copied.
#[derive(Debug)]
struct Progress {
    source_id: Uuid,
    target_id: Uuid,
    /// Whether the source may have removed any record.
    is_compacted: bool,
    /// The next offset to convert.
    position: i64,
    /// A record of the mirror that the source must confirm.
    unconfirmed: Option<Fingerprint>,
    /// Whether the last response had more payloads than were copied.
    has_payload_backlog: bool,
    readahead: Readahead,
    /// The round of the plan with which the partition started. The responses to earlier requests are ignored.
    round: u64,
    /// The number of the last request for this partition.
    last_request: usize,
}

impl Progress {
    /// The first offset that is needed and that the source has not deleted.
    fn needed_offset(&self, plan: &Plan, key: &PartitionKey) -> i64 {
        let source = plan
            .pairs
            .get(&key.topic)
            .and_then(|pair| pair.source.partition(key.partition));
        let offset = self
            .unconfirmed
            .map_or(self.position, |fingerprint| fingerprint.offset);
        offset.max(source.map_or(0, |partition| partition.log.log_start_offset))
    }
}

/// A fetch in flight, which is canceled on drop.
struct Request {
    reads: Vec<Read>,
    round: u64,
    /// Whether it is the fetch of the partitions that have caught up.
    is_shared: bool,
    /// Whether its offset is an estimate.
    is_estimate: bool,
    response: JoinHandle<Result<Responses, MirrorError>>,
}

impl Drop for Request {
    fn drop(&mut self) {
        self.response.abort();
    }
}

/// Batches for one partition of the target.
#[derive(Debug)]
pub struct Append {
    pub key: PartitionKey,
    pub source_id: Uuid,
    pub leader: String,
    pub converted: Converter,
}

/// The task of one source broker.
pub struct Copier {
    mirror: Rc<Mirror>,
    leader: String,
    partitions: BTreeMap<PartitionKey, Progress>,
    /// The partitions that have failed, and the first round whose plan was described after that.
    failed: BTreeMap<PartitionKey, u64>,
    requests: VecDeque<Request>,
    /// The number of requests so far.
    sent: usize,
    /// The position, among the partitions that have caught up, at which their next fetch starts.
    next_shared: usize,
    /// Whether the converted records include a payload.
    has_payloads: bool,
}

impl Copier {
    pub fn new(mirror: Rc<Mirror>, leader: String) -> Self {
        Self {
            mirror,
            leader,
            partitions: BTreeMap::new(),
            failed: BTreeMap::new(),
            requests: VecDeque::new(),
            sent: 0,
            next_shared: 0,
            has_payloads: false,
        }
    }

    /// Runs until the broker leads no mirrored partition.
    pub async fn run(mut self) {
        let mirror = self.mirror.clone();
        let leader = self.leader.clone();
        let payloads = (
            mirror.source.payloads().await,
            mirror.target.payloads().await,
        );
        let mut appends = Vec::<Append>::new();
        let mut round = 0;
        loop {
            let plan = mirror.plan();
            if std::mem::replace(&mut round, plan.round) != plan.round && !self.assign(&plan).await
            {
                return;
            }
            let confirm_and_append = async {
                let names = appends.iter().map(|next| next.key.topic.as_str());
                let unconfirmed = topics::unconfirmed(&mirror, &plan, &leader, names).await;
                let unconfirmed = BTreeSet::from_iter(unconfirmed.into_iter().map(String::from));
                let held = appends.extract_if(.., |next| unconfirmed.contains(&next.key.topic));
                let held = Vec::from_iter(held.map(|next| next.key));
                (held, append(&mirror.target, &appends).await)
            };
            let (mut fetched, (held, appended)) =
                tokio::join!(self.fetch(&plan, &payloads), confirm_and_append);
            for key in held {
                fetched.retain(|next| next.key != key);
                let waiting = "waiting until the mirror has the partitioner of its source";
                self.track::<()>(&key, Err(MirrorError::new(waiting)));
            }
            for (append, result) in appends.iter().zip(appended) {
                if result.is_ok() {
                    mirror.metrics.count(&append.key.topic, &append.converted);
                } else {
                    fetched.retain(|next| next.key != append.key);
                }
                self.track(&append.key, result);
            }
            appends = fetched;
        }
    }

    /// Stops a partition after an error.
    fn track<T>(&mut self, key: &PartitionKey, result: Result<T, MirrorError>) -> Option<T> {
        if result.is_err() {
            self.partitions.remove(key);
            self.failed
                .insert(key.clone(), self.mirror.plan().round + 2);
        }
        self.mirror.track(&subject(key), result)
    }

    /// Follows a new plan. Returns false if it has no partition for this broker.
    async fn assign(&mut self, plan: &Plan) -> bool {
        self.failed.retain(|_, round| *round > plan.round);
        let mut previous = std::mem::take(&mut self.partitions);
        let mut reads = Vec::new();
        let mut is_needed = false;
        let mut starts = BTreeMap::new();
        // A new mirror first needs the slot map of its partitions, and every mirror the partitioner of its source.
        let is_ready = |Pair { source, target }: &Pair| {
            let has_slots = source.slot_version == target.slot_version
                || source.partitions.len() > target.partitions.len();
            has_slots && source.key_placement == target.key_placement
        };
        for (name, pair) in plan.pairs.iter().filter(|(_, pair)| is_ready(pair)) {
            for index in 0..pair.source.partitions.len() as i32 {
                let source = pair.source.partition(index);
                let Some(source) = source.filter(|partition| partition.leader == self.leader)
                else {
                    continue;
                };
                is_needed = true;
                let key = PartitionKey::new(name, index);
                if self.failed.contains_key(&key) {
                    continue;
                }
                let Some(target) = pair.target.partition(index) else {
                    continue;
                };
                let end = target.log.log_end_offset;
                let source_end = source.log.high_watermark;
                if let Some(progress) = previous.remove(&key)
                    && (progress.source_id, progress.target_id) == (pair.source.id, pair.target.id)
                {
                    self.partitions.insert(key, progress);
                    continue;
                }
                // A failover could still remove the uncommitted records.
                if end > target.log.high_watermark {
                    continue;
                }
                if end > source_end {
                    let cause = format!("it ends at offset {end}, but the source at {source_end}");
                    self.track::<()>(&key, Err(diverged(&cause)));
                    continue;
                }
                let start = target.log.log_start_offset.max(source.log.log_start_offset);
                if start < end {
                    starts.insert(key.clone(), start);
                    reads.push(Read {
                        key: key.clone(),
                        topic_id: pair.target.id,
                        leader: target.leader.clone(),
                        offset: end,
                        bytes_max: SAMPLE_BYTES,
                    });
                }
                let progress = Progress {
                    source_id: pair.source.id,
                    target_id: pair.target.id,
                    is_compacted: pair
                        .source
                        .setting("cleanup.policy")
                        .is_some_and(|policy| policy.contains("compact")),
                    position: end,
                    unconfirmed: None,
                    has_payload_backlog: false,
                    readahead: Readahead::new(),
                    round: plan.round,
                    last_request: 0,
                };
                self.partitions.insert(key, progress);
            }
        }
        for step in SAMPLE_STEPS {
            reads.retain_mut(|read| {
                let earlier = (read.offset - step).max(starts[&read.key]);
                std::mem::replace(&mut read.offset, earlier) > earlier
            });
            reads = self.sample(reads).await;
        }
        is_needed
    }

    /// Finds the records that the source must confirm. Returns the reads that have found only placeholders.
    async fn sample(&mut self, mut reads: Vec<Read>) -> Vec<Read> {
        let target = &self.mirror.target;
        let mut samples = target
            .sample(reads.clone(), Isolation::Committed, last_record)
            .await;
        reads.retain(|Read { key, .. }| {
            let sample = match &mut samples {
                Ok(samples) => samples.remove(key),
                Err(failure) => Some(Err(failure.clone())),
            };
            let missing = || {
                Err(MirrorError::new(
                    "failed to read the last record of the mirror",
                ))
            };
            match (sample.unwrap_or_else(missing), self.partitions.get_mut(key)) {
                (Ok(sample), Some(progress)) => {
                    progress.unconfirmed =
                        sample.filter(|fingerprint| fingerprint.offset < progress.position);
                    sample.is_none()
                }
                (result, _) => self.track(key, result).is_some(),
            }
        });
        reads
    }

    /// Sends the fetches for which the window has room. The lagging partitions take turns.
    fn send_fetches(&mut self, plan: &Plan) {
        let has_shared = self.requests.iter().any(|request| request.is_shared);
        while self.requests.len() < FETCHES_MAX + usize::from(has_shared) {
            let lagging = self.partitions.iter().filter_map(|(key, progress)| {
                let offset = progress
                    .readahead
                    .next_offset(progress.needed_offset(plan, key))?;
                Some((progress.last_request, key, offset))
            });
            let Some((_, key, offset)) = lagging.min() else {
                break;
            };
            self.send(plan, vec![(key.clone(), offset)], false);
        }
        if has_shared {
            return;
        }
        let mut offsets = Vec::from_iter(self.partitions.iter().filter_map(|(key, progress)| {
            let offset = progress.needed_offset(plan, key);
            let has_caught_up =
                progress.readahead.is_idle() && progress.readahead.next_offset(offset).is_none();
            has_caught_up.then(|| (key.clone(), offset))
        }));
        if let Some(first) = self.next_shared.checked_rem(offsets.len()) {
            offsets.rotate_left(first);
            // The first omitted partition leads the next fetch, and otherwise the second one does.
            let is_complete = offsets.len() <= REQUEST_PARTITIONS_MAX;
            self.next_shared = first
                + if is_complete {
                    1
                } else {
                    REQUEST_PARTITIONS_MAX
                };
            offsets.truncate(REQUEST_PARTITIONS_MAX);
            self.send(plan, offsets, true);
        }
    }

    fn send(&mut self, plan: &Plan, offsets: Vec<(PartitionKey, i64)>, is_shared: bool) {
        self.sent = self.sent.wrapping_add(1);
        let mut reads = Vec::new();
        let mut is_estimate = false;
        for (key, offset) in offsets {
            let Some(progress) = self.partitions.get_mut(&key) else {
                continue;
            };
            is_estimate |= !progress.readahead.is_idle();
            progress.readahead.on_sent(offset);
            progress.last_request = self.sent;
            reads.push(Read {
                key,
                topic_id: progress.source_id,
                leader: self.leader.clone(),
                offset,
                bytes_max: if progress.has_payload_backlog {
                    SAMPLE_BYTES
                } else {
                    PARTITION_BYTES_MAX
                },
            });
        }
        // A fetch that waits for new records would hold up the responses behind it.
        let wait_ms = if is_shared && !self.requests.is_empty() {
            0
        } else {
            FETCH_WAIT_MS
        };
        let mirror = self.mirror.clone();
        let sent = reads.clone();
        let fetch = async move { mirror.source.fetch(&sent, wait_ms).await };
        self.requests.push_back(Request {
            reads,
            round: plan.round,
            is_shared,
            is_estimate,
            response: tokio::task::spawn_local(fetch),
        });
    }

    /// Waits for the next response, and converts it and those that have arrived behind it.
    async fn fetch(&mut self, plan: &Plan, payloads: &(Payloads, Payloads)) -> Vec<Append> {
        self.send_fetches(plan);
        if self.requests.is_empty() {
            tokio::time::sleep(IDLE_DELAY).await;
        }
        let mut appends = BTreeMap::<PartitionKey, Append>::new();
        let mut started_at = None;
        for _ in 0..FETCHES_MAX {
            let Some(mut request) = self.requests.pop_front() else {
                break;
            };
            let response = (&mut request.response).await;
            let response =
                response.unwrap_or_else(|error| Err(MirrorError::new(error.to_string())));
            // One subject for all brokers, so that the error of a removed broker does not stay.
            let Some(mut responses) = self.mirror.track("fetch", response) else {
                // The source may have lost records before it returns.
                let round = self.mirror.plan().round + 2;
                let keys = std::mem::take(&mut self.partitions).into_keys();
                self.failed.extend(keys.map(|key| (key, round)));
                self.requests.clear();
                return Vec::new();
            };
            let started_at = *started_at.get_or_insert_with(Instant::now);
            for read in &request.reads {
                let progress = self.partitions.get_mut(&read.key);
                let Some(progress) = progress.filter(|progress| progress.round <= request.round)
                else {
                    continue;
                };
                progress.readahead.on_received();
                let pair = plan.pairs.get(&read.key.topic);
                let target = pair.and_then(|pair| pair.target.partition(read.key.partition));
                let (Some(data), Some(target)) = (responses.remove(&read.key), target) else {
                    continue;
                };
                let payloads = if started_at.elapsed() < PAYLOAD_TIME_MAX {
                    Some(payloads)
                } else {
                    None
                };
                match self
                    .convert(read, request.is_estimate, &data, payloads)
                    .await
                {
                    Ok(Some(converted)) => match appends.entry(read.key.clone()) {
                        Entry::Occupied(entry) => entry.into_mut().converted.extend(converted),
                        Entry::Vacant(entry) => {
                            entry.insert(Append {
                                key: read.key.clone(),
                                source_id: read.topic_id,
                                leader: target.leader.clone(),
                                converted,
                            });
                        }
                    },
                    // Only a partition that has nothing to append is known to work.
                    Ok(None) if read.offset < data.last_stable_offset => {}
                    result => drop(self.track(&read.key, result)),
                }
            }
            self.send_fetches(plan);
            // Lets the new fetches and the current append proceed.
            tokio::task::yield_now().await;
            let bytes: usize = appends.values().map(|append| append.converted.bytes).sum();
            let has_arrived =
                (self.requests.front()).is_some_and(|request| request.response.is_finished());
            // A broker limits the payloads of one append, so no other response may add to them.
            let has_payloads = std::mem::take(&mut self.has_payloads);
            if !has_arrived || has_payloads || bytes >= CONVERTED_BYTES_MAX {
                break;
            }
        }
        appends.into_values().collect()
    }

    /// Returns `None` if there is nothing to append.
    async fn convert(
        &mut self,
        read: &Read,
        is_estimate: bool,
        data: &FetchPartitionData,
        mut payloads: Option<&(Payloads, Payloads)>,
    ) -> Result<Option<Converter>, MirrorError> {
        check(|| "fetching from the source".into(), data.error_code, &None)?;
        let fetched = Fetched::new(data)?;
        let Some(progress) = self.partitions.get_mut(&read.key) else {
            return Ok(None);
        };
        // A response starts with the whole batch that contains the requested offset.
        let start = fetched
            .start
            .map_or(read.offset, |start| start.min(read.offset));
        if is_estimate && start > progress.position {
            progress.readahead.on_gap();
            return Ok(None);
        }
        if let Some(expected) = progress
            .unconfirmed
            .filter(|fingerprint| fingerprint.offset >= read.offset)
        {
            if fetched.start.is_none() {
                return Ok(None);
            }
            let mut found = None;
            fetched.visit(expected.offset, |header, record| {
                found = Some(Fingerprint::new(header, record));
                false
            })?;
            let found = found.filter(|fingerprint| fingerprint.offset == expected.offset);
            if found.map_or(!progress.is_compacted, |fingerprint| {
                fingerprint != expected
            }) {
                let cause = format!(
                    "offset {} has another record in the source",
                    expected.offset
                );
                return Err(diverged(&cause));
            }
        }
        progress.unconfirmed = None;
        let mut converter = Converter::new(read.topic_id.0, read.key.partition, progress.position);
        // Without the batch at the log start offset, it is unknown whether the copy can start there.
        let lacks_batch = fetched.start.is_none() && read.offset < data.high_watermark;
        if !is_estimate && !lacks_batch && progress.position < read.offset {
            // Such a batch is copied whole. The mirror then deletes its start, as it does after any deletion in the source.
            let whole = fetched.indivisible_batch_at(read.offset)?;
            let whole = whole.filter(|base| *base >= progress.position);
            converter.skip_to(whole.unwrap_or(read.offset));
        }
        // A new mirror also skips to the log start offset of its source, which is not a loss.
        if progress.position > 0 && progress.position < converter.end {
            let from = progress.position;
            let to = converter.end;
            self.mirror
                .metrics
                .count_skipped(&read.key.topic, to - from);
            self.mirror.note(&format!(
                "{}: the source deleted the offsets from {from} to {to} before they were copied",
                subject(&read.key)
            ));
        }
        let mut copies = Copies::new();
        let mut batches = fetched.visible.iter().peekable();
        progress.has_payload_backlog = false;
        while let Some((header, batch)) = batches.peek()
            && converter.bytes < CONVERTED_BYTES_MAX
        {
            if converter.push(header, batch, &copies)? {
                batches.next();
            } else if let Some(payloads) = payloads.take() {
                copies = copy_payloads(payloads, &read.key.topic, &fetched, converter.end).await?;
                self.mirror.metrics.count_payloads(&read.key.topic, &copies);
                self.has_payloads = true;
            } else {
                progress.has_payload_backlog = true;
                break;
            }
        }
        if batches.peek().is_none() && fetched.start.is_some() {
            converter.skip_to(fetched.end);
            (progress.readahead).on_converted(start..fetched.end, data.last_stable_offset);
        }
        progress.position = converter.end;
        Ok(Some(converter).filter(|converter| !converter.batches.is_empty()))
    }
}

fn subject(PartitionKey { topic, partition }: &PartitionKey) -> String {
    format!("topic {topic}, partition {partition}")
}

fn diverged(cause: &str) -> MirrorError {
    MirrorError::new(format!(
        "the mirror has diverged, because {cause}; promote the mirror, or delete it to copy the topic again"
    ))
}

fn last_record(read: &Read, data: &FetchPartitionData) -> Result<Option<Fingerprint>, MirrorError> {
    let mut last = None;
    Fetched::new(data)?.visit(read.offset, |header, record| {
        last = Some(Fingerprint::new(header, record));
        true
    })?;
    Ok(last)
}

/// Copies the first payloads of the records from `offset`. The reader verifies their digests.
async fn copy_payloads(
    (source, target): &(Payloads, Payloads),
    topic: &str,
    fetched: &Fetched,
    offset: i64,
) -> Result<Copies, MirrorError> {
    let mut stored = BTreeMap::new();
    let mut bytes = 0;
    fetched.visit(offset, |_, record| {
        let object = headers::last(record.headers.clone(), OBJECT).unwrap_or_default();
        let Some(reference) = PayloadRef::from_upload_id(object) else {
            return true;
        };
        bytes += reference.size;
        if bytes > PAYLOAD_BYTES_MAX && !stored.is_empty() {
            return false;
        }
        let payload = StoredPayload {
            topic: topic.into(),
            size: reference.size,
            sha256: reference.sha256,
            object: Bytes::copy_from_slice(object),
        };
        stored.insert(reference.id, payload);
        stored.len() < PAYLOADS_MAX
    })?;
    let copies = stored.into_iter().map(async |(id, payload)| {
        let copied = async { target.write(topic, &source.read(&payload).await?).await };
        let failed =
            |cause: String| MirrorError::new(format!("failed to copy payload {id}: {cause}"));
        let upload_id = copied.await.map_err(|error| failed(error.to_string()))?;
        let copy = PayloadRef::from_upload_id(upload_id.as_bytes());
        Ok::<_, MirrorError>((id, copy.ok_or_else(|| failed("invalid upload id".into()))?))
    });
    Ok(try_join_all(copies).await?.into_iter().collect())
}

/// The number of leading batches that fit in a request which already has `bytes`. Any batch fits in an empty request.
fn count_fitting(batches: &[Bytes], mut bytes: usize) -> usize {
    let mut span = 0;
    let fits = |batch: &&Bytes| {
        let is_first = bytes == 0;
        bytes += batch.len();
        span +=
            BatchHeader::parse(batch).map_or(1, |header| header.next_offset() - header.base_offset);
        is_first || (bytes <= APPEND_BYTES_MAX && span <= APPEND_OFFSETS_MAX)
    };
    batches
        .iter()
        .take(APPEND_BATCHES_MAX)
        .take_while(fits)
        .count()
}

/// Appends all batches, concurrently on each leader, and returns one result for each of `appends`.
pub async fn append(target: &Cluster, appends: &[Append]) -> Vec<Result<(), MirrorError>> {
    let mut leaders = BTreeMap::<&str, VecDeque<(usize, &[Bytes])>>::new();
    for (index, append) in appends.iter().enumerate() {
        if !append.converted.batches.is_empty() {
            let queue = leaders.entry(&append.leader).or_default();
            queue.push_back((index, &append.converted.batches));
        }
    }
    let calls = leaders.into_iter().map(async |(leader, mut queue)| {
        let mut failures = Vec::new();
        while !queue.is_empty() {
            let mut sent = Vec::new();
            let mut bytes = 0;
            let mut request = AppendMirrorRequest {
                timeout_ms: APPEND_TIMEOUT_MS,
                partitions: Vec::new(),
            };
            while sent.len() < REQUEST_PARTITIONS_MAX
                && let Some(&(index, batches)) = queue.front()
                && let count @ 1.. = count_fitting(batches, bytes)
            {
                queue.pop_front();
                let (first, rest) = batches.split_at(count);
                bytes += first.iter().map(Bytes::len).sum::<usize>();
                request.partitions.push(AppendMirrorPartition {
                    topic: appends[index].key.topic.as_str().into(),
                    partition: appends[index].key.partition,
                    source_id: appends[index].source_id,
                    records: first.to_vec().into(),
                });
                sent.push((index, rest));
            }
            let response = target.call(leader, &request).await;
            for (position, (index, rest)) in sent.into_iter().enumerate() {
                let outcome = response.as_ref().map(|response| response.partitions.get(position));
                let result = match outcome {
                    Ok(Some(appended)) => check(|| "appending".into(), appended.error_code, &appended.error_message),
                    Ok(None) => Err(MirrorError::new("the response lacks a partition")),
                    // A broker closes the connection instead of reading a request that exceeds its memory.
                    Err(failure) if bytes > APPEND_BYTES_MAX => Err(MirrorError::new(format!(
                        "{}; the batch has {bytes} bytes, and memory_bytes_per_core of the target must exceed that",
                        failure.message
                    ))),
                    Err(failure) => Err(failure.clone()),
                };
                match result {
                    Ok(()) if rest.is_empty() => {}
Ok(()) => queue.push_back((index, rest)),
                    Err(failure) => failures.push((index, failure)),
                }
            }
        }
        failures
    });
    let mut results = Vec::from_iter(appends.iter().map(|_| Ok(())));
    for (index, failure) in join_all(calls).await.into_iter().flatten() {
        results[index] = Err(failure);
    }
    results
}
