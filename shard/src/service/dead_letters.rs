//! Reads a group's dead letters, and dead-letters messages for consumer groups.
//!
//! Invariants:
//! 1. The dead-letter topic is read with ordinary fetches, so its ACLs, the egress quota and the memory
//!    budget apply. The source topic must be readable too.
//! 2. A page makes at most [`PAGE_READS_MAX`] reads, however few records match.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::batches;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{FeatureLevel, Topic};
use corelog_engine::operation::DescribeGroup;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{FetchPartition, FetchRejection, GroupState, OffsetFetch, Sync};
use corelog_engine::share::{
    ConsumerFailure, Contract, DeadLetter, DeadLetterFilter, DeliveryEncoder, DescribeShare,
    FindRedrivable, FindRedriven, Message, RedriveCandidate, Settled, Stall, SubscriptionKind,
};
use corelog_engine::tenant::{GroupAccess, TopicAccess};
use corelog_net::http::dead_letters::{
    DeadLetterEntry, DeadLetterPage, DeadLetterQuery, DeadLetterRequest, PagePosition, Selection,
};
use corelog_net::http::redrives::{RedrivePreview, RedriveRequest, redrive_scope};
use corelog_runtime::{sleep, timeout};
use corelog_wire::consumer_protocol::decode_assignment;

use super::routing::RETRY_DELAY;
use super::{Delivery, FetchParameters, Service};
use crate::counters::AdmissionRejection;
use crate::reservation::{Pool, Reservation};

const READ_BYTES: usize = 512 << 10;

/// Maximum number of reads for one page.
const PAGE_READS_MAX: usize = 64;

/// A page ends once it retains this many bytes of batches, or has twice as many of JSON.
const PAGE_BYTES: usize = 2 << 20;

/// A dry run stops counting after this many milliseconds.
const PREVIEW_MS_MAX: u64 = 10_000;

/// A dry run remembers this many messages, in order to count those with several dead letters once.
const PREVIEW_MESSAGES_MAX: usize = 16_384;

/// How long a request waits for recent failures to reach the dead-letter topic.
const OUTBOX_WAIT: Duration = Duration::from_secs(3);

/// A subscription, and the current offsets of its dead-letter topic.
pub(super) struct Scope {
    pub source: TopicId,
    pub retry_topic: TopicId,
    pub kind: SubscriptionKind,
    secret: (u64, u64),
    pub topic_name: String,
    /// `None` until the first dead letter creates the topic.
    pub topic: Option<TopicId>,
    /// The start and end offset of each partition.
    pub ranges: Vec<(Offset, Offset)>,
    /// The dead letters that have not reached that topic, if the request has waited for them.
    pub pending: Option<u64>,
}

impl Scope {
    /// The first position at or after `from` that has a record.
    fn seek(&self, from: PagePosition) -> Option<PagePosition> {
        self.ranges
            .iter()
            .zip(0..)
            .find_map(|(&(start, end), index)| {
                let position = from.max((PartitionIndex(index), start));
                (position < (PartitionIndex(index), end)).then_some(position)
            })
    }
}

impl Service {
    /// Returns a page of dead letters, and the memory reserved for it.
    pub async fn list_dead_letters(
        &self,
        group: &str,
        query: &DeadLetterQuery,
    ) -> Result<(DeadLetterPage, Reservation), DetailedRejection> {
        let scope = self
            .dead_letter_scope(group, &query.selection, query.start.is_none())
            .await?;
        let start = query.start.unwrap_or_default();
        Ok(self
            .read_page(&scope, &query.selection.filter, start, query.page_size)
            .await?)
    }

