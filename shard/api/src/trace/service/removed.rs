//! Finds the messages that the topic has removed. Dead letters and the copies in retry logs outlive its retention.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_batch::headers::stable_message_id;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::rejection::DetailedRejection;
use corelog_engine::share::{FindCopies, INSPECTED_MAX, Message, SourcePosition, secret_hash};
use corelog_engine::trace::{Coverage, Subject};
use corelog_net::operations::trace::TraceQuery;

use super::Tracer;
use super::groups::TracedGroup;
use crate::dead_letters::service::extract_message;

/// Maximum number of removed messages in a trace.
const REMOVED_MAX: usize = 50;

/// Maximum size of their keys and ids, unless there is only one.
const REMOVED_BYTES_MAX: usize = 256 << 10;

/// Maximum number of a group's retry logs that are asked for copies.
pub(super) const RETRY_LOGS_MAX: usize = 256;

/// The messages that match the query and may have been removed.
struct Candidates<'a> {
    query: &'a TraceQuery,
    found: BTreeMap<SourcePosition, Subject>,
    is_truncated: bool,
}

impl Candidates<'_> {
    fn add(&mut self, partition: PartitionIndex, message: &Message) {
        let offset = message.offset;
        self.insert(Subject {
            timestamp_ms: u64::try_from(message.timestamp_ms).ok(),
            key: message.key.as_deref().map(Bytes::copy_from_slice),
            id: Some(id_of(self.query, partition, message)),
            ..Subject::removed(SourcePosition { partition, offset })
        });
    }

    /// Adds a message of which nothing is left, unless it is already known.
    fn add_position(&mut self, partition: PartitionIndex, offset: Offset) {
        let position = SourcePosition { partition, offset };
        if !self.found.contains_key(&position) {
            self.insert(Subject {
                key: self.query.key.clone().map(Bytes::from),
                id: self.query.message_id.clone(),
                ..Subject::removed(position)
            });
        }
    }

    fn exceeds_limit(&self) -> bool {
        let bytes: usize = self.found.values().map(Subject::text_bytes).sum();
        self.found.len() > REMOVED_MAX || (self.found.len() > 1 && bytes > REMOVED_BYTES_MAX)
    }

    fn insert(&mut self, subject: Subject) {
        self.found.insert(subject.position, subject);
        while self.exceeds_limit() {
            self.found.pop_last();
            self.is_truncated = true;
        }
    }
}

