//! Reads a group's dead letters, and dead-letters messages for consumer groups.
//!
//! Invariants:
//! 1. The dead-letter topic is read with ordinary fetches, so its ACLs, the egress quota and the memory
//!    budget apply. The source topic must be readable too. Only [`waiting`], which returns no records, reads it as the broker.
//! 2. A page makes at most [`PAGE_READS_MAX`] reads, however few records match.

mod discard;
mod protection;
pub mod redrives;
pub(crate) mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::{batches, headers};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::operation::Operation;
use corelog_engine::rejection::{DetailedRejection, GroupKind, Rejection};
use corelog_engine::request::{
    DescribeGroup, FetchPartition, FetchRejection, Fetched, GroupState, OffsetFetch, Sync,
};
use corelog_engine::share::{
    ConsumerFailure, Contract, Correction, DeadLetter, DeadLetterRef, DeadLetterState,
    DeliveryEncoder, DescribeDeadLetters, DescribeShare, FindRedrivable, Message, RedriveCandidate,
    Settled, ShareAction, Stall, SubscriptionKind,
};
use corelog_engine::tenant::{GroupAccess, TopicAccess};
use corelog_net::operations::PagePosition;
use corelog_net::operations::dead_letters::{
    CorrectionRequest, CountedRanges, DeadLetterEntry, DeadLetterPage, DeadLetterQuery,
    DeadLetterRequest, RedriveRequest, Selection,
};
use corelog_net::operations::groups::is_assigned;
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::{sleep, timeout};
use futures_util::{StreamExt, stream};

use crate::counters::AdmissionRejection;
use crate::fetch::service::{Consumer, Delivery, FetchParameters};
use crate::reservation::{Pool, Reservation};
use crate::service::Service;
use crate::service::routing::{IN_FLIGHT_REQUESTS_MAX, RETRY_DELAY};

const READ_BYTES: usize = 512 << 10;

/// Maximum number of reads for one page.
const PAGE_READS_MAX: usize = 64;

/// A page ends once it retains this many bytes of batches, or has twice as many once it is encoded.
const PAGE_BYTES: usize = 2 << 20;

/// A dry run stops counting after this many milliseconds.
const PREVIEW_MS_MAX: u64 = 10_000;

/// A dry run remembers this many messages, in order to count those with several dead letters once.
const PREVIEW_MESSAGES_MAX: usize = 16_384;

/// How long a request waits for recent failures to reach the dead-letter topic.
const OUTBOX_WAIT: Duration = Duration::from_secs(3);

/// The result of a dry run of a redrive.
#[derive(Debug, Default)]
pub struct RedriveCounts {
    /// The name of the dead-letter topic.
    pub dead_letter_topic: String,
    /// The start and end offset of each of its partitions.
    pub ranges: Vec<(Offset, Offset)>,
    /// The number of dead letters that match the filter.
    pub matched: usize,
    /// How many of them a redrive has already delivered.
    pub already_redriven: usize,
    /// How many of them a redrive would deliver now.
    pub eligible: usize,
    /// Whether the counts are incomplete, because the scope is large or a retry log is unavailable.
    pub truncated: bool,
    /// The dead letters that have not reached the dead-letter topic.
    pub pending: u64,
}

/// A subscription, and the current offsets of its dead-letter topic.
pub(crate) struct Scope {
    pub source: TopicId,
    pub retry_topic: TopicId,
    pub kind: SubscriptionKind,
    secret: (u64, u64),
    pub topic_name: String,
    /// `None` until the first dead letter creates the topic.
    pub topic: Option<TopicId>,
    /// The start and end offset of each partition.
    pub ranges: Vec<(Offset, Offset)>,
    /// If set, a scan reads only the batches that have these records.
    pub records: Option<BTreeSet<PagePosition>>,
    /// See [`DeadLetterQuery::is_open`].
    is_open: Option<bool>,
    /// The dead letters that have not reached that topic, in the retry logs that have responded.
    known_pending: u64,
    /// Whether the request has asked the retry logs, and all have responded.
    is_pending_complete: bool,
}

