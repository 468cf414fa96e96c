//! One follower, as the leader of an epoch sees it: what it holds, and what is on its way to it.
//!
//! Nothing is sent twice by a clock. A follower that misses something says so when it hears the next append
//! or heartbeat, and the leader goes on from where it stands.
//!
//! Invariants:
//! 1. `acknowledged` is what the follower's log said of itself in this epoch, with the epoch's entry durable.
//!    It never falls.
//! 2. No two messages carry the same time, so that an answer tells which one it is for.
//! 3. What is on its way and not acknowledged is at most the window and one append.

use alloc::collections::VecDeque;

use super::message::{Acknowledge, Diverge};
use super::rules::{Rule, holds};
use super::settings::ReplicationSettings;
use crate::identity::{LeaderEpoch, LogId, Offset};
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::time::Monotonic;

/// After so many questions without an answer a follower gets heartbeats as seldom as all others.
const PROBES_QUICK: u32 = 7;

/// How the leader goes on with a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// It is being found out where the two logs agree.
    Probing,
    /// Batches go out as they come.
    Streaming,
    /// The follower begins anew where the batch at the leader's log start begins.
    Restarting,
    /// It came back with less than it had acknowledged, and counts for nothing.
    Forgotten,
}

/// What is to be sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wants {
    /// Nothing.
    Nothing,
    /// An append without batches.
    Heartbeat,
    /// What lies at [`Follower::next`], or at the log start if that is higher.
    Batches,
    /// A new beginning at [`Follower::next`].
    Restart,
}

/// Where the leader's log stands.
#[derive(Clone, Copy, Debug)]
pub struct LeaderLog {
    /// Where it begins.
    pub start: Offset,
    /// Where it ends.
    pub end: Offset,
    /// Below it every record is committed.
    pub watermark: Offset,
}

/// See the module.
#[derive(Debug)]
pub struct Follower {
    /// Its log.
    pub log_id: LogId,
    /// Whether its acknowledgements count.
    pub votes: bool,
    mode: Mode,
    next: Offset,
    acknowledged: Option<Offset>,
    /// The time that the last message before that acknowledgement carried. An answer to a later one was given
    /// by a log that had acknowledged.
    acknowledged_after: Monotonic,
    in_flight: VecDeque<(Offset, usize)>,
    in_flight_bytes: usize,
    /// Questions since it answered last, while it is found out where it stands.
    probes: u32,
    /// When something was said last; `None`: it is to be told at once.
    said_at: Option<Monotonic>,
    /// The time that the last message carried.
    stamp: Monotonic,
    /// Answers to messages older than this are late.
    since: Monotonic,
    heard: Option<Monotonic>,
    /// The follower holds every record that was committed at this time.
    caught_up_at: Option<Monotonic>,
    /// The high watermark at an earlier time, which the follower has not reached yet.
    catch_up_target: Option<(Offset, Monotonic)>,
    told_watermark: Offset,
    /// A log start of the leader, and where its batch begins: the log start may lie within one.
    aligned: Option<(Offset, Offset)>,
    /// Batches for it are being read.
    pub is_reading: bool,
    /// There was no room to read for it, or the read failed: it only gets heartbeats until the next one.
    is_resting: bool,
}

