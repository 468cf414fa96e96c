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

use crate::ids::Offset;
use crate::mutations::{Rule, holds};
use crate::share::message::{DeliveryEncoder, Message};
use crate::share::source::{Buffers, Copies, Lookup, SourceBatch};
use crate::share::state::State;
use crate::share::tables::entry::{
    Entry, KeyHash, Lease, Origin, ParkedMessage, Phase, Reason, Row,
};
use crate::share::tables::offsets::Offsets;
use crate::share::waiting::delays;
use crate::share::{
    Availability, Contract, ErrorClass, LeaseId, LeaseRequest, Leased, LeasedRange, Recipient,
    ShareContext,
};

/// Bounds the work and the log entries of one lease.
const MESSAGES_MAX: u32 = 16_384;

/// The selection passes over at most this many ready messages that are not cached.
const UNCACHED_MAX: usize = 32;

/// Redriven messages and exempt retries come first in one of this many leases, so that a backlog cannot starve them.
const REDRIVE_INTERVAL_LEASES: u64 = 8;

/// Keys take turns in one of this many large leases. The others take the oldest messages, which share batches and keep the long
/// queues from falling behind.
const TURN_INTERVAL_LEASES: u64 = 4;
const LARGE_LEASE_MESSAGES: u32 = 64;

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
pub enum Offer {
    All,
    NotIsolated,
    OnlyIsolated,
}

/// Selects only the next message.
pub const NEXT: LeaseRequest = LeaseRequest {
    messages_max: 1,
    messages_extra: 0,
    bytes_max: 0,
    run_max: 1,
    lease_ms: 0,
    session: None,
    is_combined: false,
};

pub struct Selection<'a> {
    parts: Vec<Part<'a>>,
    /// Its limits fall as parts are added.
    request: LeaseRequest,
    /// The number of parked messages, and of retries among them, that may still be added.
    parked_left: usize,
    retries_left: u32,
    has_retries: bool,
    kind: Kind,
    contract: Contract,
    buffers: &'a Buffers,
}

struct Part<'a> {
    offset: u64,
    row: Row,
    content: Content<'a>,
}

#[derive(Clone, Copy)]
enum Content<'a> {
    Source(&'a SourceBatch),
    Parked(&'a Message),
}

impl Part<'_> {
    fn shares_batch(&self, other: &Self) -> bool {
        matches!((self.content, other.content), (Content::Source(a), Content::Source(b)) if ptr::eq(a, b))
    }
}

impl<'a> Selection<'a> {
    /// Returns `None` if no message is both ready and cached.
    pub fn new(
        mut request: LeaseRequest,
        offer: Offer,
        state: &State,
        buffers: &'a Buffers,
        cx: &ShareContext,
    ) -> Option<Self> {
        let (retries_left, messages_max) = state.outage.limits(cx.now.monotonic);
        let messages_max = messages_max.min(MESSAGES_MAX);
        request.messages_max = request.messages_max.min(messages_max);
        request.messages_extra = request
            .messages_extra
            .min(messages_max - request.messages_max);
        let leased = state.window.counts.parked as usize;
        // Only finishing parked messages releases their memory, so the limit must allow one lease of them.
        let has_memory = leased == 0 || state.window.memory_bytes() <= cx.memory_bytes_max;
        let mut selection = Self {
            parts: Vec::new(),
            request,
            parked_left: usize::from(has_memory)
                * cx.settings.window_messages_max.saturating_sub(leased),
            retries_left,
            has_retries: false,
            kind: Kind::Ordinary,
            contract: cx.policy.contract,
            buffers,
        };
        let suspects = next_suspects(offer, state, &buffers.copies, cx)
            .filter(|_| selection.parked_left > 0 && retries_left > 0);
        let prefers_suspects =
            suspects.is_some() && (!state.has_leased_suspects || !holds(Rule::SuspectsSplit));
        if offer != Offer::OnlyIsolated && !prefers_suspects {
            selection.add_ordinary(state, cx);
            if request.run_max > 1 {
                selection.add_successors(request.run_max, state, cx);
            }
        }
        if selection.parts.is_empty()
            && let Some(kind) = suspects
        {
            selection.kind = kind;
            selection.request.messages_max = request.messages_max.min(selection.response_limit());
            selection.add_parked(state.parked.due(Reason::Retry, cx.now.wall.0));
        }
        (!selection.parts.is_empty()).then_some(selection)
    }

