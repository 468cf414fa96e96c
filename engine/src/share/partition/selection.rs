//! Chooses the messages of a lease and encodes them.
//!
//! Due messages come first, then new messages, then redriven ones. A *suspect*, a message whose previous lease
//! expired, may have crashed its worker. Leases of suspects alternate with those of other messages.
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
use super::entry::{Entry, Lease, Phase, Reason, Run};
use super::parked::ParkedMessage;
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
/// after three crashes and 24 fetches. Halving would need about as many fetches, but nine crashes.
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
        let class = message.history.last_failure().map(|failure| failure.class);
        if parked.reason != Reason::Retry || class != Some(ErrorClass::LeaseExpired) {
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
}

impl Limits {
    /// Selects only the next message.
    pub const NEXT: Self = Self {
        messages_max: 1,
        messages_extra: 0,
        bytes_max: 0,
    };
}

pub(super) struct Selection<'a> {
    parts: Vec<Part<'a>>,
    messages_left: u32,
    messages_extra: u32,
    bytes_left: usize,
    kind: Kind,
    contract: Contract,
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
        limits: Limits,
        offer: Offer,
        state: &State,
        buffers: &'a Buffers,
        cx: &ShareContext,
    ) -> Option<Self> {
        let Buffers { source, copies, .. } = buffers;
        let mut selection = Self {
            parts: Vec::new(),
            messages_left: limits.messages_max,
            messages_extra: limits.messages_extra,
            bytes_left: limits.bytes_max,
            kind: Kind::Ordinary,
            contract: cx.policy.contract,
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
            let prefers_redriven =
                (state.progress.last_lease + 1).is_multiple_of(REDRIVE_INTERVAL_LEASES);
            if prefers_redriven {
                selection.add_parked(state.parked.redriven(), copies, &mut capacity);
            }
            selection.add_parked(state.parked.due(cx.now.wall.0), copies, &mut capacity);
            selection.add_ready(state, source);
            if !prefers_redriven {
                selection.add_parked(state.parked.redriven(), copies, &mut capacity);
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

    fn add_ready(&mut self, state: &State, source: &'a SourceCache) {
        let mut uncached = 0;
        for (mut offset, run) in state.window.ready() {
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
    let parked = state.parked.due(cx.now.wall.0).take(64).count() + state.parked.redriven_ready();
    u32::try_from(state.window.counts().ready + parked as u64).unwrap_or(u32::MAX)
}
