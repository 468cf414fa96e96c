//! The leader's view of one follower: its match offset and in-flight appends.
//!
//! Batches are never retransmitted on a timer. A follower that missed an append rejects the next
//! append or heartbeat, and the leader resumes from the follower's position.
//!
//! Invariants:
//! 1. `match_offset` was acknowledged by the follower in this epoch, with the epoch entry durable.
//!    It never decreases.
//! 2. Message timestamps are unique, so a response identifies its request.
//! 3. Unacknowledged bytes are limited to the window plus one append.
//! 4. `in_flight_bytes` is the size of the appends in `in_flight`.
//! 5. A quiesced follower has acknowledged the whole log, and has agreed to the last message that it was sent.

use alloc::collections::VecDeque;

use super::copy_pacer::CopyPacer;
use super::link::{LinkContacts, LinkHeartbeats, LinkPeer};
use super::message::{Acknowledge, CoreAddress, Diverge, Quiesce};
use super::path::PathEstimate;
use super::settings::ReplicationSettings;
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::invariants::{Checker, invariant_eq};
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::log::{EpochEnd, Preceding};
use crate::mutations::{Rule, holds};
use crate::time::Monotonic;

/// Number of probes without a response after which the backoff reaches the heartbeat interval.
const FAST_PROBES: u32 = 7;

/// The same for a follower that is creating its log, whose backoff reaches half of the lease.
const CREATION_PROBES: u32 = 3;

/// A follower without consumers waits this many times longer for a high watermark, which the next append usually carries.
const UNREAD_DELAY_FACTOR: u64 = 10;

/// The replication state of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The leader is searching for the offset up to which the logs match.
    Probing,
    /// Batches are sent as they are appended.
    Streaming,
    /// The follower's log is being reset to the batch that contains the leader's log start offset.
    Resetting,
    /// The follower lost acknowledged data and no longer counts toward a quorum.
    Lost,
}

/// A request to quiesce that was the last message to the follower.
#[derive(Clone, Copy, Debug)]
struct Quiescence {
    request: Quiesce,
    address: CoreAddress,
    /// The generation of the follower's core, once it has agreed.
    generation: Option<u64>,
}

/// The kind of message to send next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextMessage {
    /// No message is due.
    Nothing,
    /// An append without batches.
    Heartbeat,
    /// Batches from [`FollowerProgress::next_offset`], or from the log start offset if that is
    /// higher.
    Batches,
    /// A log reset to [`FollowerProgress::next_offset`].
    Reset,
}

/// The offsets of the leader's log.
#[derive(Clone, Copy, Debug)]
pub struct LeaderOffsets {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// All records below this offset are committed.
    pub high_watermark: Offset,
}

/// An append that the follower has not acknowledged.
#[derive(Clone, Copy, Debug)]
struct SentAppend {
    end: Offset,
    bytes: usize,
}

/// A message that the follower has applied, and the offset that it then acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Confirmation {
    sent_at: Monotonic,
    end: Offset,
}

/// The high watermark at an earlier time.
#[derive(Clone, Copy, Debug)]
struct CatchUpTarget {
    high_watermark: Offset,
    at: Monotonic,
}

/// A log start offset of the leader, and the base offset of the batch that contains it.
#[derive(Clone, Copy, Debug)]
struct ResetBase {
    log_start_offset: Offset,
    base: Offset,
}

/// The replication progress of one follower.
#[derive(Debug)]
pub struct FollowerProgress {
    /// The follower's log ID.
    pub log_id: LogId,
    /// Whether its acknowledgments count toward the quorum.
    pub is_voter: bool,
    mode: Mode,
    next_offset: Offset,
    /// The end and epoch of the last batch that was sent or looked up.
    last_read: Preceding,
    match_offset: Option<Offset>,
    /// The timestamp of the last message sent before `match_offset` was acknowledged. A response to
    /// any later message must reflect that acknowledgment.
    acknowledged_after: Monotonic,
    in_flight: VecDeque<SentAppend>,
    in_flight_bytes: usize,
    path: PathEstimate,
    /// Messages sent since the last response, for the probe backoff.
    probes: u32,
    /// Whether the follower creates a deferred log before its first response.
    awaits_creation: bool,
    /// When the last message was sent. `None` makes the next one due immediately.
    last_sent_at: Option<Monotonic>,
    /// The timestamp of the last message.
    timestamp: Monotonic,
    /// Responses to messages older than this are stale.
    stale_before: Monotonic,
    last_contact: Option<Monotonic>,
    newest_confirmation: Confirmation,
    quiescence: Option<Quiescence>,
    /// The last contact of the link when the follower stopped being quiesced.
    link_contact: Option<Monotonic>,
    /// The follower holds every record that was committed at this time.
    caught_up_at: Option<Monotonic>,
    /// Set until the follower has reached it.
    catch_up_target: Option<CatchUpTarget>,
    sent_high_watermark: Offset,
    has_consumers: bool,
    /// From the last response.
    lacks_space: bool,
    /// Whether the follower gets no batches, because it lacks space.
    pub is_held_back: bool,
    reset_base: Option<ResetBase>,
    /// Whether a catch-up read is in flight.
    pub is_reading: bool,
    /// The rate limit of a learner.
    pub copy: CopyPacer,
    /// Reads are paused until the next heartbeat, because one failed or the read limit was reached.
    is_paused: bool,
}

