//! Chooses the messages of a lease and encodes them.
//!
//! Due messages come first, then new messages and those of lanes, then redriven ones. Room that remains is filled with the
//! successors of the chosen messages. A *suspect*, a message whose last two leases expired, may have crashed its workers. Leases
//! of suspects alternate with those of other messages.
//!
//! Invariants:
//! 1. The batches and ranges of a lease ascend without overlap.
//! 2. A lease that has a suspect has only suspects with the same response limit. Each expiry lowers that limit, until
//!    the suspect is isolated.

use alloc::vec::Vec;
use core::num::NonZeroU16;
use core::ops::Range;
use core::{mem, ptr};

use bytes::Bytes;
use corelog_batch::HEADER_BYTES;

use super::buffers::Buffers;
use super::copies::Copies;
use super::entry::{Entry, KeyHash, Lease, ParkedMessage, Phase, Reason, Run};
use super::outage::{PROBE_MESSAGES, Pace};
use super::source_batch::SourceBatch;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::ids::{Offset, PartitionId};
use crate::mutations::{Rule, holds};
use crate::share::message::{DeliveryEncoder, Message};
use crate::share::{
    Availability, Contract, ErrorClass, LeaseId, LeaseRequest, Leased, LeasedRange, Recipient,
    ShareContext,
};

/// Bounds the work and the log entries of one lease.
const PARTS_MAX: usize = 4_096;

/// The selection passes over at most this many ready runs that are not cached.
const UNCACHED_RUNS_MAX: usize = 32;

/// Redriven messages come first in one of this many leases, so that a backlog cannot starve them.
const REDRIVE_INTERVAL_LEASES: u64 = 8;

/// An upper estimate of the size of the headers that the broker adds, without the error text.
const ADDED_HEADER_BYTES: usize = 256;

/// The suspects of an expired lease are delivered again in this many parts. A poison message among 500 is then isolated
/// after three more crashes and 24 fetches. Halving would need about as many fetches, but nine crashes.
const SPLIT_FACTOR: u32 = 8;

/// The selection passes over at most this many due messages of another kind.
const PASSED_MESSAGES_MAX: usize = 64;

/// How a message may be combined with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ordinary,
    /// A suspect, with the most messages that its response may have.
    Suspect(u32),
    Isolated,
}

impl Kind {
    fn of(parked: &ParkedMessage, message: &Message) -> Self {
        // One expiry is usually a deploy or a lost machine, and says nothing about the message.
        let latest = message.history.failures.iter().rev().take(2);
        let expiries = latest.filter(|failure| failure.class == ErrorClass::LeaseExpired);
        if parked.reason != Reason::Retry || expiries.count() < 2 {
            return Self::Ordinary;
        }
        let limit = message.history.response_limit;
        limit.map_or(Self::Isolated, |limit| Self::Suspect(limit.get().into()))
    }
}

/// The messages among which a lease is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Offer {
    All,
    NotIsolated,
    OnlyIsolated,
}

/// How much a [`Selection`] may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub messages_max: u32,
    pub messages_extra: u32,
    pub bytes_max: usize,
    pub run_max: u32,
}

impl Limits {
    /// Selects only the next message.
    pub const NEXT: Self = Self {
        messages_max: 1,
        messages_extra: 0,
        bytes_max: 0,
        run_max: 1,
    };
}

pub(super) struct Selection<'a> {
    parts: Vec<Part<'a>>,
    messages_left: u32,
    messages_extra: u32,
    bytes_left: usize,
    kind: Kind,
    contract: Contract,
    is_probe: bool,
}

/// Consecutive messages of one run and one batch.
struct Part<'a> {
    first: u64,
    run: Run,
    content: Content<'a>,
}

#[derive(Clone, Copy)]
enum Content<'a> {
    Source(&'a SourceBatch),
    Parked(&'a Message),
}

impl Part<'_> {
    fn offsets(&self) -> Range<u64> {
        self.first..self.run.end(self.first)
    }

    fn shares_batch(&self, other: &Self) -> bool {
        matches!((self.content, other.content), (Content::Source(a), Content::Source(b)) if ptr::eq(a, b))
    }
}

