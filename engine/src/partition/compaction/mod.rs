//! Log compaction (`docs/compaction.md`): when a replica compacts, and what it tells the others.
//!
//! Each replica compacts its own log. The leader decides when, and announces the highest clean offset
//! that any replica has or works toward as the *target*, which the others then reach. The lowest is the *horizon*. A [`Pass`]
//! does the work, and [`SegmentRepair`] replaces corrupt segments.
//!
//! Invariants:
//! 1. Below a replica's clean offset, no record is aborted, has the transactional flag, or is
//!    superseded by another record below that offset. A replica that cannot rewrite a batch reports
//!    only the part for which this holds.
//! 2. A pass changes only records below the last stable offset.
//! 3. Every replica in the metadata has durably compacted up to the horizon, or has copied that part
//!    of its log from a replica that had.
//! 4. Tombstones and transaction markers are removed only below the horizon.
//! 5. The horizon advances only over records that no share group still has to read. A group that retries or
//!    redrives a value therefore also receives the tombstone that follows it.

mod key_map;
mod pass;
mod repair;

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::protocol::{CompactionProgress, PeerBody};
use super::{NOT_IN_METADATA, PartitionEvent, Replica};
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::log::{ClosedSegment, Compacted, LogPhase, TombstonePass};
use crate::metadata::TopicSettings;
use crate::mutations::{Rule, holds};
use crate::time::Monotonic;

pub(crate) use pass::{Pass, PassStatus};
pub(super) use repair::{SegmentRepair, send_copy};

/// The delay after a failed pass, in milliseconds. It doubles with each consecutive failure.
const BACKOFF_MS: u64 = 1_000;
const BACKOFF_MS_MAX: u64 = 256_000;

/// A quiesced replica sends unchanged progress in this many maintenance rounds, because messages can be lost.
const PROGRESS_REPEATS: u32 = 3;
/// After those, it sends it once in this many rounds.
const PROGRESS_REFRESH_ROUNDS: u32 = 600;

/// The counters of one core's cleaner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionCounters {
    /// Completed passes.
    pub passes: u64,
    /// Passes that ended early because the key map was full.
    pub full_maps: u64,
    /// Passes that failed and will be repeated.
    pub failures: u64,
    /// Records and transaction markers removed.
    pub records_removed: u64,
    /// Bytes of batches read.
    pub bytes_read: u64,
    /// Bytes of batches written.
    pub bytes_written: u64,
}

/// The progress of compaction on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CompactionDescription {
    /// Below this offset, the replica has at most one record per key.
    #[n(0)]
    pub clean_offset: Offset,
    /// The offset up to which all replicas have compacted and all share groups have read.
    #[n(1)]
    pub horizon: Offset,
    /// The estimated size of the records from the clean offset, in bytes.
    #[n(2)]
    pub dirty_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct CleanReport {
    from: LogId,
    clean_offset: Offset,
}

/// A replica's volatile knowledge of compaction.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    target: Offset,
    horizon: Offset,
    /// The lowest offset that a share group needs, if it was reported since the last maintenance pass.
    share_cursor: Option<Offset>,
    /// The durable clean offsets that followers have reported in `reports_epoch`.
    reports: Vec<CleanReport>,
    reports_epoch: LeaderEpoch,
    backoff_ms: u64,
    retry_at: Monotonic,
    /// The latest progress, and the number of rounds since it changed or the replica quiesced.
    announced: Option<(CompactionProgress, u32)>,
}

impl Compaction {
    /// Repeats the progress, because a peer may have restarted.
    pub fn on_agreement(&mut self) {
        self.announced = None;
    }

    /// Whether this round must send `progress`.
    fn must_send(&mut self, progress: CompactionProgress, is_quiesced: bool) -> bool {
        let unchanged = self
            .announced
            .filter(|(last, _)| is_quiesced && *last == progress);
        let rounds = unchanged.map_or(0, |(_, rounds)| rounds.wrapping_add(1));
        self.announced = Some((progress, rounds));
        rounds < PROGRESS_REPEATS || rounds.is_multiple_of(PROGRESS_REFRESH_ROUNDS)
    }
}

