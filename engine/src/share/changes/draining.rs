//! Keeps the order of keys that a cutover has moved to this partition ([`crate::metadata::slots`]).
//!
//! The *sources* are all partitions that had its keys, also those of earlier cutovers. In each *round*, the leader asks their
//! retry logs which keys have unfinished messages below the cutover offsets. A source with few such keys lists them all.
//! Otherwise it answers only for the keys in the query, which are the next keys at the frontier and a page of the held keys.
//! A message of an unfinished key makes it a *held key*, until a later round finds it finished.
//!
//! The whole partition waits for its sources instead under `corelog.order=partition`. The keys that it has admitted before
//! a reset of a source are *unchecked*. Rounds ask for them page by page, and hold those that are unfinished.
//!
//! Invariants:
//! 1. With `Progress::checks_keys`, an ordered message passes the frontier only if its key is held, or a round has found the
//!    key finished in every source. Without it, nothing is leased until all sources are drained. It is set once no key is unchecked.
//! 2. Findings come only from complete rounds. Old findings are safe, because only a reset makes a finished key unfinished.
//!    A redrive does not, because a source answers only once it knows of the cutover, and then redrives no moved key that is finished.
//! 3. Held keys are durable. Findings are not, so a new leader admits no ordered message before its first round.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use minicbor::bytes::ByteVec;

use crate::ids::{Offset, PartitionIndex};
use crate::metadata::placement::KeyRule;
use crate::mutations::{Rule, holds};
use crate::share::context::share_response;
use crate::share::source::{Lookup, SourceCache};
use crate::share::state::State;
use crate::share::tables::entry::{Entry, KeyHash, listed_key};
use crate::share::{
    CallResult, CallToken, Contract, KeyQuery, PausedKey, ShareAction, ShareContext, ShareResponse,
    SourcePosition, SubscriptionKind, UnfinishedKeys,
};
use crate::time::Monotonic;

/// The interval between rounds while messages wait for a source, in milliseconds.
const POLL_INTERVAL_MS: u64 = 200;

/// The interval between the rounds for consecutive pages of held keys, in milliseconds.
const PAGE_INTERVAL_MS: u64 = 20;

/// Those two grow by their own length for each second in which no held key was added or released, up to this factor. Keys can be
/// paused for days.
const BACKOFF_FACTOR_MAX: u64 = 10;

/// The interval between rounds while no message waits, in milliseconds.
const IDLE_INTERVAL_MS: u64 = 5_000;

/// The estimated memory of a key in the findings.
const FINDING_BYTES: usize = 48;

/// What the sources have reported in one round.
#[derive(Debug, Default)]
struct Findings {
    /// The keys in the queries.
    asked: BTreeSet<KeyHash>,
    /// The oldest unfinished message of each reported key.
    unfinished: BTreeMap<KeyHash, SourcePosition>,
    /// Whether every source has listed all of its unfinished keys.
    is_complete: bool,
}

impl Findings {
    fn is_finished(&self, key: KeyHash) -> bool {
        !self.unfinished.contains_key(&key) && (self.is_complete || self.asked.contains(&key))
    }

    fn memory_bytes(&self) -> usize {
        (self.asked.len() + self.unfinished.len()) * FINDING_BYTES
    }
}

/// Queries the sources one at a time. One query is in flight.
#[derive(Debug)]
struct Round {
    /// The index of the source that is being queried.
    source: usize,
    findings: Findings,
    /// The held keys to update at the end.
    page: Vec<KeyHash>,
    /// The next unchecked keys, in ascending order.
    unchecked: Vec<KeyHash>,
    /// Whether the round started before a reset.
    is_outdated: bool,
}

