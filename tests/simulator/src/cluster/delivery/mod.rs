//! The workload of share groups. Workers and an operator record a [`History`] per retry log, and
//! [`corelog_delivery_checker`] checks it. Source messages and dead letters are taken from committed batches.

mod consumer_groups;
pub mod cutovers;
mod liveness;
mod messages;
mod operator;
mod order_changes;
mod plan;
mod workers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use corelog_engine::ids::{Offset, PartitionId, TopicId};
use corelog_engine::request::{Fetched, Request, RequestId, RequestResult, Response};
use corelog_engine::share::{PausedKey, RedriveId, ShareAction, ShareStatus};

pub use plan::{DeliveryPlan, MessagePlan};
pub(super) use workers::Worker;

use corelog_delivery_checker::{DeadLetter, Delivery, History, IDENTITY, Span};

use super::calls::Call;
use super::clients::Route;
use super::log_inspection::parse_batches;
use super::requests::{PendingRequest, RequestKind};
use super::world::World;
use crate::violation::{CheckResult, Violation, ensure};

/// The header with the start of the value that a large payload has replaced.
pub(super) const SUMMARY_HEADER: &str = "summary";

/// A word in the values with which the operator corrects dead letters.
const CORRECTED: &str = "corrected";

/// Receives shadow runs of the first group's dead letters.
const SHADOW_GROUP: &str = "canary";

/// The client's timeout for a request that does not wait for messages, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 1_500;

/// The observations of one retry log.
#[derive(Debug)]
struct Observed {
    group: &'static str,
    log: PartitionId,
    source: PartitionId,
    history: History,
    /// The position of each element of `history.dead_letters`.
    positions: Vec<(PartitionId, u64)>,
    /// The latest description.
    status: ShareStatus,
    /// The latest list of paused keys.
    paused: Vec<PausedKey>,
    /// The offset from which the operator lists paused keys next.
    next_page: Offset,
}

/// The observations of all share groups.
#[derive(Debug, Default)]
pub(super) struct ShareGroups {
    logs: BTreeMap<PartitionId, Observed>,
    /// Existing and deleted dead-letter topics.
    dead_letter_topics: Vec<TopicId>,
    /// For each of their partitions, the end of the committed batches that have been recorded.
    recorded_ends: BTreeMap<PartitionId, u64>,
    /// The highest log start offset of each partition that a broker has learned from a call.
    log_starts: BTreeMap<PartitionId, u64>,
    /// The number of times that the source topic has grown.
    growths: u64,
    /// The rest of each run, by the retry log and the index of the delivery that precedes it.
    runs: BTreeMap<(PartitionId, usize), VecDeque<Delivery>>,
    /// Whether the order has changed from or to `key`.
    has_changed_key_order: bool,
    /// Set when the operator must resume all paused keys.
    is_draining: bool,
}

impl ShareGroups {
    fn log(&mut self, log: PartitionId) -> &mut Observed {
        self.logs
            .get_mut(&log)
            .unwrap_or_else(|| unreachable!("{log} is not a retry log"))
    }

    /// The same group's retry logs with lower indexes, which may have had the keys of `log`.
    fn earlier(&self, log: PartitionId) -> impl Iterator<Item = &Observed> {
        let earlier = self.logs.range(cutovers::sibling(log, 0)..log);
        earlier.map(|(_, observed)| observed)
    }

    fn log_start(&self, partition: PartitionId) -> u64 {
        self.log_starts.get(&partition).copied().unwrap_or(0)
    }

    fn record_log_start(&mut self, partition: PartitionId, offset: u64) {
        let offset = offset.max(self.log_start(partition));
        self.log_starts.insert(partition, offset);
        for observed in self.logs.values_mut() {
            if observed.source == partition {
                observed.history.log_start_offset = offset;
            }
        }
    }

    fn logs_of(&self, group: &str) -> Vec<PartitionId> {
        let matching = self
            .logs
            .iter()
            .filter(|(_, observed)| observed.group == group);
        matching.map(|(log, _)| *log).collect()
    }
}

/// The data needed to record the response to a request to a retry log.
#[derive(Clone, Debug)]
pub struct PendingShareRequest {
    start_us: u64,
    /// The revision of the source topic on the destination core at that time.
    revision: Option<u64>,
    purpose: Purpose,
}

#[derive(Clone, Debug)]
enum Purpose {
    Fetch(corelog_engine::share::LeaseRequest),
    /// For each range, its deliveries with the index of their settlement.
    Settle(Vec<Vec<(workers::Held, usize)>>),
    Skip,
    /// The index in `History::resets`.
    Reset(usize),
    /// The index in `History::corrections`.
    Correction(usize),
    /// The end of the purged offsets.
    Purge(u64),
    Other,
}

/// A redrive's id is its index in `History::redrives`, from 1.
fn redrive_index(id: RedriveId) -> usize {
    id.0 as usize - 1
}

/// Whether brokers, and not clients, publish to this topic.
pub(super) fn is_dead_letter_topic(name: &str) -> bool {
    name.ends_with(".dlq")
}