/// The work of one pass.
#[derive(Debug)]
struct Plan {
    /// The new clean offset.
    end: Offset,
    /// Tombstones and markers below this offset are removed.
    expired_end: Offset,
    segments: Vec<ClosedSegment>,
}

impl Compaction {
    /// Forgets what is known about the offsets from `end`, which may be assigned again.
    pub fn truncate(&mut self, end: Offset) {
        for offset in [&mut self.target, &mut self.horizon] {
            *offset = end.min(*offset);
        }
    }

    fn back_off(&mut self, now: Monotonic) {
        self.backoff_ms = (2 * self.backoff_ms).clamp(BACKOFF_MS, BACKOFF_MS_MAX);
        self.retry_at = now.plus_ms(self.backoff_ms);
    }

    fn end_backoff(&mut self) {
        (self.backoff_ms, self.retry_at) = Default::default();
    }
}

impl Replica {
    /// The offset below which every replica has compacted its log, as far as this one knows. It restarts at zero
    /// when the log is opened.
    pub fn compaction_horizon(&self) -> Offset {
        if holds(Rule::HorizonRespected) {
            self.compaction.horizon
        } else {
            self.log().durable_clean_offset()
        }
    }

    /// Lets the next maintenance pass advance the horizon up to `cursor` (invariant 5).
    pub(crate) fn set_share_cursor(&mut self, cursor: Offset) {
        self.compaction.share_cursor = Some(cursor);
    }

    /// The clean offset at which another replica also lacks the records that this one has removed. A pass replaces
    /// segments before it advances the clean offset.
    pub(crate) fn compaction_reach(&self) -> Offset {
        self.compacted_end().max(self.compaction.target)
    }

    /// The progress of compaction, unless the log was never compacted.
    pub fn describe_compaction(&self) -> Option<CompactionDescription> {
        let log = self.log();
        let clean_offset = self.log().durable_clean_offset();
        (log.is_compacted() || log.settings().compacts).then(|| CompactionDescription {
            clean_offset,
            horizon: self.compaction_horizon().max(log.start()),
            dirty_bytes: log.bytes_from(clean_offset),
        })
    }

    /// The clean offset that this replica has reached or is working toward, which unlike the log's ignores the log start.
    fn compacted_end(&self) -> Offset {
        self.log().compacted().map_or(Offset::ZERO, |compacted| {
            compacted.clean_offset.max(compacted.goal)
        })
    }