#[derive(Debug, Default)]
pub struct Draining {
    /// The sources that are not drained, oldest first, or `None` until their cutover offsets are known.
    sources: Option<Vec<SourcePosition>>,
    findings: Option<Findings>,
    round: Option<Round>,
    last_round: Monotonic,
    /// The number of held keys after the last round, and since when it has been that.
    held: (usize, Monotonic),
    /// The first held key of the next page, unless it is the first page.
    next_page: Option<KeyHash>,
    /// The keys above this one are unchecked. `None` unless the partition is about to wait by key.
    checked_through: Option<KeyHash>,
    /// Whether the frontier has stopped at a key that the findings do not cover.
    is_frontier_waiting: bool,
    /// The source at which the last round failed, because it has not reached its cutover offset or did not respond.
    obstacle: Option<SourcePosition>,
}

impl Draining {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 2);

    /// Finds the sources, and chooses how to wait for them. Must precede admission.
    pub fn prepare(&mut self, state: &mut State, cx: &ShareContext) {
        if self.sources.is_none() {
            self.sources = find_sources(cx);
        }
        let checked_through = self.checked_through.take().unwrap_or(KeyHash::UNORDERED);
        if !self.allows_leases(state)
            && cx.policy.contract == Contract::PauseKey
            && holds(Rule::DrainedByKey)
        {
            if state.keys_after(checked_through, 1).next().is_some() {
                self.checked_through = Some(checked_through);
            } else {
                state.progress.checks_keys = true;
            }
        }
    }

    pub fn has_unchecked_keys(&self) -> bool {
        self.checked_through.is_some()
    }

    /// Whether no source has an unfinished message that precedes this partition.
    pub fn is_drained(&self) -> bool {
        self.sources.as_ref().is_some_and(Vec::is_empty)
    }

    pub fn allows_leases(&self, state: &State) -> bool {
        self.is_drained() || state.progress.checks_keys
    }

    /// Returns whether the message at `offset` may pass the frontier, and holds its key if a source has not finished it.
    pub fn admit(
        &mut self,
        offset: u64,
        hash: KeyHash,
        key: Option<&[u8]>,
        state: &mut State,
        cx: &ShareContext,
    ) -> bool {
        if self.is_drained() || !hash.is_ordered() || state.held_keys.get(hash).is_some() {
            return true;
        }
        if !state.progress.checks_keys {
            return !self.has_unchecked_keys();
        }
        let findings = self.findings.as_ref();
        if let Some(position) = findings.and_then(|found| found.unfinished.get(&hash)) {
            let held = held_key(key.map(listed_key), offset, *position, cx);
            state.write(Entry::Held(hash, Some(held)));
            return true;
        }
        let is_finished = findings.is_some_and(|found| found.is_finished(hash));
        self.is_frontier_waiting |= !is_finished;
        is_finished
    }

    /// Starts a round if one is due.
    pub fn poll(&mut self, state: &mut State, source: &SourceCache, cx: &mut ShareContext) {
        self.prepare(state, cx);
        if !self.is_due(state, cx.now.monotonic) {
            return;
        }
        // The leader of a source has not stored its cutover offset in the metadata yet.
        if self.sources.is_none() {
            self.last_round = cx.now.monotonic;
            return;
        }
        let held = state
            .held_keys
            .iter_from(self.next_page.unwrap_or_default());
        let page = Vec::from_iter(held.map(|(key, _)| key).take(cx.settings.handover_keys_max));
        let unchecked = self
            .checked_through
            .map(|key| state.keys_after(key, cx.settings.handover_keys_max));
        let unchecked = Vec::from_iter(unchecked.into_iter().flatten());
        let mut asked = BTreeSet::from_iter(page.iter().chain(&unchecked).copied());
        if state.progress.checks_keys
            && !self
                .findings
                .as_ref()
                .is_some_and(|found| found.is_complete)
        {
            asked.append(&mut upcoming_keys(state, source, cx));
        }
        let findings = Findings {
            asked,
            unfinished: BTreeMap::new(),
            is_complete: true,
        };
        let round = Round {
            source: 0,
            findings,
            page,
            unchecked,
            is_outdated: false,
        };
        self.continue_round(round, state, cx);
    }

    pub fn on_response(&mut self, result: CallResult, state: &mut State, cx: &mut ShareContext) {
        // A round from before a reset may report keys as finished whose messages are now delivered again.
        let Some(mut round) = self.round.take().filter(|round| !round.is_outdated) else {
            return;
        };
        let sources = self.sources.as_mut().expect("a round has no sources");
        let source = sources[round.source];
        let Some(reported) = reported_keys(result) else {
            self.obstacle = Some(source);
            self.last_round = cx.now.monotonic;
            return;
        };
        if reported.is_complete && reported.keys.is_empty() {
            sources.remove(round.source);
        } else {
            round.source += 1;
        }
        round.findings.is_complete &= reported.is_complete;
        for (key, offset) in reported.keys {
            let oldest = round.findings.unfinished.entry(KeyHash(key));
            oldest.or_insert(SourcePosition { offset, ..source });
        }
        self.continue_round(round, state, cx);
    }

    /// Queries the next source, or ends the round.
    fn continue_round(&mut self, round: Round, state: &mut State, cx: &mut ShareContext) {
        let Some(source) = self.sources.iter().flatten().nth(round.source) else {
            return self.end_round(round, state, cx);
        };
        let action = if state.progress.checks_keys || !round.unchecked.is_empty() {
            let listed = round.findings.unfinished.len();
            ShareAction::FindUnfinished(KeyQuery {
                below: source.offset,
                keys: round.findings.asked.iter().map(|key| key.0).collect(),
                listed_max: cx.settings.handover_keys_max.saturating_sub(listed),
                added: cx.log.partition,
            })
        } else {
            ShareAction::IsDrained(source.offset, cx.log.partition)
        };
        cx.ask(Self::TOKEN, source.partition, action);
        self.round = Some(round);
    }

    fn end_round(&mut self, round: Round, state: &mut State, cx: &mut ShareContext) {
        // The updates write to the retry log. Deferring them is safe, because the keys only wait for a later round.
        if !cx.is_congested() {
            for key in &round.page {
                update_held_key(*key, &round.findings, state);
                state.end_transition(cx);
            }
            self.next_page = round.page.last().and_then(|last| {
                let mut later = state.held_keys.iter_from(*last).map(|(key, _)| key);
                later.find(|key| key > last)
            });
            self.check_keys(&round, state, cx);
        }
        if self.held.0 != state.held_keys.len() {
            self.held = (state.held_keys.len(), cx.now.monotonic);
        }
        self.findings = (!self.is_drained()).then_some(round.findings);
        self.last_round = cx.now.monotonic;
        self.is_frontier_waiting = false;
        self.obstacle = None;
    }

    /// Holds the round's unchecked keys that are unfinished in a source, as far as the memory allows.
    fn check_keys(&mut self, round: &Round, state: &mut State, cx: &mut ShareContext) {
        let Some(checked_through) = &mut self.checked_through else {
            return;
        };
        for &key in &round.unchecked {
            if let Some(position) = round.findings.unfinished.get(&key)
                && state.held_keys.get(key).is_none()
                && let Some(offset) = state.oldest_of(key)
            {
                if state.message_memory_bytes() > cx.memory_bytes_max {
                    return;
                }
                // A tombstone that a reset has kept may follow messages that have yet to be read again.
                let held = held_key(None, offset.min(state.progress.frontier), *position, cx);
                state.write(Entry::Held(key, Some(held)));
                state.end_transition(cx);
            }
            *checked_through = key;
        }
    }

    /// Makes all keys unchecked, because a source was reset.
    pub fn recheck(&mut self, state: &mut State) {
        self.reset();
        state.progress.checks_keys = false;
        state.write_progress();
    }

    /// Checks the sources again, because their offsets may have been reset too.
    pub fn reset(&mut self) {
        self.round = core::mem::take(self).round;
        if let Some(round) = &mut self.round {
            round.is_outdated = true;
        }
    }

    /// Whether new messages wait for a round, whatever their keys.
    fn blocks_partition(&self, state: &State) -> bool {
        self.is_frontier_waiting || !self.allows_leases(state)
    }

    /// Whether a response is expected soon that may release the partition.
    pub fn is_querying(&self, state: &State) -> bool {
        self.blocks_partition(state)
            && self.sources.is_some()
            && (self.round.is_some() || self.obstacle.is_none())
    }

    /// The source and the cutover offset that the whole partition waits for.
    pub fn stalled_by(&self, state: &State) -> Option<SourcePosition> {
        self.obstacle.filter(|_| self.blocks_partition(state))
    }

    pub fn is_due(&self, state: &State, now: Monotonic) -> bool {
        self.next_wake(state).is_some_and(|due| due <= now)
    }

    /// When the next round is due.
    pub fn next_wake(&self, state: &State) -> Option<Monotonic> {
        let has_held_keys = state.held_keys.len() > 0;
        if self.round.is_some() || (self.is_drained() && !has_held_keys) {
            return None;
        }
        let factor = (self.last_round.ms_since(self.held.1) / 1_000).clamp(1, BACKOFF_FACTOR_MAX);
        let interval_ms = if self.sources.is_none() || self.obstacle.is_some() {
            POLL_INTERVAL_MS
        } else if self.is_frontier_waiting || (self.findings.is_none() && !self.is_drained()) {
            0
        } else if self.has_unchecked_keys() {
            PAGE_INTERVAL_MS
        } else if self.next_page.is_some() {
            factor * PAGE_INTERVAL_MS
        } else if has_held_keys {
            factor * POLL_INTERVAL_MS
        } else {
            IDLE_INTERVAL_MS
        };
        Some(self.last_round.plus_ms(interval_ms))
    }

    pub fn memory_bytes(&self) -> usize {
        let running = self.round.as_ref().map(|round| &round.findings);
        let findings = self.findings.iter().chain(running);
        findings.map(Findings::memory_bytes).sum()
    }
}