impl World {
    fn send_share_request(
        &mut self,
        client: usize,
        (log, route): (PartitionId, Route),
        request: Request,
        purpose: Purpose,
    ) -> RequestId {
        let start_us = self.now_us;
        let source = self.source_on(route.broker, route.core, log);
        let kind = RequestKind::Share(PendingShareRequest {
            start_us,
            revision: source.map(|source| source.revision),
            purpose,
        });
        self.send_request(
            PendingRequest::new(client, route, log, REQUEST_TIMEOUT_MS, kind),
            request,
        )
    }

    fn send_action(
        &mut self,
        client: usize,
        target: (PartitionId, Route),
        action: ShareAction,
        purpose: Purpose,
    ) -> RequestId {
        self.send_share_request(client, target, Request::Share(target.0, action), purpose)
    }

    /// Records a response when it leaves the broker.
    pub(super) fn on_share_response(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        share: &PendingShareRequest,
        result: &RequestResult,
    ) -> CheckResult {
        let span = Span::new(share.start_us, self.now_us);
        if let Err(rejection) = result {
            ensure(
                rejection.is_retriable() || matches!(share.purpose, Purpose::Skip),
                "a valid request succeeds or fails with a retriable error",
                || format!("{rejection:?} for {pending:?}"),
            )?;
        }
        match &share.purpose {
            Purpose::Fetch(lease) => {
                let order = self.promised_order(pending, share.revision);
                self.on_share_fetched(id, pending, span, order, lease, result)?;
            }
            Purpose::Settle(ranges) => self.on_settled(pending, ranges, result),
            purpose => self.on_operator_response(id, pending, span, purpose, result),
        }
        Ok(())
    }

