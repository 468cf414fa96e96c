//! Copies the records of the partitions that one source broker leads.
//!
//! Each fetch overlaps the append of the previous response. After any error, a partition starts again at the log end offset
//! of its mirror, and first checks that the source has the mirror's last record.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_batch::headers::{self, OBJECT};
use corelog_batch::payload::PayloadRef;
use corelog_client::core::StoredPayload;
use corelog_client::tokio::Payloads;
use corelog_client::wire::{AppendMirrorPartition, AppendMirrorRequest, FetchPartitionData, Uuid};
use futures_util::future::{join_all, try_join_all};

use super::cluster::{Cluster, Read, SAMPLE_BYTES, check};
use super::conversion::{Converter, Copies, Fetched, Fingerprint};
use super::{Mirror, Pair, PartitionKey, Plan};
use crate::failure::Failure;

/// The size limit of one partition in a fetch, in bytes.
const PARTITION_BYTES_MAX: i32 = 16 << 20;
/// A partition's conversion stops after this many bytes. Message ids can multiply the size of small records.
const CONVERTED_BYTES_MAX: usize = 32 << 20;
/// The size of an append request and of one partition in it, in bytes. A larger batch is sent alone.
const APPEND_BYTES_MAX: usize = 4 << 20;
/// The broker's limits on the offsets and the batches of one append.
const APPEND_OFFSETS_MAX: i64 = i32::MAX as i64;
const APPEND_BATCHES_MAX: usize = 1_024;
const APPEND_TIMEOUT_MS: i32 = 15_000;
/// The payloads that one partition copies concurrently, and their total size in bytes. A larger one is copied alone.
const PAYLOADS_MAX: usize = 32;
const PAYLOAD_BYTES_MAX: u64 = 64 << 20;
/// No further partition copies payloads after this long, so that the others proceed and no upload session expires.
const PAYLOAD_TIME_MAX: Duration = Duration::from_secs(2);
/// The steps in which the last record of a mirror is searched from its end, in offsets. Placeholders may follow that record.
const SAMPLE_STEPS: [i64; 5] = [1, 1, 2, 16, 1_024];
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
    /// Rotates the order of the partitions.
    fetches: usize,
}

impl Copier {
    pub fn new(mirror: Rc<Mirror>, leader: String) -> Self {
        Self {
            mirror,
            leader,
            partitions: BTreeMap::new(),
            failed: BTreeMap::new(),
            fetches: 0,
        }
    }

    /// Runs until the broker leads no mirrored partition.
    pub async fn run(mut self) {
        let mirror = self.mirror.clone();
        let payloads = (
            mirror.source.payloads().await,
            mirror.target.payloads().await,
        );
        let (mut appends, mut round) = (Vec::new(), 0);
        loop {
            let plan = mirror.plan();
            if std::mem::replace(&mut round, plan.round) != plan.round && !self.assign(&plan).await
            {
                return;
            }
            let (mut fetched, appended) = tokio::join!(
                self.fetch(&plan, &payloads),
                append(&mirror.target, &appends)
            );
            for (it, result) in appends.iter().zip(appended) {
                if result.is_ok() {
                    mirror.metrics.count(&it.key.0, &it.converted);
                } else {
                    fetched.retain(|next| next.key != it.key);
                }
                self.track(&it.key, result);
            }
            appends = fetched;
        }
    }