    fn add_ordinary(&mut self, state: &State, cx: &ShareContext) {
        let is_exempt =
            |offset: &u64| state.outage.is_ongoing() && state.outage.exempt.contains(offset);
        let due = |reason| {
            let due = state.parked.due(reason, cx.now.wall.0);
            due.filter(move |(offset, _)| reason != Reason::Retry || !is_exempt(offset))
        };
        let number = state.progress.last_lease + 1;
        let prefers_redriven = number.is_multiple_of(REDRIVE_INTERVAL_LEASES);
        // The keys of the window and those of the lanes take turns.
        let prefers_lanes = number.is_multiple_of(2);
        // So do retries and untried messages, if an outage limits both.
        let prefers_retries = prefers_lanes || state.outage.trickle_end.is_none();
        if prefers_redriven {
            self.add_exempt(state, cx);
            self.add_parked(due(Reason::Redriven));
        }
        if prefers_retries {
            self.add_parked(due(Reason::Retry));
        }
        self.add_delayed(state, cx);
        if prefers_lanes {
            self.add_parked(state.parked.waiting());
        }
        if state.shortage.stops_untried() {
            // They stay in the source until the failures are resolved.
        } else if self.request.messages_max < LARGE_LEASE_MESSAGES
            || number % TURN_INTERVAL_LEASES == 1
        {
            self.add_ready(state.window.ready());
        } else {
            self.add_ready(state.window.oldest_ready());
        }
        if !prefers_lanes {
            self.add_parked(state.parked.waiting());
        }
        if !prefers_retries {
            self.add_parked(due(Reason::Retry));
        }
        if !prefers_redriven {
            self.add_exempt(state, cx);
            self.add_parked(due(Reason::Redriven));
        }
    }

    /// Adds the retries that are no probes.
    fn add_exempt(&mut self, state: &State, cx: &ShareContext) {
        let probes = (
            mem::replace(&mut self.retries_left, u32::MAX),
            self.has_retries,
        );
        self.add_parked(state.exempt_retries(cx.now.wall.0));
        (self.retries_left, self.has_retries) = probes;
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
        NonZeroU16::new(u16::try_from(limit).unwrap_or(u16::MAX)).filter(|_| is_split)
    }

    fn add(&mut self, offset: u64, row: Row, content: Content<'a>, bytes: usize) {
        // The first part is always taken, or a message above the client's size limit could never be delivered.
        if bytes > self.request.bytes_max && !self.parts.is_empty() {
            self.request.messages_max = 0;
            self.request.messages_extra = 0;
        } else {
            self.request.messages_max -= 1;
            self.request.bytes_max = self.request.bytes_max.saturating_sub(bytes);
            self.parts.push(Part {
                offset,
                row,
                content,
            });
        }
    }

    /// Adds the due delayed messages, up to the first that the next poll lets join its key.
    fn add_delayed(&mut self, state: &State, cx: &ShareContext) {
        let copies = &self.buffers.copies;
        let due = state.parked.due(Reason::Delayed, cx.now.wall.0);
        self.add_parked(due.take_while(|(_, row)| {
            let message = copies.deliverable(row.copy);
            message.is_some_and(|message| delays::key_to_join(row, message, state, cx).is_none())
        }));
    }

    fn add_parked(&mut self, mut queue: impl Iterator<Item = (u64, ParkedMessage)>) {
        let mut passed = 0;
        while self.request.messages_max > 0
            && self.parked_left > 0
            && passed < PASSED_MESSAGES_MAX
            && let Some((offset, parked)) = queue.next()
            && (parked.reason != Reason::Retry || self.retries_left > 0)
            && let Some(message) = self.buffers.copies.deliverable(parked.copy)
        {
            if Kind::of(&parked, message) != self.kind {
                passed += 1;
                continue;
            }
            let origin = if parked.reason == Reason::Delayed {
                Origin::Delayed
            } else {
                Origin::Parked
            };
            let row = Row {
                key: parked.key,
                bytes: 0,
                timestamp_ms: parked.timestamp_ms,
                origin,
            };
            let bytes = HEADER_BYTES + ADDED_HEADER_BYTES + message.bytes();
            self.add(offset, row, Content::Parked(message), bytes);
            self.parked_left -= 1;
            self.retries_left -= u32::from(parked.reason == Reason::Retry);
            self.has_retries |= parked.reason == Reason::Retry;
        }
    }