impl<'a> Selection<'a> {
    /// Returns `None` if no message is both ready and cached.
    pub fn new(
        mut limits: Limits,
        offer: Offer,
        state: &State,
        buffers: &'a Buffers,
        cx: &ShareContext,
    ) -> Option<Self> {
        let Buffers { source, copies, .. } = buffers;
        let pace = state.outage.pace(cx.now.monotonic);
        match pace {
            Pace::Normal => {}
            Pace::Wait(_) => return None,
            Pace::Probe { .. } => {
                limits.messages_max = limits.messages_max.min(PROBE_MESSAGES);
                limits.messages_extra = 0;
                limits.run_max = 1;
            }
        }
        let mut selection = Self {
            parts: Vec::new(),
            messages_left: limits.messages_max,
            messages_extra: limits.messages_extra,
            bytes_left: limits.bytes_max,
            kind: Kind::Ordinary,
            contract: cx.policy.contract,
            is_probe: pace != Pace::Normal,
        };
        let leased = state.window.counts().parked as usize;
        let mut capacity = cx.settings.window_messages_max.saturating_sub(leased);
        // Only finishing parked messages releases their memory, so the limit must allow one lease of them.
        if leased > 0 && state.window.memory_bytes() > cx.memory_bytes_max {
            capacity = 0;
        }
        let suspects = if capacity > 0 {
            next_suspects(offer, state, copies, cx)
        } else {
            None
        };
        let prefers_suspects =
            suspects.is_some() && (!state.has_leased_suspects || !holds(Rule::SuspectsSplit));
        if offer != Offer::OnlyIsolated && !prefers_suspects {
            let parked = &state.parked;
            let number = state.progress.last_lease + 1;
            let prefers_redriven = number.is_multiple_of(REDRIVE_INTERVAL_LEASES);
            let prefers_newest = pace
                == (Pace::Probe {
                    prefers_newest: true,
                });
            // The keys of the window and those of the lanes take turns.
            let prefers_lanes = number.is_multiple_of(2);
            let waiting = || parked.waiting().map(|(_, message)| message);
            if prefers_newest {
                // One place stays free for a retry, whose success ends the outage.
                let reserved = u32::from(selection.messages_left > 1);
                selection.messages_left -= reserved;
                selection.add_ready(state.window.ready().rev(), source);
                selection.add_parked(waiting(), copies, &mut capacity);
                selection.messages_left += reserved;
            }
            if prefers_redriven {
                selection.add_parked(parked.redriven(), copies, &mut capacity);
            }
            selection.add_parked(parked.due(cx.now.wall.0), copies, &mut capacity);
            if prefers_lanes && !prefers_newest {
                selection.add_parked(waiting(), copies, &mut capacity);
            }
            if !prefers_newest {
                selection.add_ready(state.window.ready(), source);
                if !prefers_lanes {
                    selection.add_parked(waiting(), copies, &mut capacity);
                }
            }
            if !prefers_redriven {
                selection.add_parked(parked.redriven(), copies, &mut capacity);
            }
            if limits.run_max > 1 {
                selection.add_successors(limits.run_max, state, buffers, &mut capacity, cx);
            }
        }
        if selection.parts.is_empty()
            && let Some(kind) = suspects
        {
            selection.kind = kind;
            selection.messages_left = limits.messages_max.min(selection.response_limit());
            selection.add_parked(state.parked.due(cx.now.wall.0), copies, &mut capacity);
        }
        (!selection.parts.is_empty()).then_some(selection)
    }

    pub fn is_isolated(&self) -> bool {
        self.kind == Kind::Isolated
    }

    pub fn availability(&self, state: &State, cx: &ShareContext) -> Availability {
        match self.kind {
            Kind::Ordinary => Availability::Ready(available(state, cx)),
            Kind::Suspect(limit) => Availability::Suspects(limit),
            Kind::Isolated => Availability::Isolated,
        }
    }

    fn response_limit(&self) -> u32 {
        match self.kind {
            Kind::Ordinary => u32::MAX,
            Kind::Suspect(limit) => limit,
            Kind::Isolated => 1,
        }
    }

