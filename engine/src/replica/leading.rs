//! A replica that leads an epoch: what it counts as committed, and what it sends.

use alloc::vec::Vec;

use super::{Replica, Role};
use crate::identity::{LeaderEpoch, LogId, Offset};
use crate::log::{DiskQueue, Pieces};
use crate::producer::SnapshotForm;
use crate::replication::follower::{LeaderLog, Wants};
use crate::replication::leading::{HandOver, Leading};
use crate::replication::rules::{Rule, holds};
use crate::replication::{
    Acknowledge, Append, Diverge, EpochStart, PeerBody, ReplicationSettings, Restart,
};
use crate::time::{Monotonic, Now, Wall};

/// What is to be sent to a follower now.
#[derive(Debug)]
pub enum Outgoing {
    /// Nothing.
    Nothing,
    /// This.
    Say(PeerBody),
    /// Batches that are no longer in memory, from here on.
    Read(Offset),
}

impl Replica {
    /// What it remembers of the epoch that it leads.
    pub fn leading(&self) -> Option<&Leading> {
        match &self.role {
            Role::Leading(leading) => Some(leading),
            _ => None,
        }
    }

    /// Committed records that the follower furthest behind is not known to hold; 0 where this replica does not lead.
    pub fn follower_lag(&self) -> u64 {
        let (start, end) = (self.log.start(), self.watermark());
        let followers = self.leading().into_iter().flat_map(|it| &it.followers);
        let held = followers.map(|it| it.acknowledged().unwrap_or(start).max(start));
        held.min()
            .map_or(0, |held| end.get().saturating_sub(held.get()))
    }

    /// As [`Replica::leading`], to change it.
    pub fn leading_mut(&mut self) -> Option<&mut Leading> {
        match &mut self.role {
            Role::Leading(leading) => Some(leading),
            _ => None,
        }
    }

    /// Takes what a follower acknowledges. `from` is its log, as it counts.
    pub fn on_acknowledge(&mut self, from: LogId, told: &Acknowledge, now: Monotonic) {
        let end = self.log.end();
        let high_watermark = self.watermark();
        let Some(leading) = self.leading_mut() else {
            return;
        };
        let epoch = leading.epoch;
        let is_own = told.epoch == epoch || !holds(Rule::AcknowledgementOfEpoch);
        // Nobody holds more of this log than it has.
        if !is_own || told.end > end {
            return;
        }
        if let Some(follower) = leading.follower_mut(from) {
            follower.acknowledge(told, epoch, now);
            follower.track_lag(high_watermark, now);
        }
    }

    /// Has something said to every follower at once. Whoever answers what is sent at the time that this comes back
    /// with, or later, has heard of the log as it is now.
    pub fn ask_followers(&mut self, now: Monotonic) -> Monotonic {
        self.leading_mut().map_or(now, |own| own.ask_all(now))
    }

    /// A follower does not hold what preceded an append.
    pub fn on_diverge(&mut self, from: LogId, told: &Diverge, now: Monotonic) {
        let own = told.last_epoch.and_then(|last| self.log.end_of_epoch(last));
        let start = self.log.start();
        if let Some(leading) = self.leading_mut()
            && leading.epoch == told.epoch
            && let Some(follower) = leading.follower_mut(from)
        {
            follower.diverge(told, own, start, now);
        }
    }

    /// Moves the watermark to where a quorum holds the log. Whether it moved, or became the true one.
    pub fn count(&mut self, now: Monotonic) -> bool {
        let own = self.own_end();
        let is_fenced = self.log.promised() > self.epoch && holds(Rule::BoundLeader);
        let (committed, end) = (self.committed, self.log.end());
        let Some(leading) = self.leading_mut().filter(|_| !is_fenced) else {
            return false;
        };
        let Some(held) = leading.committed_end(own) else {
            return false;
        };
        let is_news = held > committed || !leading.is_entry_committed;
        if is_news || committed == end {
            leading.committed_at = now;
        }
        leading.is_entry_committed = true;
        self.committed = committed.max(held);
        self.agreed.note(self.committed, self.epoch);
        is_news
    }