fn held_key(
    key: Option<ByteVec>,
    offset: u64,
    waits_for: SourcePosition,
    cx: &ShareContext,
) -> PausedKey {
    PausedKey {
        waits_for: Some(waits_for),
        ..PausedKey::new(key, offset, cx.now.wall.0)
    }
}

/// The partitions that had keys of this one, with their latest cutover offsets. Returns `None` if an offset is not recorded yet.
fn find_sources(cx: &ShareContext) -> Option<Vec<SourcePosition>> {
    // Other kinds deliver only redriven messages, and never read the sources. Versions ascend without a wait.
    let is_ordered =
        cx.subscription.kind == SubscriptionKind::Share && cx.policy.contract.is_ordered();
    if !is_ordered {
        return Some(Vec::new());
    }
    let Some(map) = cx.image.slot_map(cx.subscription.source) else {
        return Some(Vec::new());
    };
    let mut offsets: BTreeMap<u32, Offset> = BTreeMap::new();
    let mut unvisited = BTreeSet::from([cx.log.partition.get()]);
    // A source has a lower index than its new partitions, so each partition is visited once.
    while let Some(added) = unvisited.pop_last() {
        // Retention lowers a cutover offset to 0, but the retry log of the source may still have copies of the deleted
        // messages. The wait therefore uses the original offsets.
        let sources = if holds(Rule::DeletedSourceDrained) {
            Vec::from_iter(map.original_sources(added))
        } else {
            Vec::from_iter(map.sources(added))
        };
        for (source, offset) in sources {
            let latest = offsets.entry(source).or_default();
            *latest = offset?.max(*latest);
            unvisited.insert(source);
        }
    }
    let sources = offsets.into_iter().map(|(source, offset)| SourcePosition {
        partition: PartitionIndex(source),
        offset,
    });
    Some(sources.collect())
}