impl Scope {
    /// The number of dead letters that have not reached the dead-letter topic, if it is known.
    pub fn pending(&self) -> Option<u64> {
        self.is_pending_complete.then_some(self.known_pending)
    }

    /// Excludes the records that a dry run has not counted.
    fn limited_to(mut self, counted: Option<&CountedRanges>) -> Self {
        if let Some(counted) = counted {
            for ((start, end), index) in self.ranges.iter_mut().zip(0..) {
                let range = counted.get(&PartitionIndex(index)).copied();
                let (counted_start, counted_end) = range.unwrap_or_default();
                *start = counted_start.min(*end).max(*start);
                *end = counted_end.min(*end).max(*start);
            }
        }
        self
    }

    /// The first position at or after `from` that has a record.
    fn seek(&self, from: PagePosition) -> Option<PagePosition> {
        if let Some(records) = &self.records {
            return records.range(from..).copied().find(|record| {
                let range = self.ranges.get(record.partition.get() as usize);
                range.is_some_and(|&(start, end)| (start..end).contains(&record.offset))
            });
        }
        self.ranges
            .iter()
            .zip(0..)
            .find_map(|(&(start, end), index)| {
                let partition = PartitionIndex(index);
                let at = |offset| PagePosition { partition, offset };
                Some(from.max(at(start))).filter(|position| *position < at(end))
            })
    }
}

/// Whose permissions apply to a request to a retry log.
#[derive(Clone, Copy)]
enum Authority {
    Principal,
    Broker,
}

/// The dead letters of groups.
#[derive(Clone, Copy)]
pub struct DeadLetters<'a> {
    service: &'a Service,
}

impl Service {
    /// The dead letters of groups.
    pub fn dead_letters(&self) -> DeadLetters<'_> {
        DeadLetters { service: self }
    }
}