    /// Exchanges progress with the other replicas, and asks the cleaner for a pass if one is due.
    pub(super) fn maintain_compaction(&mut self, cx: &mut Context) {
        if self.is_deferred() {
            return;
        }
        self.advance_segment_repair(cx);
        let share_cursor = self.compaction.share_cursor.take();
        let mut awaits_groups = false;
        let target = self.compaction.target.max(self.compacted_end());
        // After the policy is removed, the replicas still converge, so that they can repair each other.
        if !self.log().settings().compacts && target <= self.log().start() {
            return;
        }
        let log_id = self.log().log_id();
        let mut clean_offset = self.log().durable_clean_offset();
        self.store
            .producers_mut()
            .transactions_mut()
            .forget_aborted_below(clean_offset);
        clean_offset = self.log().reliable(clean_offset);
        let epoch = self.store.epoch;
        let own_target = self.compacted_end();
        let is_quiesced = self.is_quiesced();
        if let Some(follower) = self.role.follower() {
            // Later records may still be truncated after `unsafe-recover`.
            if let Some((leader, matched)) = follower.leader_match() {
                let epoch = follower.epoch();
                let target = own_target.min(matched);
                let horizon = Offset::ZERO;
                clean_offset = clean_offset.min(matched);
                let progress = CompactionProgress {
                    epoch,
                    clean_offset,
                    target,
                    horizon,
                };
                if self.compaction.must_send(progress, is_quiesced) {
                    self.store.send(leader, PeerBody::Compaction(progress), cx);
                }
            }
        } else {
            let state = &mut self.compaction;
            let replicas = &self.store.metadata(cx.env).replicas;
            let others = replicas
                .iter()
                .filter(|replica| replica.log_id != log_id && !replica.marked_lost);
            let is_current = state.reports_epoch == epoch;
            state.reports.retain(|report| {
                is_current && others.clone().any(|replica| replica.log_id == report.from)
            });
            if state.reports.len() == others.clone().count() {
                let lowest = state
                    .reports
                    .iter()
                    .map(|report| report.clean_offset)
                    .fold(clean_offset, Offset::min);
                let mut share_logs = cx.env.image.share_logs_of(self.store.partition);
                let is_limited = lowest > state.horizon
                    && share_logs.next().is_some()
                    && holds(Rule::TombstoneDelivered);
                let limit = if is_limited {
                    share_cursor.unwrap_or_default()
                } else {
                    lowest
                };
                state.horizon = state.horizon.max(lowest.min(limit));
                awaits_groups = state.horizon < lowest;
            }
            let progress = CompactionProgress {
                epoch,
                clean_offset,
                target,
                horizon: state.horizon,
            };
            if state.must_send(progress, is_quiesced) {
                for replica in others {
                    self.store
                        .send(replica.log_id, PeerBody::Compaction(progress), cx);
                }
            }
        }
        if awaits_groups {
            self.store.notify(PartitionEvent::ShareCursorNeeded, cx);
        }
        self.start_tombstone_timers(cx);
        if self.plan_compaction(cx).is_some() {
            self.store.notify(PartitionEvent::CompactionDue, cx);
        }
    }

    /// Starts `delete.retention.ms` for the tombstones that the horizon has passed. Until then, a consumer can read
    /// their predecessors from another replica.
    fn start_tombstone_timers(&mut self, cx: &mut Context) {
        let horizon = self.compaction_horizon();
        let is_due =
            |pass: &TombstonePass| pass.end <= horizon && pass.reached_ms == Compacted::UNTIMED;
        let Some(mut compacted) = self
            .log()
            .compacted()
            .filter(|compacted| compacted.tombstones.iter().any(is_due))
            .cloned()
        else {
            return;
        };
        let now = cx.env.now.wall;
        compacted
            .tombstones
            .iter_mut()
            .filter(|pass| is_due(pass))
            .for_each(|pass| pass.reached_ms = now.0);
        if self.log().phase() == LogPhase::Ready {
            self.store
                .log
                .set_compacted(compacted, cx.disk(self.store.partition));
        }
    }

    /// Handles the report of a follower or the announcement of the leader.
    pub(super) fn on_compaction_progress(&mut self, from: LogId, progress: CompactionProgress) {
        let state = &mut self.compaction;
        let log = &self.store.log;
        if let Some(leader) = self.role.leader_of(progress.epoch) {
            if leader.follower_mut(from).is_none() {
                return;
            }
            let is_current =
                core::mem::replace(&mut state.reports_epoch, progress.epoch) == progress.epoch;
            // The follower could not accept a horizon above its earlier clean offset.
            let is_known = |report: &CleanReport| {
                (report.from, report.clean_offset) == (from, progress.clean_offset)
            };
            state
                .announced
                .take_if(|_| !state.reports.iter().any(is_known));
            state
                .reports
                .retain(|report| is_current && report.from != from);
            state.reports.push(CleanReport {
                from,
                clean_offset: progress.clean_offset,
            });
            state.target = state.target.max(progress.target.min(log.end()));
        } else if let Some(follower) = self.role.follower()
            && follower.epoch() == progress.epoch
            && let Some((_, matched)) = follower
                .leader_match()
                .filter(|(leader, _)| *leader == from)
        {
            if holds(Rule::TargetReached) {
                state.target = progress.target;
            }
            state.horizon = state
                .horizon
                .max(progress.horizon.min(matched).min(log.clean_offset()));
        }
    }