    /// Stops a partition after an error.
    fn track<T>(&mut self, key: &PartitionKey, result: Result<T, Failure>) -> Option<T> {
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
        let (mut previous, mut reads) = (std::mem::take(&mut self.partitions), Vec::new());
        let (mut is_needed, mut starts) = (false, BTreeMap::new());
        // A new mirror first needs the slot map of its partitions.
        let is_ready = |Pair { source, target }: &Pair| {
            source.slot_version == target.slot_version
                || source.partitions.len() > target.partitions.len()
        };
        for (name, pair) in plan.pairs.iter().filter(|it| is_ready(it.1)) {
            for index in 0..pair.source.partitions.len() as i32 {
                let source = pair.source.partition(index);
                let Some(source) = source.filter(|it| it.leader == self.leader) else {
                    continue;
                };
                is_needed = true;
                let key = (name.clone(), index);
                let target = pair.target.partition(index);
                let Some(target) = target.filter(|_| !self.failed.contains_key(&key)) else {
                    continue;
                };
                let (end, source_end) = (target.log.log_end_offset, source.log.high_watermark);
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
                    is_compacted: (pair.source.settings.get("cleanup.policy"))
                        .is_some_and(|it| it.0.contains("compact")),
                    position: end,
                    unconfirmed: None,
                    has_payload_backlog: false,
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
        let mut samples = self.mirror.target.sample(reads.clone(), last_record).await;
        reads.retain(|Read { key, .. }| {
            let sample = match &mut samples {
                Ok(samples) => samples.remove(key),
                Err(failure) => Some(Err(Failure::new(failure.message.clone()))),
            };
            let missing = || Err(Failure::new("failed to read the last record of the mirror"));
            match (sample.unwrap_or_else(missing), self.partitions.get_mut(key)) {
                (Ok(sample), Some(progress)) => {
                    progress.unconfirmed = sample.filter(|it| it.offset < progress.position);
                    sample.is_none()
                }
                (result, _) => self.track(key, result).is_some(),
            }
        });
        reads
    }

    /// Fetches and converts the next records of all partitions.
    async fn fetch(&mut self, plan: &Plan, payloads: &(Payloads, Payloads)) -> Vec<Append> {
        let mut reads = Vec::new();
        for (key, progress) in &self.partitions {
            let source = plan
                .pairs
                .get(&key.0)
                .and_then(|it| it.source.partition(key.1));
            let start = source.map_or(0, |it| it.log.log_start_offset);
            let unconfirmed = progress.unconfirmed.map(|it| it.offset);
            reads.push(Read {
                key: key.clone(),
                topic_id: progress.source_id,
                leader: self.leader.clone(),
                offset: unconfirmed.unwrap_or(progress.position).max(start),
                bytes_max: match progress.has_payload_backlog {
                    true => SAMPLE_BYTES,
                    false => PARTITION_BYTES_MAX,
                },
            });
        }
        self.fetches = self.fetches.wrapping_add(1);
        let Some(first) = self.fetches.checked_rem(reads.len()) else {
            tokio::time::sleep(IDLE_DELAY).await;
            return Vec::new();
        };
        reads.rotate_left(first);
        let fetched = self.mirror.source.fetch(&reads).await;
        // One subject for all brokers, so that the error of a removed broker does not stay.
        let Some(mut fetched) = self.mirror.track("fetch", fetched) else {
            // The source may have lost records before it returns.
            let round = self.mirror.plan().round + 2;
            let keys = std::mem::take(&mut self.partitions).into_keys();
            self.failed.extend(keys.map(|key| (key, round)));
            return Vec::new();
        };
        let (mut appends, started_at) = (Vec::new(), std::time::Instant::now());
        for read in reads {
            let target = plan
                .pairs
                .get(&read.key.0)
                .and_then(|it| it.target.partition(read.key.1));
            let (Some(data), Some(target)) = (fetched.remove(&read.key), target) else {
                continue;
            };
            let payloads = Some(payloads).filter(|_| started_at.elapsed() < PAYLOAD_TIME_MAX);
            match self.convert(&read, &data, payloads).await {
                Ok(Some(converted)) => appends.push(Append {
                    key: read.key,
                    source_id: read.topic_id,
                    leader: target.leader.clone(),
                    converted,
                }),
                // Only a partition that has nothing to append is known to work.
                Ok(None) if read.offset < data.last_stable_offset => {}
                result => drop(self.track(&read.key, result)),
            }
        }
        appends
    }

    /// Returns `None` if there is nothing to append.
    async fn convert(
        &mut self,
        read: &Read,
        data: &FetchPartitionData,
        mut payloads: Option<&(Payloads, Payloads)>,
    ) -> Result<Option<Converter>, Failure> {
        check(|| "fetching from the source".into(), data.error_code, &None)?;
        let fetched = Fetched::new(data)?;
        let Some(progress) = self.partitions.get_mut(&read.key) else {
            return Ok(None);
        };
        if let Some(expected) = progress.unconfirmed.filter(|it| it.offset >= read.offset) {
            if fetched.end == 0 {
                return Ok(None);
            }
            let mut found = None;
            fetched.visit(expected.offset, |header, record| {
                found = Some(Fingerprint::new(header, record));
                false
            })?;
            let found = found.filter(|it| it.offset == expected.offset);
            if found.map_or(!progress.is_compacted, |it| it != expected) {
                let cause = format!(
                    "offset {} has another record in the source",
                    expected.offset
                );
                return Err(diverged(&cause));
            }
        }
        progress.unconfirmed = None;
        let mut converter = Converter::new(read.topic_id.0, read.key.1, progress.position);
        converter.skip_to(read.offset);
        // A new mirror also skips to the log start offset of its source, which is not a loss.
        if progress.position > 0 && progress.position < read.offset {
            let (from, to) = (progress.position, read.offset);
            self.mirror.metrics.count_skipped(&read.key.0, to - from);
            self.mirror.output.note(&format!(
                "{}: the source deleted the offsets from {from} to {to} before they were copied",
                subject(&read.key)
            ));
        }
        let (mut copies, mut batches) = (Copies::new(), fetched.visible.iter().peekable());
        progress.has_payload_backlog = false;
        while let Some((header, batch)) = batches.peek()
            && converter.bytes < CONVERTED_BYTES_MAX
        {
            if converter.push(header, batch, &copies)? {
                batches.next();
            } else if let Some(payloads) = payloads.take() {
                copies = copy_payloads(payloads, &read.key.0, &fetched, converter.end).await?;
                self.mirror.metrics.count_payloads(&read.key.0, &copies);
            } else {
                progress.has_payload_backlog = true;
                break;
            }
        }
        if batches.peek().is_none() {
            converter.skip_to(fetched.end);
        }
        progress.position = converter.end;
        Ok(Some(converter).filter(|it| !it.batches.is_empty()))
    }
}

fn subject((topic, partition): &PartitionKey) -> String {
    format!("topic {topic}, partition {partition}")
}

fn diverged(cause: &str) -> Failure {
    Failure::new(format!(
        "the mirror has diverged, because {cause}; promote the mirror, or delete it to copy the topic again"
    ))
}

fn last_record(read: &Read, data: &FetchPartitionData) -> Result<Option<Fingerprint>, Failure> {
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
) -> Result<Copies, Failure> {
    let (mut stored, mut bytes) = (BTreeMap::new(), 0);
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
        let failed = |cause: String| Failure::new(format!("failed to copy payload {id}: {cause}"));
        let upload_id = copied.await.map_err(|it| failed(it.to_string()))?;
        let copy = PayloadRef::from_upload_id(upload_id.as_bytes());
        Ok::<_, Failure>((id, copy.ok_or_else(|| failed("invalid upload id".into()))?))
    });
    Ok(try_join_all(copies).await?.into_iter().collect())
}