    fn add_ready(&mut self, rows: impl Iterator<Item = (u64, Row)>) {
        let mut uncached = 0;
        for (offset, row) in rows {
            let previous = match self.parts.last() {
                Some(&Part {
                    offset: last,
                    content: Content::Source(batch),
                    ..
                }) if last < offset && offset < batch.end() => Some(batch),
                _ => None,
            };
            // The rest of a split batch would have to be sent again.
            if self.request.messages_max == 0
                && previous
                    .is_some_and(|batch| batch.end() - offset <= self.request.messages_extra.into())
            {
                self.request.messages_max = 1;
                self.request.messages_extra -= 1;
            }
            if self.request.messages_max == 0 || uncached == UNCACHED_MAX {
                return;
            }
            if let Lookup::Batch(batch) =
                previous.map_or_else(|| self.buffers.source.lookup(offset), Lookup::Batch)
                && let Some(record) = batch.record(offset)
            {
                let added_bytes = usize::from(previous.is_none()) * HEADER_BYTES
                    + usize::from(self.needs_headers(batch)) * ADDED_HEADER_BYTES;
                self.add(
                    offset,
                    row,
                    Content::Source(batch),
                    record.len() + added_bytes,
                );
            } else {
                uncached += 1;
            }
        }
    }

    /// Extends each ordered message to a run of at most `run_max`. The keys share the remaining room equally.
    fn add_successors(&mut self, run_max: u32, state: &State, cx: &ShareContext) {
        let may_lead = |part: &&Part| {
            // A message that has failed may well fail again, and its successors would be sent in vain.
            let has_failed =
                matches!(part.content, Content::Parked(message) if message.history.attempts > 0);
            let was_in_expired_run = state.expired_runs.get(&part.row.key) >= Some(&part.offset);
            part.row.key.is_ordered() && !has_failed && !was_in_expired_run
        };
        let heads = self.parts.iter().filter(may_lead);
        let heads: Vec<(KeyHash, u64)> = heads.map(|part| (part.row.key, part.offset)).collect();
        for (index, &(key, mut offset)) in heads.iter().enumerate() {
            let share = self
                .request
                .messages_max
                .div_ceil((heads.len() - index) as u32);
            for _ in 0..share.min(run_max - 1) {
                let Some(next) = state.next_in_turn(key, offset + 1) else {
                    break;
                };
                let count = self.parts.len();
                if let Some(parked) = state.parked.get(next) {
                    let is_undelivered = matches!(parked.reason, Reason::Waiting | Reason::Delayed);
                    let due = (is_undelivered && parked.due_ms <= cx.now.wall.0)
                        .then_some((next, parked));
                    self.add_parked(due.into_iter());
                } else {
                    self.add_ready(state.window.get(next).map(|row| (next, row)).into_iter());
                }
                // A run has no holes, so it ends before a message that is not due, not buffered or too large.
                if self.parts.len() == count {
                    break;
                }
                offset = next;
            }
        }
    }

    fn needs_headers(&self, batch: &SourceBatch) -> bool {
        self.contract == Contract::ConvergeByVersion || batch.has_reserved_headers
    }