impl FollowerProgress {
    /// Creates the progress of a follower whose position is unknown. Probing starts at `next`.
    pub fn new(log_id: LogId, is_voter: bool, next_offset: Offset) -> Self {
        Self {
            log_id,
            is_voter,
            mode: Mode::Probing,
            next_offset,
            last_read: Preceding::default(),
            match_offset: None,
            acknowledged_after: Monotonic::default(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            path: PathEstimate::default(),
            probes: 0,
            awaits_creation: false,
            last_sent_at: None,
            timestamp: Monotonic::default(),
            stale_before: Monotonic::default(),
            last_contact: None,
            newest_confirmation: Confirmation::default(),
            quiescence: None,
            link_contact: None,
            caught_up_at: None,
            catch_up_target: None,
            sent_high_watermark: Offset::ZERO,
            has_consumers: true,
            lacks_space: false,
            is_held_back: false,
            reset_base: None,
            is_reading: false,
            copy: CopyPacer::default(),
            is_paused: false,
        }
    }

    /// Probes less often until the first response, which the follower sends by itself once it has created its log.
    pub fn await_creation(&mut self) {
        self.awaits_creation = true;
    }

    /// The first offset that has not been sent.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// The follower's durable match offset. `None` until it has the epoch entry, or if it is lost.
    pub fn match_offset(&self) -> Option<Offset> {
        if self.is_lost() {
            None
        } else {
            self.match_offset
        }
    }

    /// Whether the follower is known to have stored all records below `offset`.
    pub fn has_reached(&self, offset: Offset) -> bool {
        self.match_offset().is_some_and(|matched| matched >= offset)
    }

    /// The shortest round trip to the follower in milliseconds, or zero within a region.
    pub fn round_trip_ms(&self) -> u64 {
        self.path.round_trip_ms()
    }

    pub(crate) fn path(&self) -> &PathEstimate {
        &self.path
    }

    /// Whether the unacknowledged appends fill a window of this size.
    pub fn fills(&self, window_bytes: usize) -> bool {
        self.in_flight_bytes >= window_bytes
    }

    /// Whether the follower has reached the reserve of its disk.
    pub fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    /// Whether the follower lost data that it had acknowledged.
    pub fn is_lost(&self) -> bool {
        self.mode == Mode::Lost
    }

    /// Whether the follower responded to a message sent at or after `earliest`.
    pub fn has_responded_since(&self, earliest: Monotonic) -> bool {
        !self.is_lost()
            && self
                .last_contact
                .is_some_and(|last_contact| last_contact >= earliest)
    }

    /// Whether the follower has stored the log start offset `start`, which all messages from `announced_at` have carried.
    /// The rejection of such a message does not prove that.
    pub fn has_stored_start(&self, start: Offset, announced_at: Monotonic) -> bool {
        let Confirmation { sent_at, end } = self.newest_confirmation;
        !self.is_lost() && sent_at >= announced_at && end >= start
    }

    fn record_confirmation(&mut self, sent_at: Monotonic, end: Offset) {
        self.newest_confirmation = self.newest_confirmation.max(Confirmation { sent_at, end });
    }

    /// Like [`Self::has_responded_since`], but the heartbeats of the link count while the follower is quiesced.
    pub fn has_contact_since(&self, earliest: Monotonic, links: &LinkContacts) -> bool {
        self.has_responded_since(earliest)
            || (!self.is_lost() && self.link_contact(links).is_some_and(|at| at >= earliest))
    }

    fn link_contact(&self, links: &LinkContacts) -> Option<Monotonic> {
        let current = self
            .quiesced_peer()
            .and_then(|peer| links.answered_at(peer));
        current.max(self.link_contact)
    }

    /// The follower's core, if the follower is quiesced.
    pub fn quiesced_peer(&self) -> Option<LinkPeer> {
        let Quiescence {
            address,
            generation,
            ..
        } = self.quiescence?;
        Some(LinkPeer {
            address,
            generation: generation?,
        })
    }

    fn has_acknowledged_all(&self, log: &LeaderOffsets) -> bool {
        let has_log = self.match_offset == Some(log.end) && self.sent_high_watermark == log.end;
        self.mode == Mode::Streaming
            && self.next_offset == log.end
            && self.last_sent_at.is_some()
            && !self.is_reading
            && (has_log || !holds(Rule::AcknowledgedBeforeQuiesced))
    }

    /// Whether the heartbeat that is due can be a request to quiesce. One that is ignored is followed by a heartbeat.
    pub fn may_quiesce(&self, log: &LeaderOffsets) -> bool {
        // The heartbeats of a link would not tell when the follower has space again.
        self.probes == 0 && !self.lacks_space && self.has_acknowledged_all(log)
    }

    /// Records that the message with the last timestamp is `request`.
    pub fn record_quiesce(&mut self, request: Quiesce, address: CoreAddress) {
        self.quiescence = Some(Quiescence {
            request,
            address,
            generation: None,
        });
    }

    /// Handles the follower's agreement in the leader's epoch.
    pub fn on_quiesced(&mut self, response: &Quiesce, now: Monotonic) {
        let generation = response.generation;
        // A delayed agreement to an earlier request is void, because a later message has woken the follower.
        if let Some(quiescence) = &mut self.quiescence
            && *response
                == (Quiesce {
                    generation,
                    ..quiescence.request
                })
        {
            quiescence.generation = Some(generation);
            self.record_response(response.sent_at, now);
            self.record_confirmation(response.sent_at, response.end);
            self.caught_up_at = self.caught_up_at.max(self.last_contact);
        }
    }

    /// Whether the follower is quiesced, although the link no longer speaks for both replicas.
    pub fn has_ended_agreement(&self, heartbeats: &LinkHeartbeats, links: &LinkContacts) -> bool {
        let agreement = self.quiescence.zip(self.quiesced_peer());
        agreement.is_some_and(|(Quiescence { request, .. }, peer)| {
            request.generation != heartbeats.generation()
                || !heartbeats.has_target(peer.address)
                || links.has_ended(peer)
        })
    }

    /// Resumes the follower's own heartbeats if the log has changed or the agreement has ended.
    pub fn review_quiescence(
        &mut self,
        log: &LeaderOffsets,
        heartbeats: &LinkHeartbeats,
        links: &LinkContacts,
    ) {
        let Some(Quiescence {
            request,
            generation: Some(_),
            ..
        }) = self.quiescence
        else {
            return;
        };
        let has_ended = self.has_ended_agreement(heartbeats, links);
        if has_ended
            || (request.start, request.end) != (log.start, log.end)
            || !self.has_acknowledged_all(log)
        {
            self.link_contact = self.link_contact(links);
            self.quiescence = None;
            // The next message must be a heartbeat. A follower that has left its role would ignore another request, and the
            // request would restore the link's heartbeats before the other partitions have noticed their end.
            self.probes = self.probes.max(u32::from(has_ended));
        }
    }

    /// Whether the follower has reached the high watermark and receives batches as they are
    /// appended.
    pub fn is_caught_up(&self, log: &LeaderOffsets) -> bool {
        self.mode == Mode::Streaming
            && self.next_offset >= log.end
            && !self.is_reading
            && self.has_reached(log.high_watermark)
    }

    /// Whether only its distance keeps the follower below the high watermark. Under load, a follower that is farther away
    /// than the quorum never reaches it.
    pub fn keeps_up_at_distance(&self, log: &LeaderOffsets, now: Monotonic) -> bool {
        let is_recent = |at| now.ms_since(at) < 2 * self.round_trip_ms();
        self.mode == Mode::Streaming
            && self.next_offset >= log.end
            && self.caught_up_at.is_some_and(is_recent)
    }

    /// Updates the follower's lag after an acknowledgement. Under load the slower follower is always behind the
    /// current high watermark, so it is also compared with an earlier one.
    pub fn track_lag(&mut self, high_watermark: Offset, now: Monotonic) {
        if let Some(target) = self.catch_up_target
            && self.has_reached(target.high_watermark)
        {
            self.catch_up_target = None;
            self.caught_up_at = Some(target.at);
        }
        if self.has_reached(high_watermark) {
            self.caught_up_at = Some(now);
        } else {
            self.catch_up_target.get_or_insert(CatchUpTarget {
                high_watermark,
                at: now,
            });
        }
    }

    /// Whether the follower is in sync, and so close to the high watermark that commits can start to depend on it.
    pub fn keeps_up(&self, log: &LeaderOffsets, links: &LinkContacts, now: Monotonic) -> bool {
        const LAG_MS_MAX: u64 = 1_000;
        self.is_in_sync(links, now)
            && (self.has_reached(log.high_watermark)
                || self
                    .caught_up_at
                    .is_some_and(|at| now.ms_since(at) <= LAG_MS_MAX))
    }

    /// Whether the follower lags by at most [`REPLICA_LAG_MS_MAX`].
    pub fn is_in_sync(&self, links: &LinkContacts, now: Monotonic) -> bool {
        let is_recent = |at| now.ms_since(at) <= REPLICA_LAG_MS_MAX;
        !self.is_lost()
            && (self.caught_up_at.is_some_and(is_recent)
                || self.link_contact(links).is_some_and(is_recent))
    }

    /// Whether the follower is within one append of the log end, apart from the appends that are in transit.
    pub fn is_nearly_caught_up(
        &self,
        log: &LeaderOffsets,
        settings: &ReplicationSettings,
        now: Monotonic,
    ) -> bool {
        self.mode == Mode::Streaming
            && self.next_offset >= log.end
            && self.in_flight_bytes <= settings.append_bytes + self.path.capacity_bytes(now)
    }

    /// Handles an acknowledgment in the leader's epoch.
    pub fn on_acknowledge(&mut self, ack: &Acknowledge, epoch: LeaderEpoch, now: Monotonic) {
        self.record_space(ack.lacks_space, ack.sent_at);
        self.record_response(ack.sent_at, now);
        self.record_confirmation(ack.sent_at, ack.end);
        self.has_consumers = ack.has_consumers;
        // Responses can be reordered. Only one to a message sent after the acknowledgment can prove a loss.
        let is_after = ack.sent_at > self.acknowledged_after;
        let expected_epoch = if holds(Rule::AcknowledgementOfEpoch) {
            epoch
        } else {
            ack.epoch
        };
        if ack.history_epoch == Some(expected_epoch) || !holds(Rule::EntryBeforeCommit) {
            if self.match_offset.is_none_or(|matched| matched < ack.end) {
                self.match_offset = Some(ack.end);
                self.acknowledged_after = self.timestamp;
            }
        } else if self.match_offset.is_some() && is_after {
            // The follower lost an epoch entry that was durable.
            self.mode = Mode::Lost;
        }
        while let Some(append) = self.in_flight.pop_front_if(|append| append.end <= ack.end) {
            self.in_flight_bytes -= append.bytes;
            self.path.on_acknowledged(append.bytes, now);
        }
        let is_searching = matches!(self.mode, Mode::Probing | Mode::Resetting);
        // A late acknowledgment of a message from before the search says nothing about the offset being probed.
        if is_searching && self.last_sent_at.is_some() && ack.sent_at >= self.stale_before {
            self.mode = Mode::Streaming;
        }
    }

    /// Handles a rejected append. `local_epoch_end` is the leader's newest epoch at or below the
    /// one in the response, with its end offset. `history_start` is the offset of the leader's oldest
    /// epoch entry.
    pub fn on_diverge(
        &mut self,
        divergence: &Diverge,
        local_epoch_end: Option<EpochEnd>,
        log_start_offset: Offset,
        history_start: Offset,
        now: Monotonic,
    ) {
        self.record_space(divergence.lacks_space, divergence.sent_at);
        self.record_response(divergence.sent_at, now);
        // After one lost append, the follower rejects all later ones in flight. Only the first rejection may rewind the
        // position, or the same batches would be resent for each.
        if divergence.sent_at < self.stale_before
            || !matches!(self.mode, Mode::Probing | Mode::Streaming)
        {
            return;
        }
        // The follower has missed messages, and may have returned on another route.
        self.path = PathEstimate::default();
        self.path.on_response(divergence.sent_at, now);
        // A log with the current epoch entry can always report an epoch. If it reports none, the
        // request's epoch was no longer in the leader's history.
        let has_lost = divergence.last_epoch.is_some()
            && self
                .match_offset
                .is_some_and(|matched| divergence.end < matched);
        // The follower has less than it acknowledged, so its disk has lost data, unless this rejection is merely older
        // than the acknowledgment.
        if has_lost && divergence.sent_at > self.acknowledged_after {
            self.mode = Mode::Lost;
            return;
        }
        let common_end = match local_epoch_end {
            Some(local) => divergence.end.min(local.end),
            // The logs may share an epoch whose entry the leader has evicted.
            None => divergence.end.min(log_start_offset.max(history_start)),
        };
        // Every round must move backward, regardless of the response.
        let next = if common_end < divergence.rejected_offset {
            common_end
        } else {
            log_start_offset
        };
        // The leader has deleted the records that the follower needs next, or the logs match only below them.
        if next < log_start_offset || divergence.rejected_offset <= log_start_offset {
            return self.start_reset(log_start_offset);
        }
        // Logs that share an epoch match up to the smaller of their end offsets for it.
        let is_match =
            local_epoch_end.is_some_and(|local| divergence.last_epoch == Some(local.epoch));
        self.resume_from(next);
        self.mode = if is_match {
            Mode::Streaming
        } else {
            Mode::Probing
        };
    }

    /// Starts a reset if the follower needs records below `log_start_offset`, which are deleted.
    pub fn reset_if_below(&mut self, log_start_offset: Offset) {
        let lowest = self.base_of(log_start_offset);
        let needs_reset = match self.mode {
            Mode::Probing | Mode::Streaming => {
                self.next_offset < lowest.unwrap_or(log_start_offset)
            }
            // Retention or DeleteRecords can advance the log start while a reset is under way.
            Mode::Resetting => lowest.is_none() && self.next_offset != log_start_offset,
            Mode::Lost => false,
        };
        if needs_reset {
            self.start_reset(log_start_offset);
        }
    }

    /// Whether the follower must be reset but the base offset is not known yet.
    pub fn needs_reset_base(&self, log_start_offset: Offset) -> bool {
        self.mode == Mode::Resetting && self.base_of(log_start_offset).is_none()
    }

    /// Records that the batch containing `log_start_offset` starts at `base`, the target offset for a
    /// reset.
    pub fn set_reset_base(&mut self, log_start_offset: Offset, base: Offset) {
        self.reset_base = Some(ResetBase {
            log_start_offset,
            base,
        });
        if self.mode == Mode::Resetting {
            self.resume_from(base);
        }
    }

    fn base_of(&self, log_start_offset: Offset) -> Option<Offset> {
        let cached = self
            .reset_base
            .filter(|cached| cached.log_start_offset == log_start_offset);
        cached.map(|cached| cached.base)
    }

    fn start_reset(&mut self, log_start_offset: Offset) {
        self.resume_from(self.base_of(log_start_offset).unwrap_or(log_start_offset));
        self.mode = Mode::Resetting;
    }

    fn resume_from(&mut self, next: Offset) {
        self.next_offset = next;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.last_sent_at = None;
        self.stale_before = Monotonic(self.timestamp.0 + 1);
    }

    /// Records contact as of the request's send time, which is on the leader's clock.
    /// Ignores a delayed response, because a follower that has quiesced since would never correct it.
    fn record_space(&mut self, lacks_space: bool, sent_at: Monotonic) {
        if Some(sent_at) >= self.last_contact {
            self.lacks_space = lacks_space;
        }
    }

    fn record_response(&mut self, sent_at: Monotonic, now: Monotonic) {
        self.path.on_response(sent_at, now);
        self.probes = 0;
        self.awaits_creation = false;
        self.last_contact = self.last_contact.max(Some(sent_at.min(now)));
    }

    /// Whether batches may be read for this follower now.
    pub fn may_read(&self) -> bool {
        !self.is_reading && !self.is_paused && !self.is_lost()
    }

    /// The record before `offset`, if it ends the last batch that was sent or looked up.
    pub fn preceding(&self, offset: Offset) -> Option<Preceding> {
        Some(self.last_read).filter(|preceding| preceding.offset == offset)
    }

    /// Records the epoch of the record before the next offset, and makes the next message due.
    pub fn record_lookup(&mut self, epoch: LeaderEpoch) {
        self.last_read = Preceding {
            offset: self.next_offset,
            epoch: Some(epoch),
        };
        self.last_sent_at = None;
    }

    /// Returns the kind of message to send now.
    pub fn next_message(
        &self,
        log: &LeaderOffsets,
        now: Monotonic,
        window_bytes: usize,
        settings: &ReplicationSettings,
    ) -> NextMessage {
        let has_capacity = !self.fills(window_bytes) && !self.is_held_back;
        let has_more = self.mode == Mode::Streaming && self.next_offset < log.end && has_capacity;
        if (has_more || self.needs_reset_base(log.start)) && self.may_read() {
            return NextMessage::Batches;
        }
        match self.next_deadline(log, settings) {
            Some(due) if due <= now => match self.mode {
                // The paused read is retried after the heartbeat.
                Mode::Resetting if self.needs_reset_base(log.start) && self.is_paused => {
                    NextMessage::Heartbeat
                }
                Mode::Resetting if self.needs_reset_base(log.start) => NextMessage::Nothing,
                Mode::Resetting => NextMessage::Reset,
                _ => NextMessage::Heartbeat,
            },
            _ => NextMessage::Nothing,
        }
    }

    /// When the next heartbeat or retry is due.
    pub fn next_deadline(
        &self,
        log: &LeaderOffsets,
        settings: &ReplicationSettings,
    ) -> Option<Monotonic> {
        let after_ms = match self.mode {
            Mode::Lost => return None,
            _ if self.quiesced_peer().is_some() => return None,
            Mode::Resetting => settings.heartbeat_ms.max(settings.report_retry_ms),
            Mode::Streaming if self.sent_high_watermark < log.high_watermark => {
                let factor = if self.has_consumers {
                    1
                } else {
                    UNREAD_DELAY_FACTOR
                };
                (settings.high_watermark_delay_ms * factor).min(settings.heartbeat_ms)
            }
            // Thousands of logs can wait for the same disk. The response to the last probe must still give a lease.
            Mode::Probing if self.awaits_creation => {
                (settings.leader_lease_ms / 2) >> CREATION_PROBES.saturating_sub(self.probes)
            }
            // The follower may not know the partition yet, so the first probes are retried quickly.
            Mode::Probing => (settings.heartbeat_ms >> (FAST_PROBES - self.probes)).max(1),
            Mode::Streaming => settings.heartbeat_ms,
        };
        Some(
            self.last_sent_at
                .map_or(Monotonic::default(), |sent_at| sent_at.plus_ms(after_ms)),
        )
    }

    /// Pauses or resumes reads for this follower.
    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// The timestamp of the last message.
    pub fn last_timestamp(&self) -> Monotonic {
        self.timestamp
    }

    /// Makes the next heartbeat due immediately, with a timestamp later than `last`.
    pub fn schedule_heartbeat(&mut self, last: Monotonic) {
        self.timestamp = self.timestamp.max(last);
        if self.mode == Mode::Streaming {
            self.last_sent_at = None;
        }
    }

    /// Records that a message with `high_watermark` is being sent, and returns its unique
    /// timestamp.
    pub fn next_timestamp(&mut self, high_watermark: Offset, now: Monotonic) -> Monotonic {
        self.is_paused = false;
        self.quiescence = None;
        self.probes = (self.probes + 1).min(FAST_PROBES);
        self.last_sent_at = Some(now);
        self.sent_high_watermark = high_watermark;
        self.timestamp = now.max(Monotonic(self.timestamp.0 + 1));
        self.timestamp
    }

    /// Records that batches up to the record `last` are in flight.
    pub fn record_sent(&mut self, last: Preceding, bytes: usize) {
        self.next_offset = last.offset;
        self.last_read = last;
        self.in_flight.push_back(SentAppend {
            end: last.offset,
            bytes,
        });
        self.in_flight_bytes += bytes;
    }

    pub(crate) fn check_invariants(&self, checker: &mut Checker) {
        let sizes = checker.walk(&self.in_flight).map(|append| append.bytes);
        invariant_eq!(4, self.in_flight_bytes, sizes.sum::<usize>());
        if let Some(Quiescence {
            request,
            generation: Some(_),
            ..
        }) = self.quiescence
        {
            invariant_eq!(
                5,
                (self.match_offset, self.timestamp),
                (Some(request.end), request.sent_at)
            );
        }
    }
}