    /// Records the batches of a call. Retention or a topic deletion can remove them from the replicas
    /// before the simulator inspects those.
    pub(super) fn observe_call(
        &mut self,
        pending: &PendingRequest,
        call: &Call,
        result: &RequestResult,
    ) -> CheckResult {
        let partition = call.partition;
        match (&call.request, result) {
            // A scripted group has no history to check its dead letters against.
            (Request::Publish(_), _) if self.shares.logs.is_empty() => Ok(()),
            (Request::Publish(publish), Ok(Response::Published(published))) => {
                self.trace
                    .cover_if(published.is_duplicate, "duplicate dead-letter publish");
                self.record_dead_letters(
                    partition,
                    published.first_offset.get(),
                    publish.batches.bytes(),
                )
            }
            (Request::DescribePartition(_), Ok(Response::Partition(described))) => {
                let log_start = described.log_start_offset.get();
                self.shares.record_log_start(partition, log_start);
                Ok(())
            }
            (_, Ok(Response::RecordsFound(records))) => {
                for next in records {
                    let log_start = next.log_start_offset.get();
                    self.shares.record_log_start(next.partition, log_start);
                }
                Ok(())
            }
            (Request::Fetch(fetch), Ok(Response::Fetched(parts))) => {
                let log_start = match &parts[0].result {
                    Ok(fetched) => {
                        let from = fetch.partitions[0].offset.get();
                        let end = fetched.high_watermark.get();
                        self.ledger
                            .check_read(partition, from, end, &fetched.batches)?;
                        self.check_visibility(
                            (pending.broker, partition),
                            fetch.isolation,
                            fetched,
                        )?;
                        self.record_compacted_offsets(partition, fetched)?;
                        fetched.log_start_offset.get()
                    }
                    Err(rejection) => rejection.log_start_offset.map_or(0, |offset| offset.get()),
                };
                self.shares.record_log_start(partition, log_start);
                let is_local =
                    (call.caller.broker, call.caller.core) == (pending.broker, pending.core);
                let is_only_log = self.shares.logs.len() == 1;
                for (log, observed) in &mut self.shares.logs {
                    // Only the reads of a replay have a leader epoch.
                    if *log == partition && fetch.partitions[0].leader_epoch.is_some() {
                        observed.history.failovers_us.push(self.now_us);
                        self.trace.cover_if(log_start > 0, "replay from a snapshot");
                    }
                    if observed.source == partition {
                        let is_repeated = fetch.partitions[0].offset < observed.status.read_offset;
                        self.trace
                            .cover_if(is_repeated && is_only_log, "repeated source read");
                        self.trace.cover(if is_local {
                            "local source"
                        } else {
                            "remote source"
                        });
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Records the offsets that compaction has removed from the batches that a share partition reads.
    fn record_compacted_offsets(&mut self, source: PartitionId, fetched: &Fetched) -> CheckResult {
        if !self.ledger.is_compacted(source) {
            return Ok(());
        }
        for batch in fetched.batches.iter().flat_map(parse_batches) {
            let records = messages::decode(&batch.bytes)?;
            let removed = (batch.base..batch.end)
                .filter(|offset| records.iter().all(|record| record.offset != *offset));
            for observed in self.shares.logs.values_mut() {
                if observed.source == source {
                    observed.history.gaps.extend(removed.clone());
                }
            }
        }
        Ok(())
    }

    fn record_dead_letters(
        &mut self,
        partition: PartitionId,
        base: u64,
        batch: &Bytes,
    ) -> CheckResult {
        let contract = self.current_contract();
        let shares = &mut self.shares;
        let topic = shares
            .dead_letter_topics
            .iter()
            .position(|topic| *topic == partition.topic);
        for (position, record) in (base..).zip(messages::decode(batch)?) {
            let parsed = record.to_dead_letter().and_then(|(group, index, message)| {
                Some((
                    *shares.logs_of(&group).get(index)?,
                    DeadLetter {
                        topic: topic?,
                        message,
                    },
                ))
            });
            let (log, letter) =
                parsed.ok_or_else(|| Violation::new(IDENTITY, format!("{record:?}")))?;
            let stored_in = self.consensus.image.topic(partition.topic);
            if let Some(routing) = stored_in.and_then(|topic| topic.key_routing())
                && let Some(key) = &letter.message.content.key
            {
                let is_placed = routing.permits(key.as_bytes(), partition.partition.0);
                ensure(is_placed, cutovers::ONE_PARTITION, || {
                    format!("{partition} has the dead letter {letter:?}")
                })?;
            }
            let observed = shares.log(log);
            if !observed.positions.contains(&(partition, position)) {
                self.trace
                    .cover_if(letter.message.redrives > 0, "dead letter after a redrive");
                self.trace.reach(contract);
                observed.positions.push((partition, position));
                observed.history.dead_letters.push(letter);
            }
        }
        Ok(())
    }

    /// Adds the newly committed source messages and dead letters to the histories.
    fn record_committed_messages(&mut self) -> CheckResult {
        for observed in self.shares.logs.values_mut() {
            let History {
                messages,
                gaps,
                dispensable,
                tombstones,
                ..
            } = &mut observed.history;
            let reads_committed = self
                .plan
                .delivery
                .committed_readers
                .contains(&observed.group);
            let source = self.ledger.history(observed.source).into_iter();
            for (&base, &index) in source.flat_map(|history| &history.by_offset) {
                let sent = self.ledger.sent(index);
                if sent.is_marker || reads_committed && self.transactions.is_aborted(index) {
                    for offset in (base..).take(sent.batch.timestamps.len()) {
                        messages.remove(&offset);
                        gaps.insert(offset);
                    }
                } else if !messages.contains_key(&base) {
                    let records = messages::decode(&sent.batch.bytes)?;
                    messages.extend((base..).zip(records.iter().map(messages::Record::to_message)));
                    let deletions = (base..)
                        .zip(&records)
                        .filter(|(_, record)| record.is_tombstone);
                    tombstones.extend(deletions.map(|(offset, _)| offset));
                    for offset in sent.omitted.iter().flatten().map(|index| base + index) {
                        messages.remove(&offset);
                        gaps.insert(offset);
                    }
                }
                if self.transactions.is_aborted(index) {
                    let offsets = base..base + sent.batch.timestamps.len() as u64;
                    tombstones.retain(|offset| !offsets.contains(offset));
                    dispensable.extend(offsets);
                }
            }
            if self.ledger.is_compacted(observed.source) {
                let mut later_keys = BTreeSet::new();
                for (offset, message) in messages.iter().rev() {
                    let key = message.content.key.as_ref();
                    let is_latest = key.is_some_and(|key| later_keys.insert(key));
                    if !is_latest || tombstones.contains(offset) {
                        dispensable.insert(*offset);
                    }
                }
            }
        }
        for (partition, end) in self.shares.recorded_ends.clone() {
            let committed = self.invariants.committed_from(partition, end);
            for batch in committed
                .map(|committed| committed.batch.clone())
                .collect::<Vec<_>>()
            {
                self.record_dead_letters(partition, batch.base, &batch.bytes)?;
                self.shares.recorded_ends.insert(partition, batch.end);
            }
        }
        Ok(())
    }

    /// Applies a check to the history of every retry log.
    fn check_histories(
        &mut self,
        check: impl Fn(&ShareGroups, &Observed) -> CheckResult,
    ) -> CheckResult {
        self.record_committed_messages()?;
        self.record_moved_keys();
        self.shares.logs.iter().try_for_each(|(log, observed)| {
            check(&self.shares, observed).map_err(|Violation { invariant, details }| {
                let Observed { group, status, .. } = observed;
                let plan = &self.plan.delivery;
                let settings = &self.plan.core.share;
                let context =
                    format!("group {group}, retry log {log}: {status:?}\n{plan:?}\n{settings:?}");
                Violation::new(invariant, format!("{details}\n{context}"))
            })
        })
    }

    /// Whether producers may create batches for a partition. With share groups, the batches of each topic are
    /// spread over the safety phase.
    pub(super) fn may_publish(&self, target: Option<PartitionId>) -> bool {
        let plan = &self.plan.delivery;
        let steps = self.plan.steps;
        if self.in_liveness_phase || plan.groups.is_empty() {
            return !self.in_liveness_phase;
        }
        let created = target.map_or(0, |id| self.ledger.batches_of(id.topic));
        created * steps <= plan.batches * (self.trace.events() + steps / 4)
    }
}