impl DeadLetters<'_> {
    /// Returns a page of dead letters, and the memory reserved for it. `encoded_bytes` estimates the size
    /// of an entry in the response.
    pub async fn list(
        self,
        group: &str,
        query: &DeadLetterQuery,
        encoded_bytes: fn(&DeadLetterEntry) -> usize,
    ) -> Result<(DeadLetterPage, Reservation), DetailedRejection> {
        let mut scope = self
            .scope(group, &query.selection, query.page.start.is_none())
            .await?;
        scope.is_open = query.is_open;
        let start = query.page.start.unwrap_or_default();
        Ok(self
            .scan_page(
                &scope,
                &|dead_letter| dead_letter.matches(&query.selection.filter),
                start,
                query.page.size,
                encoded_bytes,
            )
            .await?)
    }

    /// Counts the dead letters that a redrive would select, and those that it would deliver.
    pub async fn preview_redrive(
        self,
        group: &str,
        request: &RedriveRequest,
    ) -> Result<RedriveCounts, DetailedRejection> {
        let selection = &request.selection;
        let scope = self
            .scope(group, selection, true)
            .await?
            .limited_to(request.counted.as_ref());
        let is_shadow_run =
            request.shadow_group.is_some() || scope.kind == SubscriptionKind::Consumer;
        let mut counted = BTreeSet::new();
        let mut preview = RedriveCounts {
            dead_letter_topic: scope.topic_name.clone(),
            ranges: scope.ranges.clone(),
            pending: scope.known_pending,
            truncated: !scope.is_pending_complete,
            ..RedriveCounts::default()
        };
        let deadline = self.service.shard.now().monotonic.plus_ms(PREVIEW_MS_MAX);
        let is_wanted = |dead_letter: &DeadLetter| dead_letter.matches(&selection.filter);
        let mut next = Some(PagePosition::default());
        while let Some(start) = next
            && self.service.shard.now().monotonic < deadline
        {
            let (page, _reservation) = self
                .scan_page(&scope, &is_wanted, start, usize::MAX, decoded_bytes)
                .await?;
            let mut candidates: BTreeMap<PartitionId, Vec<RedriveCandidate>> = BTreeMap::new();
            for entry in &page.entries {
                preview.matched += 1;
                preview.already_redriven +=
                    usize::from(entry.state == Some(DeadLetterState::Redriven));
                preview.truncated |= entry.state.is_none();
                let DeadLetter {
                    partition,
                    message,
                    is_content_omitted,
                    ..
                } = &entry.dead_letter;
                let source = (*partition, message.offset);
                let is_marked = !is_shadow_run && entry.state != Some(DeadLetterState::Waiting);
                if *is_content_omitted || is_marked || counted.contains(&source) {
                    continue;
                }
                if counted.len() < PREVIEW_MESSAGES_MAX {
                    counted.insert(source);
                }
                let log = PartitionId {
                    topic: scope.retry_topic,
                    partition: PartitionIndex(*partition),
                };
                candidates.entry(log).or_default().push(RedriveCandidate {
                    offset: message.offset,
                    key: message.key.clone(),
                });
            }
            if is_shadow_run {
                preview.eligible += candidates.values().map(Vec::len).sum::<usize>();
            } else {
                let lookups = candidates
                    .into_iter()
                    .map(|(log, messages)| (log, FindRedrivable(messages)));
                for result in self.service.share_groups().call_each(lookups).await {
                    preview.truncated |= result.is_err();
                    let results = result.into_iter().flatten();
                    preview.eligible += results.filter(|is_redrivable| *is_redrivable).count();
                }
            }
            next = page.next;
        }
        preview.truncated |= next.is_some();
        Ok(preview)
    }

    /// Redrives one dead letter with another payload. That is like a publish for the group's workers, so it requires Write
    /// on the source topic.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] if the position has no dead letter of the group, or a redrive would not deliver it.
    pub async fn correct(
        self,
        group: &str,
        request: CorrectionRequest,
    ) -> Result<(), DetailedRejection> {
        let CorrectionRequest {
            selection,
            position,
            payload,
        } = request;
        self.service.require_group(GroupAccess::Read, group)?;
        let topics = self.service.topics();
        let bytes_max = topics.read_for(TopicAccess::Write, &selection.topic, |topic| {
            topic.settings.max_message_bytes as usize
        })?;
        if payload.len() > bytes_max {
            return Err(invalid(format!(
                "the payload has {} bytes, but the topic's max.message.bytes is {bytes_max}; publish a larger one as a new message",
                payload.len()
            )));
        }
        let mut scope = self.scope(group, &selection, false).await?;
        match scope.kind {
            SubscriptionKind::Share => {}
            SubscriptionKind::Consumer => {
                return Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)).into());
            }
            SubscriptionKind::Shadow => return Err(Rejection::WrongGroupType(None).into()),
        }
        // The scan ends after this record.
        let index = position.partition.get() as usize;
        scope.ranges.truncate(index + 1);
        if let Some((_, end)) = scope.ranges.get_mut(index) {
            *end = Offset(position.offset.get().saturating_add(1)).min(*end);
        }
        let (mut page, _reservation) = self
            .scan_page(&scope, &|_| true, position, 1, decoded_bytes)
            .await?;
        let record = format!(
            "offset {} of partition {}-{index}",
            position.offset, scope.topic_name
        );
        let Some(DeadLetterEntry {
            dead_letter, state, ..
        }) = page.entries.pop()
        else {
            return Err(match page.next {
                // The reads returned nothing, because memory is short.
                Some(_) => Rejection::Overloaded.into(),
                None => invalid(format!(
                    "{record} is not a dead letter of group {group}; list its dead letters"
                )),
            });
        };
        if state == Some(DeadLetterState::Redriven) {
            return Err(invalid(format!(
                "the dead letter at {record} was already redriven, possibly by an earlier attempt of this request"
            )));
        }
        let log = PartitionId {
            topic: scope.retry_topic,
            partition: PartitionIndex(dead_letter.partition),
        };
        let correction = Correction {
            sequence: dead_letter.sequence,
            message: Box::new(Message {
                value: Some(payload),
                // The reference to a large payload would take precedence over the value.
                headers: dead_letter.message.headers.without(headers::OBJECT),
                ..dead_letter.message
            }),
        };
        // Without its content, the message has lost its key too.
        if dead_letter.is_content_omitted
            || !self.service.share_groups().call(log, correction).await?
        {
            return Err(invalid(format!(
                "the dead letter at {record} cannot be redriven, for example after a skip, a discard or a reset; publish the payload as a new message"
            )));
        }
        Ok(())
    }

    /// Authorizes reading the selected dead letters and freezes their scope.
    pub(crate) async fn scope(
        self,
        group: &str,
        selection: &Selection,
        waits_for_outboxes: bool,
    ) -> Result<Scope, DetailedRejection> {
        self.service.require_group(GroupAccess::Describe, group)?;
        let source =
            self.service
                .topics()
                .read_for(TopicAccess::Read, &selection.topic, |topic| topic.id)?;
        if let Some(partition) = selection.filter.partition {
            self.service
                .partitions()
                .require(&selection.topic, partition)?;
        }
        let scope = self.service.shard.image(|image| {
            let retry_topic = image.retry_topic(group, source)?.id;
            let subscription = image.subscription(retry_topic)?;
            let policy = image.retry_policy(retry_topic)?;
            Some(Scope {
                source,
                retry_topic,
                kind: subscription.kind,
                secret: subscription.secret,
                topic_name: selection
                    .dead_letter_topic
                    .clone()
                    .unwrap_or(policy.dead_letter_topic),
                topic: None,
                ranges: Vec::new(),
                records: None,
                is_open: None,
                known_pending: 0,
                is_pending_complete: false,
            })
        });
        let mut scope = scope.ok_or_else(|| {
            let detail = format!(
                "group {group} has neither leased nor dead-lettered messages of topic {}",
                selection.topic
            );
            DetailedRejection::new(Rejection::GroupIdNotFound, detail)
        })?;
        if waits_for_outboxes {
            let mut pending = BTreeMap::new();
            timeout(OUTBOX_WAIT, self.until_outboxes_drain(&scope, &mut pending)).await;
            let logs = self.service.topics().partition_ids(scope.retry_topic);
            scope.is_pending_complete = logs.iter().all(|log| pending.contains_key(log));
            scope.known_pending = pending.into_values().fold(0, u64::saturating_add);
        }
        match self
            .service
            .topics()
            .read_for(TopicAccess::Read, &scope.topic_name, |topic| topic.id)
        {
            Ok(topic) => {
                scope.topic = Some(topic);
                for log in self
                    .service
                    .partitions()
                    .describe(&self.service.topics().partition_ids(topic))
                    .await
                {
                    scope
                        .ranges
                        .push(log.map(|log| (log.log_start_offset, log.high_watermark))?);
                }
            }
            Err(error)
                if error.rejection == Rejection::UnknownTopicOrPartition
                    && selection.dead_letter_topic.is_none() => {}
            Err(error) => return Err(error),
        }
        Ok(scope)
    }

    /// The other topics that may have dead letters of the subscription, as far as the principal may describe them.
    fn other_topics(self, scope: &Scope) -> Vec<String> {
        let service = self.service;
        let used = service.shard.image(|image| {
            let retry_topic = image.topic(scope.retry_topic);
            retry_topic.map(|topic| image.dead_letter_topics(topic))
        });
        let others = used
            .into_iter()
            .flatten()
            .filter(|id| Some(*id) != scope.topic);
        let name =
            |id| service.catalog(|catalog| Some(catalog.unaudited().topic(id).ok()?.name.clone()));
        others.filter_map(name).collect()
    }

    /// A nack completes before its dead letter is published, but a client expects to find it afterward.
    /// Keeps the number of unpublished dead letters of each retry log in `pending`.
    async fn until_outboxes_drain(self, scope: &Scope, pending: &mut BTreeMap<PartitionId, u64>) {
        let mut logs = self.service.topics().partition_ids(scope.retry_topic);
        let mut has_dead_letters = false;
        loop {
            // Each count is kept as it arrives, because the call to an unavailable log outlasts the wait.
            let calls = stream::iter(std::mem::take(&mut logs)).map(|log| async move {
                consume_budget().await;
                (
                    log,
                    self.service.share_groups().call(log, DescribeShare).await,
                )
            });
            let mut statuses = calls.buffer_unordered(IN_FLIGHT_REQUESTS_MAX);
            while let Some((log, status)) = statuses.next().await {
                let Ok(status) = status else {
                    continue;
                };
                pending.insert(log, status.dead_letters_pending);
                has_dead_letters |= status.totals.dead_lettered > 0;
                if status.dead_letters_pending > 0 && status.stall != Some(Stall::DeadLetterTopic) {
                    logs.push(log);
                }
            }
            if logs.is_empty() {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        if has_dead_letters
            && self.service.shard.image(|image| {
                image
                    .topic_named(&self.service.principal().tenant, &scope.topic_name)
                    .is_none()
            })
        {
            // Another broker may have just created the topic.
            _ = self.service.refresh_metadata().await;
        }
    }

    pub(crate) async fn scan_page(
        self,
        scope: &Scope,
        is_wanted: &dyn Fn(&DeadLetter) -> bool,
        start: PagePosition,
        size: usize,
        encoded_bytes: fn(&DeadLetterEntry) -> usize,
    ) -> Result<(DeadLetterPage, Reservation), Rejection> {
        let mut entries = Vec::new();
        let mut next = scope.seek(start);
        let mut retained_bytes = 0;
        let read_bytes = scope.records.as_ref().map_or(READ_BYTES, |_| 1);
        let mut reservation = Reservation::new(&self.service.shard.pools, Pool::Responses);
        for _ in 0..PAGE_READS_MAX {
            let has_capacity = entries.len() < size && retained_bytes < PAGE_BYTES;
            if !has_capacity {
                break;
            }
            let Some((topic, PagePosition { partition, offset })) = scope.topic.zip(next) else {
                break;
            };
            let (read, _read_reservation) = match self
                .read_batches(PartitionId { topic, partition }, offset, read_bytes)
                .await
            {
                Ok(read) => read,
                Err(FetchRejection {
                    log_start_offset: Some(log_start),
                    ..
                }) if log_start > offset => {
                    next = scope.seek(PagePosition {
                        partition,
                        offset: log_start,
                    });
                    continue;
                }
                Err(_) if !entries.is_empty() => break,
                Err(error) => return Err(error.rejection),
            };
            let secret = scope.secret;
            let fetched = self
                .service
                .meter
                .offload(move || DeadLetter::read_fetched(&read.batches, secret, 2 * READ_BYTES))
                .await;
            let bytes = fetched.retained_bytes;
            let (_, scope_end) = scope.ranges[partition.get() as usize];
            let unread = offset..scope_end;
            let wanted = fetched.found.into_iter().filter(|dead_letter| {
                unread.contains(&dead_letter.position) && is_wanted(dead_letter)
            });
            let mut found = Vec::from_iter(wanted.map(|dead_letter| DeadLetterEntry {
                stored_in: partition,
                dead_letter,
                state: None,
                payload_url: None,
            }));
            let mut has_unavailable_log = false;
            if let Some(is_open) = scope.is_open {
                self.add_states(scope.retry_topic, &mut found).await;
                has_unavailable_log = found.iter().any(|entry| entry.state.is_none());
                found.retain(|entry| entry.state.is_none_or(DeadLetterState::is_open) == is_open);
            }
            let remaining = size - entries.len();
            let end = found
                .get(remaining)
                .map(|entry| entry.dead_letter.position)
                .or(fetched.end);
            next = scope.seek(PagePosition {
                partition,
                offset: end.unwrap_or(offset),
            });
            let first = entries.len();
            entries.extend(found.into_iter().take(remaining));
            if entries.len() > first {
                let response_bytes: usize = entries[first..].iter().map(encoded_bytes).sum();
                retained_bytes += bytes.max(response_bytes / 2);
                reservation.charge(bytes + response_bytes);
            }
            // Each further read would wait for that log again.
            if has_unavailable_log {
                break;
            }
        }
        if scope.is_open.is_none() {
            self.add_states(scope.retry_topic, &mut entries).await;
        }
        Ok((
            DeadLetterPage {
                dead_letter_topic: scope.topic_name.clone(),
                other_topics: self.other_topics(scope),
                entries,
                next,
                pending: scope.pending(),
            },
            reservation,
        ))
    }

    async fn add_states(self, topic: TopicId, entries: &mut [DeadLetterEntry]) {
        let logs = by_retry_log(topic, entries.iter_mut(), |entry| &entry.dead_letter);
        let lookups = logs.iter().map(|(log, entries)| {
            let dead_letters = entries.iter().map(|entry| entry.dead_letter.to_ref());
            (*log, Vec::from_iter(dead_letters))
        });
        let states = stream::iter(lookups)
            .map(|(log, dead_letters)| self.states_of(log, dead_letters, Authority::Principal));
        let results: Vec<_> = states.buffered(IN_FLIGHT_REQUESTS_MAX).collect().await;
        for (entries, states) in logs.into_values().zip(results) {
            for (entry, state) in entries.into_iter().zip(states.into_iter().flatten()) {
                entry.state = Some(state);
            }
        }
    }

    async fn states_of(
        self,
        log: PartitionId,
        dead_letters: Vec<DeadLetterRef>,
        authority: Authority,
    ) -> Result<Vec<DeadLetterState>, Rejection> {
        consume_budget().await;
        self.ask(log, DescribeDeadLetters(dead_letters), authority)
            .await
    }

    async fn ask<O: Operation<Action = ShareAction>>(
        self,
        log: PartitionId,
        operation: O,
        authority: Authority,
    ) -> Result<O::Response, Rejection> {
        match authority {
            Authority::Principal => self.service.share_groups().call(log, operation).await,
            Authority::Broker => waiting::ask_as_broker(self.service, log, operation).await,
        }
    }

    /// Reads once. The result can be empty below the high watermark, if memory is short or the remote tier is busy.
    pub(crate) async fn read_batches(
        self,
        partition: PartitionId,
        offset: Offset,
        bytes_max: usize,
    ) -> Result<(Fetched, Reservation), FetchRejection> {
        let requested = FetchPartition {
            partition,
            offset,
            bytes_max,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: false,
        };
        let parameters = FetchParameters {
            consumer: Consumer::Unknown,
            bytes_min: 1,
            bytes_max,
            records_max: None,
            wait_until: self.service.shard.now().monotonic,
            client_zone: None,
            rotation: 0,
            isolation: Default::default(),
            delivery: Delivery::Decoded,
            reader: None,
        };
        let mut result = self
            .service
            .fetcher()
            .fetch(&[Ok(requested)], &parameters)
            .await;
        Ok((result.partitions.swap_remove(0)?, result.reservation))
    }

    /// Durably queues a message of a consumer group for its dead-letter topic.
    pub async fn create(
        self,
        group: &str,
        request: DeadLetterRequest,
    ) -> Result<Settled, DetailedRejection> {
        self.service.require_group(GroupAccess::Read, group)?;
        let name = &request.topic;
        let offset = request.offset;
        let contract = self
            .service
            .topics()
            .read_for(TopicAccess::Read, name, |topic| topic.settings.contract())?;
        if contract.is_ordered() {
            return Err(invalid(format!(
                "topic {name} has corelog.order={}, so later messages must not overtake a failed one; \
                 retry it without committing, or use a share group",
                contract.name()
            )));
        }
        let source = self
            .service
            .partitions()
            .require(name, request.partition.get())?;
        self.fenced_position(group, &request, source).await?;
        let (read, mut reservation) = self
            .read_batches(source, offset, 1)
            .await
            .map_err(|error| error.rejection)?;
        if read.batches.is_empty() && offset < read.high_watermark {
            return Err(Rejection::Overloaded.into());
        }
        let permit = self.service.shard.validation_permits.acquire().await;
        let batch = self
            .service
            .meter
            .offload(move || extract_message(read.batches, source, offset))
            .await;
        drop(permit);
        let batch = batch.ok_or_else(|| {
            invalid(format!(
                "partition {name}-{} has no message at offset {offset}",
                source.partition
            ))
        })?;
        // The message may be far larger than its compressed batch.
        if batch.len() > READ_BYTES && !reservation.try_grow(batch.len()) {
            let counters = &self.service.shard.counters;
            counters.record_rejection(AdmissionRejection::ExceedsBudget);
            return Err(Rejection::Overloaded.into());
        }
        let topic = self
            .service
            .subscriptions()
            .subscribe(
                group,
                source.topic,
                SubscriptionKind::Consumer,
                &BTreeMap::new(),
            )
            .await?;
        // The member may have lost the partition while the message was read.
        let committed = self.fenced_position(group, &request, source).await?;
        let failure = ConsumerFailure {
            offset,
            batch,
            error: request.error,
            committed,
        };
        Ok(self
            .service
            .share_groups()
            .call(PartitionId { topic, ..source }, failure)
            .await?)
    }

    /// The group's committed offset, provided that the caller may commit to the partition.
    async fn fenced_position(
        self,
        group: &str,
        request: &DeadLetterRequest,
        source: PartitionId,
    ) -> Result<Offset, DetailedRejection> {
        let offsets = OffsetFetch {
            fence: request.fence.clone(),
            partitions: Some(vec![source]),
            requires_stable: false,
        };
        let committed = self.service.groups().call(group, offsets).await?;
        if let Some(fence) = request.fence.clone() {
            let sync = Sync {
                fence,
                protocol_type: None,
                protocol: None,
                assignments: Vec::new(),
            };
            let assignment = self.service.groups().call(group, sync).await?.assignment;
            if !is_assigned(&assignment, &request.topic, source.partition) {
                return Err(invalid(format!(
                    "partition {}-{} is not assigned to this member",
                    request.topic, source.partition
                )));
            }
        } else {
            let description = self.service.groups().call(group, DescribeGroup).await?;
            // The subscription of an unknown group would be neither listed nor limited by the `groups` quota.
            if description.state == GroupState::Dead {
                let detail =
                    format!("group {group} does not exist; join it or commit an offset first");
                return Err(DetailedRejection::new(Rejection::GroupIdNotFound, detail));
            }
            if !description.members.is_empty() {
                let detail = format!("group {group} has members; specify member_id and generation");
                return Err(DetailedRejection::new(Rejection::UnknownMember, detail));
            }
        }
        let position = committed
            .first()
            .and_then(|stored| stored.offset.position());
        Ok(position.unwrap_or(Offset::ZERO))
    }
}

/// Groups items by the log of the retry topic `topic` that has produced their dead letter.
fn by_retry_log<T>(
    topic: TopicId,
    items: impl Iterator<Item = T>,
    dead_letter_of: impl Fn(&T) -> &DeadLetter,
) -> BTreeMap<PartitionId, Vec<T>> {
    let mut logs = BTreeMap::<PartitionId, Vec<T>>::new();
    for item in items {
        let partition = PartitionIndex(dead_letter_of(&item).partition);
        logs.entry(PartitionId { topic, partition })
            .or_default()
            .push(item);
    }
    logs
}

/// A batch with only the message at `offset`, so that the retry log's core decompresses nothing.
pub(crate) fn extract_message(
    read: Vec<Bytes>,
    source: PartitionId,
    offset: Offset,
) -> Option<Bytes> {
    let mut fetched = read.into_iter().flat_map(batches).flatten();
    let (_, batch) = fetched.find(|(header, _)| header.last_offset() >= offset.to_wire())?;
    let mut encoder = DeliveryEncoder::new(source, Contract::DeadLetter);
    encoder.push(&Message::find(&batch, offset)?);
    encoder.finish().pop()
}

fn invalid(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidRequest, detail)
}

/// The memory of an entry, other than the batch that it refers to.
pub(crate) fn decoded_bytes(entry: &DeadLetterEntry) -> usize {
    let failures = entry.dead_letter.message.history.failures.iter();
    let history = failures.map(|failure| size_of_val(failure) + failure.error.len());
    size_of_val(entry) + history.sum::<usize>()
}