    /// The response limit of the `count` selected messages if their lease expires.
    fn next_response_limit(&self, count: u32, recipient: &Recipient) -> Option<NonZeroU16> {
        if !holds(Rule::SuspectsSplit) {
            return None;
        }
        // The later logs of the fetch have not been served yet, so their part is an estimate.
        let estimate = count.saturating_mul(recipient.other_logs.saturating_add(1));
        let response = estimate.min(recipient.messages_max).max(count);
        let limit = response.min(self.response_limit()).div_ceil(SPLIT_FACTOR);
        // The limit applies to each core, so a response of many cores can be large with one message of each.
        let is_split = limit > 1 || (recipient.spans_cores && self.response_limit() > 1);
        if is_split {
            NonZeroU16::new(u16::try_from(limit).unwrap_or(u16::MAX))
        } else {
            None
        }
    }

    fn is_full(&self) -> bool {
        self.messages_left == 0 || self.parts.len() >= PARTS_MAX
    }

    fn add(&mut self, part: Part<'a>, bytes: usize) {
        // The first part is always taken, or a message above the client's size limit could never be delivered.
        if bytes > self.bytes_left && !self.parts.is_empty() {
            self.messages_left = 0;
            return;
        }
        self.messages_left = self.messages_left.saturating_sub(part.run.count);
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.parts.push(part);
    }

    fn add_parked(
        &mut self,
        mut queue: impl Iterator<Item = ParkedMessage>,
        copies: &'a Copies,
        capacity: &mut usize,
    ) {
        let mut passed = 0;
        while !self.is_full()
            && *capacity > 0
            && passed < PASSED_MESSAGES_MAX
            && let Some(parked) = queue.next()
            && let Some(message) = copies.deliverable(parked.copy)
        {
            if Kind::of(&parked, message) != self.kind {
                passed += 1;
                continue;
            }
            let run = Run {
                count: 1,
                key: parked.key,
                message_bytes: 0,
                timestamp_ms: parked.timestamp_ms,
                is_parked: true,
                is_delayed: parked.reason == Reason::Delayed,
                phase: Phase::Pending,
            };
            let part = Part {
                first: message.offset.0,
                run,
                content: Content::Parked(message),
            };
            self.add(part, HEADER_BYTES + ADDED_HEADER_BYTES + message.bytes());
            *capacity -= 1;
        }
    }

    /// Extends each ordered message to a run of at most `run_max`. The keys share the remaining room equally.
    fn add_successors(
        &mut self,
        run_max: u32,
        state: &State,
        buffers: &'a Buffers,
        capacity: &mut usize,
        cx: &ShareContext,
    ) {
        let may_lead = |part: &&Part| {
            let key = part.run.key;
            // A message that has failed may well fail again, and its successors would be sent in vain.
            let has_failed =
                matches!(part.content, Content::Parked(message) if message.history.attempts > 0);
            let was_in_expired_run = state
                .expired_runs
                .get(&key)
                .is_some_and(|last| part.first <= *last);
            key.is_ordered() && !has_failed && !was_in_expired_run
        };
        let heads = self.parts.iter().filter(may_lead);
        let heads: Vec<(KeyHash, u64)> = heads.map(|part| (part.run.key, part.first)).collect();
        for (index, &(key, mut offset)) in heads.iter().enumerate() {
            let share = self.messages_left.div_ceil((heads.len() - index) as u32);
            for _ in 0..share.min(run_max - 1) {
                let Some(next) = state.successor(key, offset) else {
                    break;
                };
                let count = self.parts.len();
                if let Some(parked) = state.parked.get(next) {
                    let is_undelivered = matches!(parked.reason, Reason::Waiting | Reason::Delayed);
                    let due = (is_undelivered && parked.due_ms <= cx.now.wall.0).then_some(parked);
                    self.add_parked(due.into_iter(), &buffers.copies, capacity);
                } else {
                    self.add_ready(state.window.find(next).into_iter(), &buffers.source);
                }
                // A run has no holes, so it ends before a message that is not due, not buffered or too large.
                if self.parts.len() == count {
                    break;
                }
                offset = next;
            }
        }
    }