    /// Logs the lease and returns its messages.
    pub fn grant(
        mut self,
        recipient: &Recipient,
        state: &mut State,
        cx: &mut ShareContext,
    ) -> Leased {
        let request = self.request;
        self.parts.sort_unstable_by_key(|part| part.offset);
        let batches = self.encode(cx);
        state.progress.last_lease += 1;
        let id = LeaseId(state.progress.last_lease);
        let duration_ms = cx.policy.lease_total_ms_max.min(request.lease_ms.into());
        let total = self.parts.len() as u32;

        let is_isolated = self.is_isolated();
        // Whether a known worker held nothing else is confirmed only after the expiry.
        let is_shared =
            recipient.worker.is_some() || (!is_isolated && (total > 1 || request.is_combined));
        let lease = Lease {
            id,
            session: request.session,
            attempt: 1,
            first_seen_ms: cx.now.wall.0,
            duration_ms: duration_ms as u32,
            total_ms: duration_ms,
            is_shared,
            worker: recipient.worker,
            response_limit: self.next_response_limit(total, recipient),
            is_probe: state.outage.is_ongoing(),
            deadline: cx.now.monotonic.plus_ms(duration_ms),
        };
        state.has_leased_suspects = self.kind != Kind::Ordinary;
        state.progress.totals.delivered += u64::from(total);
        let read_end = state.progress.frontier + cx.settings.scan_records as u64;
        state
            .outage
            .on_leased(self.has_retries, read_end, cx.now.monotonic);
        let mut offsets = Offsets::default();
        let mut ranges: Vec<LeasedRange> = Vec::new();
        for Part {
            offset,
            row,
            content,
        } in self.parts
        {
            let (attempt, first_seen_ms) = match content {
                Content::Parked(Message { history, .. }) if history.attempts > 0 => {
                    state.outage.exempt.remove(&offset);
                    state.progress.totals.redelivered += 1;
                    (history.attempts.saturating_add(1), history.first_seen_ms)
                }
                _ => (1, lease.first_seen_ms),
            };
            match content {
                Content::Source(_) => offsets.push(offset),
                Content::Parked(_) => state.write(Entry::Row(
                    offset,
                    row,
                    Phase::Leased(Lease {
                        attempt,
                        first_seen_ms,
                        ..lease
                    }),
                )),
            }
            match ranges.last_mut() {
                Some(last)
                    if (
                        last.first.0 + u64::from(last.count),
                        last.attempt,
                        last.first_seen_ms,
                    ) == (offset, attempt, first_seen_ms) =>
                {
                    last.count += 1
                }
                _ => ranges.push(LeasedRange {
                    first: Offset(offset),
                    count: 1,
                    attempt,
                    first_seen_ms,
                }),
            }
        }
        if !offsets.ranges().is_empty() {
            state.write(Entry::Leased(lease, offsets));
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

    fn encode(&self, cx: &ShareContext) -> Vec<Bytes> {
        let slots = cx.image.slot_map(cx.subscription.source);
        let slot_epoch = slots.map_or(0, |slots| slots.epoch_of(cx.log.partition.get()));
        let new_encoder =
            || DeliveryEncoder::new(cx.source(), self.contract).with_slot_epoch(slot_epoch);
        let mut batches = Vec::new();
        let mut encoder = new_encoder();
        let mut previous_end = 0;
        let mut spare_bytes = self.request.bytes_max;
        let mut groups = self.parts.chunk_by(Part::shares_batch).peekable();
        while let Some(group) = groups.next() {
            let free = previous_end
                ..groups
                    .peek()
                    .map_or(u64::MAX, |next_group| next_group[0].offset);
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
                            .filter_map(|part| batch.messages(part.offset).next())
                            .for_each(|message| encoder.push(&message)),
                    }
                }
            }
            previous_end = group[group.len() - 1].offset + 1;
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
        let offsets = parts.iter().map(|part| part.offset);
        // The stored batch may include records that are not leased. Clients process only the leased ranges.
        if 2 * parts.len() > batch.header.record_count as usize && batch.end() <= free.end {
            let bytes: usize = offsets
                .clone()
                .filter_map(|offset| batch.record(offset))
                .map(<[u8]>::len)
                .sum();
            let extra_bytes = batch.stored.len().saturating_sub(HEADER_BYTES + bytes);
            // Sending a few of them costs less than a copy of the others.
            if extra_bytes <= (*spare_bytes).min(bytes / 4) {
                *spare_bytes -= extra_bytes;
                return Some(batch.stored.clone());
            }
        }
        Some(batch.subset(offsets))
    }
}

/// The kind of the first suspect that is due, cached and part of the offer.
fn next_suspects(offer: Offer, state: &State, copies: &Copies, cx: &ShareContext) -> Option<Kind> {
    let due = state
        .parked
        .due(Reason::Retry, cx.now.wall.0)
        .take(PASSED_MESSAGES_MAX);
    due.map_while(|(_, parked)| Some(Kind::of(&parked, copies.deliverable(parked.copy)?)))
        .find(|kind| match kind {
            Kind::Ordinary => false,
            Kind::Suspect(_) => offer != Offer::OnlyIsolated,
            Kind::Isolated => offer != Offer::NotIsolated,
        })
}

/// A lower estimate of the number of ready messages.
fn available(state: &State, cx: &ShareContext) -> u32 {
    let (retries_max, messages_max) = state.outage.limits(cx.now.monotonic);
    let parked = state
        .parked
        .ready_count(cx.now.wall.0, 64, retries_max.min(64) as usize);
    (state.window.counts.ready + parked.max(state.exempt_retries(cx.now.wall.0).count()) as u64)
        .min(messages_max.into()) as u32
}