impl Follower {
    /// A follower that nothing is known of: it is asked whether it holds the leader's log up to `next`.
    pub fn new(log_id: LogId, votes: bool, next: Offset) -> Self {
        Self {
            log_id,
            votes,
            mode: Mode::Probing,
            next,
            acknowledged: None,
            acknowledged_after: Monotonic::default(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            probes: 0,
            said_at: None,
            stamp: Monotonic::default(),
            since: Monotonic::default(),
            heard: None,
            caught_up_at: None,
            catch_up_target: None,
            told_watermark: Offset::ZERO,
            aligned: None,
            is_reading: false,
            is_resting: false,
        }
    }

    /// The first offset that was not sent.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// What it holds durably, once it holds the epoch's entry.
    pub fn acknowledged(&self) -> Option<Offset> {
        self.acknowledged.filter(|_| !self.has_forgotten())
    }

    /// Whether it came back with less than it had acknowledged.
    pub fn has_forgotten(&self) -> bool {
        self.mode == Mode::Forgotten
    }

    /// Whether it answered something that was sent at `earliest` or later.
    pub fn has_answered_since(&self, earliest: Monotonic) -> bool {
        !self.has_forgotten() && self.heard.is_some_and(|heard| heard >= earliest)
    }

    /// Whether it holds everything up to the watermark, and gets batches as they come.
    pub fn is_live(&self, log: &LeaderLog) -> bool {
        self.mode == Mode::Streaming
            && self.next >= log.end
            && !self.is_reading
            && self.acknowledged() >= Some(log.watermark)
    }

    /// Updates the follower's lag after an acknowledgement. Under load the slower follower is always behind the
    /// current high watermark, so it is also compared with an earlier one.
    pub fn track_lag(&mut self, high_watermark: Offset, now: Monotonic) {
        let held = self.acknowledged();
        if let Some((_, at)) = self
            .catch_up_target
            .take_if(|(target, _)| held >= Some(*target))
        {
            self.caught_up_at = Some(at);
        }
        if held >= Some(high_watermark) {
            self.caught_up_at = Some(now);
        } else {
            self.catch_up_target.get_or_insert((high_watermark, now));
        }
    }

    /// Whether the follower lags by at most [`REPLICA_LAG_MS_MAX`].
    pub fn is_in_sync(&self, now: Monotonic) -> bool {
        let is_recent = |at| now.ms_since(at) <= REPLICA_LAG_MS_MAX;
        !self.has_forgotten() && self.caught_up_at.is_some_and(is_recent)
    }

    /// Whether it is within one append of the log's end.
    pub fn is_near(&self, log: &LeaderLog, settings: &ReplicationSettings) -> bool {
        self.mode == Mode::Streaming
            && self.next >= log.end
            && self.in_flight_bytes <= settings.append_bytes
    }

    /// Takes an acknowledgement of this epoch.
    pub fn acknowledge(&mut self, told: &Acknowledge, epoch: LeaderEpoch, now: Monotonic) {
        self.hear(told.sent_at, now);
        let is_after = told.sent_at > self.acknowledged_after;
        let counted = match holds(Rule::AcknowledgementOfEpoch) {
            true => epoch,
            false => told.epoch,
        };
        if told.history_epoch == Some(counted) || !holds(Rule::EntryBeforeCommit) {
            if self.acknowledged < Some(told.end) {
                self.acknowledged = Some(told.end);
                self.acknowledged_after = self.stamp;
            }
        } else if self.acknowledged.is_some() && is_after {
            // It had the epoch's entry durably, and has it no more.
            self.mode = Mode::Forgotten;
        }
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(end, _)| *end <= told.end) {
            self.in_flight_bytes -= bytes;
        }
        let is_found = matches!(self.mode, Mode::Probing | Mode::Restarting);
        if is_found && self.said_at.is_some() && told.sent_at >= self.since {
            self.mode = Mode::Streaming;
        }
    }

    /// It does not hold what preceded an append. `own` is the newest epoch of the leader's log that is not
    /// newer than the one answered, and its end there.
    pub fn diverge(
        &mut self,
        told: &Diverge,
        own: Option<(LeaderEpoch, Offset)>,
        log_start: Offset,
        now: Monotonic,
    ) {
        self.hear(told.sent_at, now);
        if told.sent_at < self.since || !matches!(self.mode, Mode::Probing | Mode::Streaming) {
            return;
        }
        // A log that holds the epoch's entry can always name an epoch. If it names none, the question was one
        // whose epoch is gone from the leader's history.
        let has_lost =
            told.last_epoch.is_some() && self.acknowledged.is_some_and(|held| told.end < held);
        if has_lost && told.sent_at > self.acknowledged_after {
            self.mode = Mode::Forgotten;
            return;
        }
        let agreed = match own {
            Some((_, end)) => told.end.min(end),
            None => told.end.min(log_start),
        };
        // Each round goes further back, whatever is answered.
        let next = if agreed < told.refused {
            agreed
        } else {
            log_start
        };
        if next < log_start || told.refused <= log_start {
            return self.begin_anew(log_start);
        }
        // Where both logs have the same epoch they agree up to the smaller of its ends.
        let is_found = own.is_some_and(|(epoch, _)| told.last_epoch == Some(epoch));
        self.go_on_from(next);
        self.mode = match is_found {
            true => Mode::Streaming,
            false => Mode::Probing,
        };
    }

    /// Everything below `log_start` is gone: whoever needs it begins anew.
    pub fn follow_log_start(&mut self, log_start: Offset) {
        let lowest = self.base_of(log_start);
        let has_to = match self.mode {
            Mode::Probing | Mode::Streaming => self.next < lowest.unwrap_or(log_start),
            Mode::Restarting => lowest.is_none() && self.next != log_start,
            Mode::Forgotten => false,
        };
        if has_to {
            self.begin_anew(log_start);
        }
    }