/// The keys of the next cached messages from the frontier.
fn upcoming_keys(state: &State, source: &SourceCache, cx: &ShareContext) -> BTreeSet<KeyHash> {
    let mut offset = state.progress.frontier;
    let mut keys = Vec::new();
    while keys.len() < cx.settings.handover_keys_max {
        offset = match source.lookup(offset) {
            Lookup::Batch(batch) => {
                let records = batch
                    .records(offset)
                    .take(cx.settings.handover_keys_max - keys.len());
                keys.extend(records.map(|(_, record)| state.key_hash(record.key, cx)));
                batch.end()
            }
            Lookup::Gap(end) | Lookup::Deleted(end) => end,
            Lookup::Uncached => break,
        };
    }
    keys.into_iter().filter(|key| key.is_ordered()).collect()
}

/// Returns `None` if the response does not allow the round to continue.
fn reported_keys(result: CallResult) -> Option<UnfinishedKeys> {
    match share_response(result)? {
        ShareResponse::FindUnfinished(keys) => keys,
        ShareResponse::IsDrained(true) => Some(UnfinishedKeys {
            keys: BTreeMap::new(),
            is_complete: true,
        }),
        _ => None,
    }
}

/// Releases a key that the round has asked for, or records what it waits for now.
fn update_held_key(key: KeyHash, findings: &Findings, state: &mut State) {
    assert!(findings.asked.contains(&key), "a held key was not queried");
    let waits_for = findings.unfinished.get(&key).copied();
    if let Some(held) = state.held_keys.get(key)
        && held.waits_for != waits_for
    {
        let held = waits_for.is_some().then(|| PausedKey {
            waits_for,
            ..held.clone()
        });
        state.write(Entry::Held(key, held));
    }
}