impl Tracer<'_> {
    pub(super) async fn find_removed(
        &mut self,
        groups: &[TracedGroup],
    ) -> Result<Vec<Subject>, DetailedRejection> {
        let query = self.query;
        let ends = self.removal_ends().await?;
        if ends.is_empty() {
            return Ok(Vec::new());
        }
        let mut candidates = Candidates {
            query,
            found: BTreeMap::new(),
            is_truncated: false,
        };
        for group in groups {
            let has_all_copies = self.find_copies(group, &ends, &mut candidates).await;
            let scan = self.index_dead_letters(group, &[], |partition, message| {
                if ends
                    .get(&partition)
                    .is_some_and(|end| message.offset < *end)
                    && selects(query, partition, message)
                {
                    candidates.add(partition, message);
                }
            });
            if matches!(scan.await, Coverage::Partial | Coverage::Denied) || !has_all_copies {
                self.notes.insert(format!(
                    "Not all retries and dead letters of group {} were searched for removed messages.",
                    group.name
                ));
            }
        }
        if let Some((offset, partition)) = query.offset.zip(ends.keys().next()) {
            candidates.add_position(*partition, offset);
        }
        if candidates.is_truncated {
            self.notes.insert(format!(
                "A trace shows at most {REMOVED_MAX} removed messages. Narrow the time range to see others."
            ));
        }
        let mut removed = Vec::new();
        for subject in candidates.found.into_values() {
            if self.is_removed(subject.position).await {
                self.reserve(subject.text_bytes())?;
                removed.push(subject);
            }
        }
        Ok(removed)
    }

    /// For each partition that may have removed a selected message, the offset from which it has removed none.
    async fn removal_ends(
        &mut self,
    ) -> Result<BTreeMap<PartitionIndex, Offset>, DetailedRejection> {
        let query = self.query;
        let is_compacted = self
            .service
            .topics()
            .read(&query.topic, |topic| topic.settings.is_compacted())?;
        let logs = self.service.partitions().describe(&query.partitions).await;
        let mut ends = BTreeMap::new();
        for (id, log) in query.partitions.iter().zip(logs) {
            let end = match log {
                Ok(log) if is_compacted => log.high_watermark,
                Ok(log) => log.log_start_offset,
                Err(_) => {
                    self.note_unreadable();
                    continue;
                }
            };
            if end > query.offset.unwrap_or(Offset::ZERO) {
                ends.insert(id.partition, end);
            }
        }
        if !ends.is_empty() && query.offset.is_none() {
            let note = "The topic removes old messages. They appear only while a group has a copy or a dead letter of them.";
            self.notes.insert(note.to_owned());
        }
        Ok(ends)
    }

    /// Returns whether all copies of the group were examined.
    async fn find_copies(
        &mut self,
        group: &TracedGroup,
        ends: &BTreeMap<PartitionIndex, Offset>,
        candidates: &mut Candidates<'_>,
    ) -> bool {
        if !self.has_time() {
            return false;
        }
        let Some(logs) = group.logs.as_ref() else {
            return false;
        };
        let key = self
            .query
            .key
            .as_ref()
            .map(|key| secret_hash(key, logs.secret));
        let asked = ends.iter().take(RETRY_LOGS_MAX);
        let requests =
            asked.map(|(&partition, &below)| (logs.of(partition), FindCopies { below, key }));
        let results = self.service.share_groups().call_each(requests).await;
        let mut is_complete = ends.len() <= RETRY_LOGS_MAX;
        let mut expired = 0_u64;
        for (&partition, result) in ends.keys().zip(results) {
            let Ok(found) = result else {
                is_complete = false;
                continue;
            };
            is_complete &= found.is_complete;
            expired = expired.saturating_add(found.expired);
            if let Some(offset) = found.paused {
                candidates.add_position(partition, offset);
            }
            let mut last_read = None;
            for offset in found.copies.into_iter().take(INSPECTED_MAX) {
                match self
                    .read_copy(logs.of(partition), offset, &mut last_read)
                    .await
                {
                    Some(copy) if selects(self.query, partition, &copy) => {
                        candidates.add(partition, &copy)
                    }
                    Some(_) => {}
                    None => is_complete = false,
                }
            }
        }
        if expired > 0 && self.query.offset.is_none() {
            self.notes.insert(format!(
                "Group {} has lost {expired} of the messages in the searched partitions to retention. Their keys and ids are gone.",
                group.name
            ));
        }
        is_complete
    }

    /// Reads the position, because only that tells whether compaction has removed its message.
    async fn is_removed(&mut self, SourcePosition { partition, offset }: SourcePosition) -> bool {
        let service = self.service.clone();
        let source = self.source(partition);
        match service.dead_letters().read_batches(source, offset, 1).await {
            Ok((read, _reservation)) if !read.batches.is_empty() => {
                let _permit = service.shard.validation_permits.acquire().await;
                let is_missing = move || extract_message(read.batches, source, offset).is_none();
                service.meter.offload(is_missing).await
            }
            Err(error) if error.log_start_offset > Some(offset) => true,
            _ => {
                self.note_unreadable();
                false
            }
        }
    }

    fn note_unreadable(&mut self) {
        let note = "Removed messages may be missing, because a partition could not be read.";
        self.notes.insert(note.to_owned());
    }
}

pub(super) fn selects(query: &TraceQuery, partition: PartitionIndex, message: &Message) -> bool {
    let timestamp_ms = u64::try_from(message.timestamp_ms).unwrap_or(0);
    query.from_ms.is_none_or(|from_ms| timestamp_ms >= from_ms)
        && query.to_ms.is_none_or(|to_ms| timestamp_ms < to_ms)
        && selects_at_any_time(query, partition, message)
}

pub(super) fn selects_at_any_time(
    query: &TraceQuery,
    partition: PartitionIndex,
    message: &Message,
) -> bool {
    (query.key.is_none() || query.key.as_deref() == message.key.as_deref())
        && query.offset.is_none_or(|offset| offset == message.offset)
        && query
            .message_id
            .as_ref()
            .is_none_or(|id| *id == id_of(query, partition, message))
}

fn id_of(query: &TraceQuery, partition: PartitionIndex, message: &Message) -> String {
    let topic = query.source.bytes();
    let offset = message.offset.get();
    stable_message_id(message.headers.refs(), topic, partition.get(), offset).into_owned()
}