    /// Whether the follower begins anew, and where is not known yet.
    pub fn needs_base(&self, log_start: Offset) -> bool {
        self.mode == Mode::Restarting && self.base_of(log_start).is_none()
    }

    /// The batch at `log_start` begins at `base`: there the follower begins anew.
    pub fn align(&mut self, log_start: Offset, base: Offset) {
        self.aligned = Some((log_start, base));
        if self.mode == Mode::Restarting {
            self.go_on_from(base);
        }
    }

    fn base_of(&self, log_start: Offset) -> Option<Offset> {
        let known = self.aligned.filter(|(start, _)| *start == log_start);
        known.map(|(_, base)| base)
    }

    fn begin_anew(&mut self, log_start: Offset) {
        self.go_on_from(self.base_of(log_start).unwrap_or(log_start));
        self.mode = Mode::Restarting;
    }

    fn go_on_from(&mut self, next: Offset) {
        self.next = next;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.said_at = None;
        self.since = Monotonic(self.stamp.0 + 1);
    }

    /// The leader's clock tells how old the question is that was answered.
    fn hear(&mut self, sent_at: Monotonic, now: Monotonic) {
        self.probes = 0;
        self.heard = self.heard.max(Some(sent_at.min(now)));
    }

    /// What to send now.
    pub fn wants(
        &self,
        log: &LeaderLog,
        now: Monotonic,
        window_bytes: usize,
        settings: &ReplicationSettings,
    ) -> Wants {
        let has_room = self.in_flight_bytes < window_bytes;
        let has_more = self.mode == Mode::Streaming && self.next < log.end && has_room;
        let may_read = !self.is_reading && !self.is_resting;
        if (has_more || self.needs_base(log.start)) && may_read {
            return Wants::Batches;
        }
        match self.due_at(log, settings) {
            Some(due) if due <= now => match self.mode {
                // What cannot be had now is asked for again after it.
                Mode::Restarting if self.needs_base(log.start) && self.is_resting => {
                    Wants::Heartbeat
                }
                Mode::Restarting if self.needs_base(log.start) => Wants::Nothing,
                Mode::Restarting => Wants::Restart,
                _ => Wants::Heartbeat,
            },
            _ => Wants::Nothing,
        }
    }

    /// When something is to be said again, if nothing happens before.
    pub fn due_at(&self, log: &LeaderLog, settings: &ReplicationSettings) -> Option<Monotonic> {
        let after_ms = match self.mode {
            Mode::Forgotten => return None,
            Mode::Restarting => settings.heartbeat_ms.max(settings.report_again_ms),
            Mode::Streaming if self.told_watermark < log.watermark => {
                settings.watermark_ms.min(settings.heartbeat_ms)
            }
            // It may not have heard of the partition yet: the first questions come quicker.
            Mode::Probing => (settings.heartbeat_ms >> (PROBES_QUICK - self.probes)).max(1),
            Mode::Streaming => settings.heartbeat_ms,
        };
        Some(
            self.said_at
                .map_or(Monotonic::default(), |said| said.plus_ms(after_ms)),
        )
    }

    /// Batches cannot be had for it now.
    pub fn rest(&mut self, is_resting: bool) {
        self.is_resting = is_resting;
    }

    /// The time that the last message carried.
    pub fn last_stamp(&self) -> Monotonic {
        self.stamp
    }

    /// The next message is due at once, and carries a later time than `last`.
    pub fn ask_after(&mut self, last: Monotonic) {
        self.stamp = self.stamp.max(last);
        if self.mode == Mode::Streaming {
            self.said_at = None;
        }
    }

    /// The time that the next message carries. It tells the watermark.
    pub fn stamp(&mut self, watermark: Offset, now: Monotonic) -> Monotonic {
        self.is_resting = false;
        self.probes = (self.probes + 1).min(PROBES_QUICK);
        self.said_at = Some(now);
        self.told_watermark = watermark;
        self.stamp = now.max(Monotonic(self.stamp.0 + 1));
        self.stamp
    }

    /// Batches up to `end` are on their way.
    pub fn sent(&mut self, end: Offset, bytes: usize) {
        self.next = end;
        self.in_flight.push_back((end, bytes));
        self.in_flight_bytes += bytes;
    }
}