/// Appends all batches, concurrently on each leader, and returns one result for each of `appends`.
pub async fn append(target: &Cluster, appends: &[Append]) -> Vec<Result<(), Failure>> {
    let mut leaders = BTreeMap::<&str, VecDeque<(usize, &[Bytes])>>::new();
    for (index, it) in appends.iter().enumerate() {
        let queue = leaders.entry(&it.leader).or_default();
        queue.push_back((index, &it.converted.batches));
    }
    let calls = leaders.into_iter().map(async |(leader, mut queue)| {
        let mut failures = Vec::new();
        while !queue.is_empty() {
            let (mut sent, mut bytes) = (Vec::new(), 0);
            let mut request = AppendMirrorRequest {
                timeout_ms: APPEND_TIMEOUT_MS,
                partitions: Vec::new(),
            };
            while bytes < APPEND_BYTES_MAX
                && let Some((index, batches)) = queue.pop_front()
            {
                let mut span = 0;
                let fitting = batches.iter().take(APPEND_BATCHES_MAX).take_while(|it| {
                    let is_first = span == 0;
                    span +=
                        BatchHeader::parse(it).map_or(1, |it| it.next_offset() - it.base_offset);
                    let fits = is_first || (bytes < APPEND_BYTES_MAX && span <= APPEND_OFFSETS_MAX);
                    bytes += it.len();
                    fits
                });
                let (first, rest) = batches.split_at(fitting.count());
                request.partitions.push(AppendMirrorPartition {
                    topic: appends[index].key.0.as_str().into(),
                    partition: appends[index].key.1,
                    source_id: appends[index].source_id,
                    records: first.to_vec().into(),
                });
                sent.push((index, rest));
            }
            let response = target.call(leader, &request).await;
            for (position, (index, rest)) in sent.into_iter().enumerate() {
                let outcome = response.as_ref().map(|it| it.partitions.get(position));
                let result = match outcome {
                    Ok(Some(it)) => check(|| "appending".into(), it.error_code, &it.error_message),
                    Ok(None) => Err(Failure::new("the response lacks a partition")),
                    Err(failure) => Err(Failure::new(failure.message.clone())),
                };
                match result {
                    Ok(()) => queue.extend(Some((index, rest)).filter(|_| !rest.is_empty())),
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