/// Whether this broker's metadata has the cutover that added a partition (invariant 2).
pub fn is_known(added: PartitionIndex, cx: &ShareContext) -> bool {
    let source = cx.source_topic();
    source.is_some_and(|topic| topic.partition(added).is_some())
}

/// Answers the query of an added partition. Returns `None` while messages below the cutover offset are unread or lost, because
/// they may have any key.
pub fn find_unfinished(
    query: &KeyQuery,
    state: &State,
    cx: &ShareContext,
) -> Option<UnfinishedKeys> {
    let below = query.below.0;
    if state.progress.frontier < below || state.progress.gap.is_some() || !is_known(query.added, cx)
    {
        return None;
    }
    // The topic got its order shortly before it grew, and the rows do not have their keys yet.
    if !state.is_indexed_by_key() {
        return None;
    }
    let in_window = state
        .window
        .rows_from(0)
        .map_while(|(offset, row)| (offset < below).then_some(row.key));
    let in_parked = state
        .parked
        .rows_from(0)
        .map_while(|(offset, row)| (offset < below).then_some(row.key));
    let rows = in_window
        .chain(in_parked)
        .chain(state.lanes.keys_below(below));
    let listed_max = query.listed_max.min(cx.settings.handover_keys_max);
    let mut candidates = Vec::from_iter(rows.take(listed_max + 1));
    let is_complete = candidates.len() <= listed_max;
    if !is_complete {
        candidates = query.keys.iter().copied().map(KeyHash).collect();
    }
    let keys = candidates.into_iter().filter_map(|key| {
        let oldest = state.oldest_of(key).filter(|offset| *offset < below)?;
        Some((key.0, Offset(oldest)))
    });
    Some(UnfinishedKeys {
        keys: keys.collect(),
        is_complete,
    })
}

/// Whether a cutover may have moved `key` out of this partition, or any key if it is `None`. Every candidate partitioner
/// counts, because a later publish can narrow the candidates to any of them.
pub fn has_moved(key: Option<&[u8]>, cx: &ShareContext) -> bool {
    let grown = cx.source_topic().filter(|topic| topic.slot_map.is_some());
    let Some(routing) = grown.and_then(|topic| topic.key_routing()) else {
        return false;
    };
    let own = cx.log.partition.get();
    key.is_none_or(|key| match routing.rule {
        KeyRule::Hashes { candidates, .. } => candidates
            .iter()
            .any(|hash| hash.of(key) % routing.table.partitions() != own),
        KeyRule::Table | KeyRule::Unchecked => routing.table.partition_of(key) != own,
    })
}