    fn add_ready<'r>(
        &mut self,
        runs: impl Iterator<Item = (u64, &'r Run)>,
        source: &'a SourceCache,
    ) {
        let mut uncached = 0;
        for (mut offset, run) in runs {
            let end = run.end(offset);
            while offset < end
                && !self.is_full()
                && let Lookup::Batch(batch) = source.lookup(offset)
                && let count @ 1.. = batch.consecutive(
                    offset,
                    self.allowance(batch, offset).min((end - offset) as u32),
                )
            {
                let (count, bytes) = self.fit(batch, offset, count);
                let run = run.with(count, Phase::Pending);
                self.add(
                    Part {
                        first: offset,
                        run,
                        content: Content::Source(batch),
                    },
                    bytes,
                );
                offset += u64::from(count);
            }
            uncached += usize::from(offset < end);
            if self.is_full() || uncached == UNCACHED_RUNS_MAX {
                return;
            }
        }
    }

    /// The number of messages that may be taken from `offset` of a batch.
    fn allowance(&self, batch: &SourceBatch, offset: u64) -> u32 {
        let rest = u32::try_from(batch.end() - offset).unwrap_or(u32::MAX);
        if rest.saturating_sub(self.messages_left) <= self.messages_extra {
            rest
        } else {
            self.messages_left
        }
    }

    /// Reduces `count` until the records fit or one is left. Returns their number and size.
    fn fit(&self, batch: &SourceBatch, first: u64, mut count: u32) -> (u32, usize) {
        let added_bytes = usize::from(self.needs_headers(batch)) * ADDED_HEADER_BYTES;
        loop {
            let records = batch.slice(first..first + u64::from(count));
            let bytes = HEADER_BYTES + records.len() + count as usize * added_bytes;
            if bytes <= self.bytes_left || count == 1 {
                return (count, bytes);
            }
            count /= 2;
        }
    }

    fn needs_headers(&self, batch: &SourceBatch) -> bool {
        self.contract == Contract::ConvergeByVersion || batch.has_reserved_headers
    }

    /// Logs the lease and returns its messages.
    pub fn grant(
        mut self,
        request: &LeaseRequest,
        recipient: &Recipient,
        source: PartitionId,
        state: &mut State,
        cx: &mut ShareContext,
    ) -> Leased {
        self.parts.sort_unstable_by_key(|part| part.first);
        let slots = cx.image.slot_map(source.topic);
        let slot_epoch = slots.map_or(0, |slots| slots.epoch_of(source.partition.get()));
        let batches = self.encode(source, slot_epoch);
        self.parts.dedup_by(|next, part| {
            let run = state.window.find(next.first);
            let is_same_run =
                run.is_some_and(|run| run.0 <= part.first) && part.offsets().end == next.first;
            if is_same_run {
                part.run.count += next.run.count;
            }
            is_same_run
        });
        state.progress.last_lease += 1;
        let id = LeaseId(state.progress.last_lease);
        let duration_ms = cx.policy.lease_total_ms_max.min(request.lease_ms.into());
        let total: u32 = self.parts.iter().map(|part| part.run.count).sum();
        let response_limit = self.next_response_limit(total, recipient);
        let is_isolated = self.is_isolated();
        // Whether a known worker held nothing else is confirmed only after the expiry.
        let is_shared =
            recipient.worker.is_some() || (!is_isolated && (total > 1 || request.is_combined));
        state.has_leased_suspects = self.kind != Kind::Ordinary;
        state.outage.on_leased(cx.now.monotonic);
        let mut ranges: Vec<LeasedRange> = Vec::new();
        for Part {
            first,
            run,
            content,
        } in self.parts
        {
            let count = run.count;
            let totals = &mut state.progress.totals;
            totals.delivered += u64::from(count);
            let (attempt, first_seen_ms) = match content {
                Content::Parked(Message { history, .. }) if history.attempts > 0 => {
                    totals.redelivered += 1;
                    (history.attempts.saturating_add(1), history.first_seen_ms)
                }
                _ => (1, cx.now.wall.0),
            };
            let lease = Lease {
                id,
                session: request.session,
                attempt,
                first_seen_ms,
                duration_ms: duration_ms as u32,
                total_ms: duration_ms,
                is_shared,
                worker: recipient.worker,
                response_limit,
                is_probe: self.is_probe,
                deadline: cx.now.monotonic.plus_ms(duration_ms),
            };
            state.write(Entry::Run(first, run.with(count, Phase::Leased(lease))));
            if let Some(last) = ranges.last_mut()
                && last.first.0 + u64::from(last.count) == first
                && (last.attempt, last.first_seen_ms) == (attempt, first_seen_ms)
            {
                last.count += count;
            } else {
                ranges.push(LeasedRange {
                    first: Offset(first),
                    count,
                    attempt,
                    first_seen_ms,
                });
            }
        }
        state.end_transition(cx);
        Leased {
            lease: id,
            batches,
            ranges,
            is_isolated,
            available: available(state, cx),
            ..Leased::default()
        }
    }