    /// Counts the dead letters that a redrive would select, and those that it would deliver.
    pub async fn preview_redrive(
        &self,
        group: &str,
        request: &RedriveRequest,
    ) -> Result<RedrivePreview, DetailedRejection> {
        let selection = &request.selection;
        let scope = self.dead_letter_scope(group, selection, true).await?;
        let is_shadow_run =
            request.shadow_group.is_some() || scope.kind == SubscriptionKind::Consumer;
        let mut counted = BTreeSet::new();
        let mut preview = RedrivePreview {
            dry_run: true,
            eligible: Some(0),
            scope: redrive_scope(Some(scope.topic_name.clone()), &scope.ranges),
            dead_letters_pending: scope.pending.unwrap_or(0),
            ..RedrivePreview::default()
        };
        let deadline = self.shard.now().monotonic.plus_ms(PREVIEW_MS_MAX);
        let mut next = Some(PagePosition::default());
        while let Some(start) = next.filter(|_| self.shard.now().monotonic < deadline) {
            let (page, _reservation) = self
                .read_page(&scope, &selection.filter, start, usize::MAX)
                .await?;
            let mut candidates: BTreeMap<PartitionId, Vec<RedriveCandidate>> = BTreeMap::new();
            for entry in &page.entries {
                preview.matched += 1;
                preview.already_redriven += usize::from(entry.is_redriven == Some(true));
                preview.truncated |= entry.is_redriven.is_none();
                let DeadLetter {
                    partition,
                    message,
                    is_content_omitted,
                    ..
                } = &entry.dead_letter;
                let source = (*partition, message.offset);
                let is_marked = !is_shadow_run && entry.is_redriven != Some(false);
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
                    has_key: message.key.is_some(),
                });
            }
            // During an upgrade, the retry logs cannot be asked, and the count is an upper bound.
            let level = self.shard.image(|image| image.feature_level());
            if is_shadow_run || level < FeatureLevel::KEY_ORDER {
                *preview.eligible.get_or_insert(0) +=
                    candidates.values().map(Vec::len).sum::<usize>();
            } else {
                let lookups = candidates
                    .into_iter()
                    .map(|(log, messages)| (log, FindRedrivable(messages)));
                for result in self.call_shares(lookups).await {
                    preview.truncated |= result.is_err();
                    let results = result.into_iter().flatten();
                    *preview.eligible.get_or_insert(0) +=
                        results.filter(|is_redrivable| *is_redrivable).count();
                }
            }
            next = page.next;
        }
        preview.truncated |= next.is_some();
        Ok(preview)
    }

    /// Authorizes reading the selected dead letters and freezes their scope.
    pub(super) async fn dead_letter_scope(
        &self,
        group: &str,
        selection: &Selection,
        waits_for_outboxes: bool,
    ) -> Result<Scope, DetailedRejection> {
        self.require_group(GroupAccess::Describe, group)?;
        let source = self.topic_for(TopicAccess::Read, &selection.topic, |topic| topic.id)?;
        if let Some(partition) = selection.filter.partition {
            self.require_partition(&selection.topic, partition)?;
        }
        let scope = self.shard.image(|image| {
            let retry_topic = image.retry_topic(group, source)?.id;
            let (subscription, policy) = (
                image.subscription(retry_topic)?,
                image.retry_policy(retry_topic)?,
            );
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
                pending: None,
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
            scope.pending = Some(pending.into_values().fold(0, u64::saturating_add));
        }
        match self.topic_for(TopicAccess::Read, &scope.topic_name, |topic| topic.id) {
            Ok(topic) => {
                scope.topic = Some(topic);
                for log in self.describe_partitions(&self.partition_ids(topic)).await {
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

    /// A nack completes before its dead letter is published, but a client expects to find it afterward.
    /// Keeps the number of unpublished dead letters of each retry log in `pending`.
    async fn until_outboxes_drain(&self, scope: &Scope, pending: &mut BTreeMap<PartitionId, u64>) {
        let (mut logs, mut has_dead_letters) = (self.partition_ids(scope.retry_topic), false);
        loop {
            let statuses = self
                .call_shares(logs.iter().map(|log| (*log, DescribeShare)))
                .await;
            for (log, status) in logs.iter().zip(&statuses) {
                if let Ok(status) = status {
                    pending.insert(*log, status.dead_letters_pending);
                }
            }
            has_dead_letters |= statuses
                .iter()
                .flatten()
                .any(|status| status.totals.dead_lettered > 0);
            let mut draining = statuses.into_iter().map(|status| {
                status.is_ok_and(|status| {
                    status.dead_letters_pending > 0 && status.stall != Some(Stall::DeadLetterTopic)
                })
            });
            logs.retain(|_| draining.next() == Some(true));
            if logs.is_empty() {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        if has_dead_letters
            && self.shard.image(|image| {
                image
                    .topic_named(&self.principal.tenant, &scope.topic_name)
                    .is_none()
            })
        {
            // Another broker may have just created the topic.
            _ = self.refresh_metadata().await;
        }
    }

    pub(super) fn partition_ids(&self, topic: TopicId) -> Vec<PartitionId> {
        self.shard.image(|image| {
            image
                .topic(topic)
                .into_iter()
                .flat_map(Topic::iter)
                .map(|(id, _)| id)
                .collect()
        })
    }

    async fn read_page(
        &self,
        scope: &Scope,
        filter: &DeadLetterFilter,
        start: PagePosition,
        size: usize,
    ) -> Result<(DeadLetterPage, Reservation), Rejection> {
        let (mut entries, mut next) = (Vec::new(), scope.seek(start));
        let (mut retained_bytes, mut reservation) =
            (0, Reservation::new(&self.shard, Pool::Responses));
        for _ in 0..PAGE_READS_MAX {
            let has_capacity = entries.len() < size && retained_bytes < PAGE_BYTES;
            let Some((topic, (partition, offset))) = scope.topic.zip(next).filter(|_| has_capacity)
            else {
                break;
            };
            let (read, _read_reservation) = match self
                .read_batches(PartitionId { topic, partition }, offset, READ_BYTES)
                .await
            {
                Ok(read) => read,
                Err(FetchRejection {
                    log_start_offset: Some(log_start),
                    ..
                }) if log_start > offset => {
                    next = scope.seek((partition, log_start));
                    continue;
                }
                Err(_) if !entries.is_empty() => break,
                Err(error) => return Err(error.rejection),
            };
            let secret = scope.secret;
            let (mut found, read_end, bytes) = self
                .meter
                .offload(move || DeadLetter::read_fetched(&read, secret, 2 * READ_BYTES))
                .await;
            let unread = offset..scope.ranges[partition.get() as usize].1;
            found.retain(|dead_letter| {
                unread.contains(&dead_letter.position) && dead_letter.matches(filter)
            });
            let remaining = size - entries.len();
            let end = found
                .get(remaining)
                .map(|dead_letter| dead_letter.position)
                .or(read_end);
            next = scope.seek((partition, end.unwrap_or(offset)));
            let first = entries.len();
            entries.extend(
                found
                    .into_iter()
                    .take(remaining)
                    .map(|dead_letter| DeadLetterEntry {
                        stored_in: partition,
                        dead_letter,
                        is_redriven: None,
                        payload_ref: None,
                    }),
            );
            if entries.len() > first {
                let json_bytes: usize = entries[first..]
                    .iter()
                    .map(DeadLetterEntry::json_bytes)
                    .sum();
                retained_bytes += bytes.max(json_bytes / 2);
                reservation.charge(bytes + json_bytes);
            }
        }
        self.mark_redriven(scope.retry_topic, &mut entries).await;
        Ok((
            DeadLetterPage {
                dead_letter_topic: scope.topic_name.clone(),
                entries,
                next,
                pending: scope.pending,
            },
            reservation,
        ))
    }

    async fn mark_redriven(&self, topic: TopicId, entries: &mut [DeadLetterEntry]) {
        let mut logs: BTreeMap<PartitionId, Vec<&mut DeadLetterEntry>> = BTreeMap::new();
        for entry in entries {
            let partition = PartitionIndex(entry.dead_letter.partition);
            logs.entry(PartitionId { topic, partition })
                .or_default()
                .push(entry);
        }
        let lookups = logs.iter().map(|(log, entries)| {
            (
                *log,
                FindRedriven(
                    entries
                        .iter()
                        .map(|entry| entry.dead_letter.sequence)
                        .collect(),
                ),
            )
        });
        let results = self.call_shares(lookups).await;
        for (entries, result) in logs.into_values().zip(results) {
            let redriven = result.ok().map(BTreeSet::from_iter);
            for entry in entries {
                entry.is_redriven = redriven
                    .as_ref()
                    .map(|sequences| sequences.contains(&entry.dead_letter.sequence));
            }
        }
    }

    async fn read_batches(
        &self,
        partition: PartitionId,
        offset: Offset,
        bytes_max: usize,
    ) -> Result<(Vec<Bytes>, Reservation), FetchRejection> {
        let requested = FetchPartition {
            partition,
            offset,
            bytes_max,
            leader_epoch: None,
            last_fetched_epoch: None,
        };
        let parameters = FetchParameters {
            bytes_min: 1,
            bytes_max,
            records_max: None,
            wait_until: self.shard.now().monotonic,
            client_zone: None,
            rotation: 0,
            isolation: Default::default(),
            delivery: Delivery::Decoded,
            reader: None,
        };
        let mut result = self.fetch(&[Ok(requested)], &parameters).await;
        Ok((
            result.partitions.swap_remove(0)?.batches,
            result.reservation,
        ))
    }

    /// Durably queues a message of a consumer group for its dead-letter topic.
    pub async fn dead_letter(
        &self,
        group: &str,
        request: DeadLetterRequest,
    ) -> Result<Settled, DetailedRejection> {
        self.require_group(GroupAccess::Read, group)?;
        let (name, offset) = (&request.topic, request.offset);
        let contract =
            self.topic_for(TopicAccess::Read, name, |topic| topic.settings.contract())?;
        if contract.is_ordered() {
            return Err(invalid(format!(
                "topic {name} has corelog.on_failure={}, so later messages must not overtake a failed one; \
                 retry it without committing, or use a share group",
                contract.name()
            )));
        }
        let source = self.require_partition(name, request.partition.get())?;
        self.fenced_position(group, &request, source).await?;
        let (read, mut reservation) = self
            .read_batches(source, offset, 1)
            .await
            .map_err(|error| error.rejection)?;
        let permit = self.shard.validation_permits.acquire().await;
        let batch = self
            .meter
            .offload(move || extract_message(read, source, offset))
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
            let counters = &self.shard.counters;
            counters.record_rejection(AdmissionRejection::ExceedsBudget);
            return Err(Rejection::Overloaded.into());
        }
        let topic = self
            .subscribe(group, source.topic, SubscriptionKind::Consumer, None)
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
            .call_share(PartitionId { topic, ..source }, failure)
            .await??)
    }

    /// The group's committed offset, provided that the caller may commit to the partition.
    async fn fenced_position(
        &self,
        group: &str,
        request: &DeadLetterRequest,
        source: PartitionId,
    ) -> Result<Offset, DetailedRejection> {
        let offsets = OffsetFetch {
            fence: request.fence.clone(),
            partitions: Some(vec![source]),
            requires_stable: false,
        };
        let committed = self.call_group(group, offsets).await?;
        if let Some(fence) = request.fence.clone() {
            let sync = Sync {
                fence,
                protocol_type: None,
                protocol: None,
                assignments: Vec::new(),
            };
            let assignment = self.call_group(group, sync).await?.assignment;
            let mut topics = decode_assignment(&assignment).into_iter().flatten();
            if !topics.any(|(topic, partitions)| {
                topic == request.topic && partitions.contains(&source.partition.get())
            }) {
                return Err(invalid(format!(
                    "partition {}-{} is not assigned to this member",
                    request.topic, source.partition
                )));
            }
        } else {
            let description = self.call_group(group, DescribeGroup).await?;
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

/// A batch with only the message at `offset`, so that the retry log's core decompresses nothing.
fn extract_message(read: Vec<Bytes>, source: PartitionId, offset: Offset) -> Option<Bytes> {
    let mut fetched = read.into_iter().flat_map(batches).flatten();
    let (_, batch) = fetched.find(|(header, _)| header.last_offset() >= offset.to_wire())?;
    let mut encoder = DeliveryEncoder::new(source, Contract::DeadLetter);
    encoder.push(&Message::find(&batch, offset)?);
    encoder.finish().pop()
}

fn invalid(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidRequest, detail)
}