    /// A planned move: `to` is to lead next. No batches are taken from now on, for as long as the settings say
    /// at most. Nothing changes unless that replica is within one append of the log's end.
    pub fn begin_hand_over(
        &mut self,
        epoch: LeaderEpoch,
        to: LogId,
        now: Monotonic,
        settings: &ReplicationSettings,
    ) {
        let log = self.leader_log();
        let Some(leading) = self.leading_mut().filter(|own| own.epoch == epoch) else {
            return;
        };
        let is_near = leading
            .follower_mut(to)
            .is_some_and(|next| next.is_near(&log, settings));
        if is_near && leading.hand_over.is_none() {
            let until = now.plus_ms(settings.handover_ms);
            leading.hand_over = Some(HandOver { to, until });
        }
    }

    /// If the next leader did not get there in time, all goes on as before.
    pub fn end_hand_over(&mut self, now: Monotonic) {
        if let Some(leading) = self.leading_mut() {
            leading.hand_over = leading.hand_over.filter(|plan| now < plan.until);
        }
    }

    /// Deletes what the retention settings no longer keep. Only the leader decides, and never past the
    /// watermark; by age only as far as both its own clock and the control plane's allow.
    pub fn retain(&mut self, now: Now, control: Option<Wall>, queue: &mut DiskQueue<'_>) {
        let watermark = self.watermark();
        let wall = match (&self.role, control) {
            (Role::Following(_), _) => return,
            (_, Some(control)) => now.wall.min(control),
            (Role::Alone, None) => now.wall,
            // By size all the same.
            (Role::Leading(_), None) => Wall::default(),
        };
        let now = Now { wall, ..now };
        match self.role {
            Role::Alone => self.log.retain(now, queue),
            _ => self.log.retain_committed(watermark, now, queue),
        }
    }

    /// What its own disk adds to the count: nothing before the epoch's entry stands there, nor before the
    /// metadata would take the loss of the log for one.
    pub(super) fn own_end(&self) -> Option<Offset> {
        let has_entry =
            self.log.durable_epoch() == Some(self.epoch) || !holds(Rule::EntryBeforeCommit);
        (self.begun && has_entry).then(|| self.log.durable_end())
    }

    /// What to send to a follower now. To be asked until there is nothing.
    pub fn next_outgoing(
        &mut self,
        to: LogId,
        now: Monotonic,
        settings: &ReplicationSettings,
    ) -> Outgoing {
        let log = self.leader_log();
        let Some(follower) = self.follower_mut(to) else {
            return Outgoing::Nothing;
        };
        follower.follow_log_start(log.start);
        if follower.needs_base(log.start) && log.start == log.end {
            follower.align(log.start, log.start);
        }
        let next = follower.next();
        // The log start is about to move past it: the follower begins anew once that is durable.
        if next > log.start && self.preceding(next).epoch.is_none() {
            return Outgoing::Nothing;
        }
        let window_bytes = match self.tail.reaches(next) {
            true => settings.window_bytes,
            false => settings.catch_up_window_bytes,
        };
        let Some(follower) = self.follower_mut(to) else {
            return Outgoing::Nothing;
        };
        match follower.wants(&log, now, window_bytes, settings) {
            Wants::Nothing => Outgoing::Nothing,
            Wants::Heartbeat => Outgoing::Say(PeerBody::Append(self.append_to(
                to,
                next,
                Pieces::new(),
                now,
            ))),
            Wants::Restart => Outgoing::Say(self.restart_of(to, next, now)),
            Wants::Batches => {
                let from = next.max(log.start);
                match self.tail.read(from, settings.append_bytes, log.end) {
                    Some(pieces) => self.pass_on(to, pieces, now),
                    None => Outgoing::Read(from),
                }
            }
        }
    }