    fn encode(&self, source: PartitionId, slot_epoch: u32) -> Vec<Bytes> {
        let new_encoder =
            || DeliveryEncoder::new(source, self.contract).with_slot_epoch(slot_epoch);
        let mut batches = Vec::new();
        let mut encoder = new_encoder();
        let mut previous_end = 0;
        let mut spare_bytes = self.bytes_left;
        let mut groups = self.parts.chunk_by(Part::shares_batch).peekable();
        while let Some(group) = groups.next() {
            let free = previous_end
                ..groups
                    .peek()
                    .map_or(u64::MAX, |next_group| next_group[0].first);
            match group[0].content {
                Content::Parked(message) => encoder.push(message),
                Content::Source(batch) => {
                    match self.pass_through(batch, group, free, &mut spare_bytes) {
                        Some(bytes) => {
                            batches.extend(mem::replace(&mut encoder, new_encoder()).finish());
                            batches.push(bytes);
                        }
                        None => group
                            .iter()
                            .flat_map(|part| {
                                batch.messages(part.first).take(part.run.count as usize)
                            })
                            .for_each(|message| encoder.push(&message)),
                    }
                }
            }
            previous_end = group[group.len() - 1].offsets().end;
        }
        batches.extend(encoder.finish());
        batches
    }

    /// Returns the parts of a batch without re-encoding them, if the result stays within the `free` offsets.
    fn pass_through(
        &self,
        batch: &SourceBatch,
        parts: &[Part],
        free: Range<u64>,
        spare_bytes: &mut usize,
    ) -> Option<Bytes> {
        if self.needs_headers(batch) || batch.start() < free.start {
            return None;
        }
        let count: u64 = parts.iter().map(|part| u64::from(part.run.count)).sum();
        // The stored batch may include records that are not leased. Clients process only the leased ranges.
        if 2 * count > batch.header.record_count as u64 && batch.end() <= free.end {
            let bytes: usize = parts
                .iter()
                .map(|part| batch.slice(part.offsets()).len())
                .sum();
            let extra_bytes = batch.stored.len().saturating_sub(HEADER_BYTES + bytes);
            if extra_bytes <= *spare_bytes {
                *spare_bytes -= extra_bytes;
                return Some(batch.stored.clone());
            }
        }
        batch.subset(parts.iter().map(Part::offsets))
    }
}

/// The kind of the first suspect that is due, cached and part of the offer.
fn next_suspects(offer: Offer, state: &State, copies: &Copies, cx: &ShareContext) -> Option<Kind> {
    let due = state.parked.due(cx.now.wall.0).take(PASSED_MESSAGES_MAX);
    due.map_while(|parked| Some(Kind::of(&parked, copies.deliverable(parked.copy)?)))
        .find(|kind| match kind {
            Kind::Ordinary => false,
            Kind::Suspect(_) => offer != Offer::OnlyIsolated,
            Kind::Isolated => offer != Offer::NotIsolated,
        })
}

/// A lower estimate of the number of ready messages.
fn available(state: &State, cx: &ShareContext) -> u32 {
    let parked = state.parked.due(cx.now.wall.0).take(64).count()
        + state.parked.redriven_ready()
        + state.parked.waiting_ready();
    u32::try_from(state.window.counts().ready + parked as u64).unwrap_or(u32::MAX)
}