    /// Returns the pass that is due, if its segments are ready. Otherwise starts to prepare them.
    fn plan_compaction(&mut self, cx: &mut Context) -> Option<Plan> {
        let env = cx.env;
        let id = self.store.partition;
        let is_idle = self.log().phase() == LogPhase::Ready && !self.is_repairing();
        if !is_idle || env.is_stopping || cx.now < self.compaction.retry_at {
            return None;
        }
        let settings = &env.image.topic(id.topic).expect(NOT_IN_METADATA).settings;
        let compacts = self.log().settings().compacts;
        let clean = self.log().clean_offset();
        let stable = if holds(Rule::StableCompaction) {
            self.store.last_stable_offset()
        } else {
            self.store.high_watermark()
        };
        let expired_end = if compacts {
            self.expired_tombstones(settings, env)
        } else {
            None
        };
        let goals = [self.compaction.target, self.compacted_end()];
        let mut end = goals
            .into_iter()
            .filter(|goal| *goal <= stable)
            .fold(clean, Offset::max);
        if compacts && self.role.follower().is_none() && clean < self.log().rewritable_end() {
            let segments = self.store.log.closed_segments(cx.disk_without_poll())?;
            end = end.max(
                self.cleanable_end(&segments, stable, settings, env)
                    .unwrap_or_default(),
            );
        }
        if end > stable || (end == clean && expired_end.is_none()) {
            return None;
        }
        if end > self.log().rewritable_end() && end > self.log().start() {
            self.store.log.close_below(end, cx.disk(id));
            return None;
        }
        let mut segments = self.store.log.closed_segments(cx.disk_without_poll())?;
        segments.retain(|segment| segment.base < end);
        Some(Plan {
            end,
            expired_end: expired_end.unwrap_or_default(),
            segments,
        })
    }

    /// The offset below which tombstones may be removed, if the log has any.
    fn expired_tombstones(&self, settings: &TopicSettings, env: &Environment) -> Option<Offset> {
        let retention_ms = settings.delete_retention_ms();
        let now_ms = env.now.for_expiry().wall.0;
        let horizon = self.compaction_horizon();
        let passes = self.log().compacted()?.tombstones.iter();
        let expired = passes.filter(|pass| {
            pass.end <= horizon && pass.reached_ms.saturating_add(retention_ms) <= now_ms
        });
        expired.map(|pass| pass.end).max()
    }

    /// The end of the segments that may be compacted, if the dirty ratio or the maximum lag calls for it.
    fn cleanable_end(
        &self,
        segments: &[ClosedSegment],
        stable: Offset,
        settings: &TopicSettings,
        env: &Environment,
    ) -> Option<Offset> {
        let log = self.log();
        let clean = self.log().clean_offset();
        let now_ms = env.now.for_expiry().wall.0;
        let age_ms = |segment: &ClosedSegment| now_ms.saturating_sub(segment.last_append_ms);
        let min_lag_ms = settings.min_compaction_lag_ms();
        let max_lag_ms = settings.max_compaction_lag_ms();
        let dirty = segments.iter().skip_while(|segment| segment.end <= clean);
        let mut dirty =
            dirty.take_while(|segment| segment.end <= stable && age_ms(segment) >= min_lag_ms);
        let first = dirty.next()?;
        let end = dirty.last().unwrap_or(first).end;
        // The first record of a segment precedes its last by at most the age at which it rolls.
        let oldest_ms = age_ms(first).saturating_add(log.settings().segment_ms);
        let is_overdue = max_lag_ms < i64::MAX as u64 && oldest_ms >= max_lag_ms;
        let bytes_from = |offset| (log.bytes_from(offset) - log.bytes_from(end)) as f64;
        (is_overdue || bytes_from(clean) >= settings.min_dirty_ratio() * bytes_from(log.start()))
            .then_some(end)
    }
}