    /// Sends batches that were read for a follower.
    pub fn pass_on(&mut self, to: LogId, pieces: Pieces, now: Monotonic) -> Outgoing {
        let start = self.log.start();
        let Some((first, end, bytes)) = span_of(&pieces) else {
            return Outgoing::Nothing;
        };
        let Some(follower) = self.follower_mut(to) else {
            return Outgoing::Nothing;
        };
        if follower.needs_base(start) {
            // The log start may have moved past what was read.
            if !begins_with(&pieces, start) {
                return Outgoing::Nothing;
            }
            follower.align(start, first);
            let next = follower.next();
            return Outgoing::Say(self.restart_of(to, next, now));
        }
        let is_wanted = first <= follower.next() && follower.next() < end;
        if !is_wanted {
            return Outgoing::Nothing;
        }
        follower.sent(end, bytes);
        let mut append = self.append_to(to, first, pieces, now);
        // With the time of the log's last append, a follower that catches up would treat all past producers as active.
        if let Some(bound_ms) = self.producers.append_time_bound_ms(end) {
            append.append_time_ms = append.append_time_ms.min(bound_ms);
        }
        Outgoing::Say(PeerBody::Append(append))
    }

    fn follower_mut(
        &mut self,
        log_id: LogId,
    ) -> Option<&mut crate::replication::follower::Follower> {
        self.leading_mut()?.follower_mut(log_id)
    }

    /// Where its log stands, as its followers are measured.
    pub fn leader_log(&self) -> LeaderLog {
        LeaderLog {
            start: self.log.start(),
            end: self.log.end(),
            watermark: self.watermark(),
        }
    }

    fn append_to(&mut self, to: LogId, from: Offset, batches: Pieces, now: Monotonic) -> Append {
        let preceding = self.preceding(from);
        let watermark = self.watermark();
        let epoch = self.epoch;
        let mut sent_at = now;
        // Whoever holds the epoch's entry holds all before it.
        let mut told_from = None;
        if let Some(follower) = self.follower_mut(to) {
            sent_at = follower.stamp(watermark, now);
            told_from = follower.acknowledged().and(preceding.epoch);
        }
        Append {
            epoch,
            preceding,
            history: self.history_from(told_from),
            append_time_ms: self.log.last_append_ms(),
            log_start: self.log.log_start(),
            watermark,
            sent_at,
            batches,
        }
    }

    fn history_from(&self, epoch: Option<LeaderEpoch>) -> Vec<EpochStart> {
        let entries = self.log.history();
        entries.filter(|entry| Some(entry.epoch) >= epoch).collect()
    }

    fn restart_of(&mut self, to: LogId, at: Offset, now: Monotonic) -> PeerBody {
        let watermark = self.watermark();
        let sent_at = self
            .follower_mut(to)
            .map_or(now, |follower| follower.stamp(watermark, now));
        let below = self.log.history().filter(|entry| entry.first_offset <= at);
        PeerBody::Restart(Restart {
            epoch: self.epoch,
            log_start: self.preceding(at),
            history: below.last().into_iter().collect(),
            producers: super::snapshot_of(&self.producers.at(at), SnapshotForm::Replicated),
            append_time_ms: self.log.last_append_ms(),
            sent_at,
        })
    }
}

/// Whether the first batch is the one that contains `offset`.
fn begins_with(pieces: &Pieces, offset: Offset) -> bool {
    let first = pieces.first().and_then(|piece| {
        let mut batches = corelog_batch::batches(piece.clone());
        batches.next()?.ok()
    });
    first.is_some_and(|(header, _)| {
        (header.base_offset..header.next_offset()).contains(&offset.to_wire())
    })
}

/// First offset, end and size of batches that stand one behind the other; `None` if there are none.
fn span_of(pieces: &Pieces) -> Option<(Offset, Offset, usize)> {
    let mut first = None;
    let mut end = None;
    let mut bytes = 0;
    for piece in pieces {
        for batch in corelog_batch::batches(piece.clone()) {
            let (header, whole) = batch.ok()?;
            first = first.or(Offset::from_wire(header.base_offset));
            end = Offset::from_wire(header.next_offset());
            bytes += whole.len();
        }
    }
    Some((first?, end?, bytes))
}
