//! Keeps what a group sets aside from filling a drive.
//!
//! Retries, delayed messages, lanes and dead letters outlive the retention of their source, so the source cannot tell how much
//! space they take. The retry log measures how much they grow while one of their drives is nearly low. Beyond an allowance:
//!
//! - The source refuses publishes ([`crate::partition::hold`]), unless the group has been released.
//! - If the group also sets aside far more than it finishes, it stops reading, so that its backlog is not copied either. A group
//!   that mostly succeeds continues, because that is what frees the source.
//!
//! Only growth counts, so old dead letters do not stop a healthy topic when something else fills the drive. The measurement is
//! not stored. A new leader starts it again, and so does every remedy of an operator.

use crate::disk::DiskLevel;
use crate::metadata::FeatureLevel;
use crate::mutations::{Rule, holds};
use crate::share::tables::Tables;
use crate::share::tables::entry::{Progress, Reason};
use crate::share::{CallToken, RedriveId, RedriveState, ShareCall, ShareContext, SubscriptionKind};
use crate::time::Monotonic;

/// The retry logs of one subscription may take this fraction of the space that remains above the low threshold. The largest
/// holders therefore stop first.
const SPARE_DIVISOR: u64 = 8;

/// Beyond its allowance, a group may set aside this many messages, and another one for every [`FINISHED_PER_SET_ASIDE`] finished ones.
const SET_ASIDE_MIN: u64 = 16;
const FINISHED_PER_SET_ASIDE: u64 = 4;

/// The interval at which the refusal of publishes is renewed, in milliseconds.
const RENEWAL_MS: u64 = 1_000;

/// What a retry log has done with its messages. Only differences are meaningful.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    finished: u64,
    /// Retries and dead letters.
    failed: u64,
    /// Messages that are stored until their delivery time or their turn.
    waiting: u64,
}

impl Counts {
    fn of(tables: &Tables, progress: &Progress, kind: SubscriptionKind) -> Self {
        let Tables { parked, lanes, .. } = tables;
        let totals = &progress.totals;
        let finished = match kind {
            SubscriptionKind::Share | SubscriptionKind::Shadow => totals.acked,
            // A consumer reports only its failures, so it has finished the offsets between them.
            SubscriptionKind::Consumer => {
                let last_reported = tables.finished.last().copied().unwrap_or(0);
                last_reported.saturating_sub(totals.dead_lettered)
            }
        };
        Self {
            finished,
            failed: (totals.dead_lettered).saturating_add(parked.count(Reason::Retry)),
            waiting: lanes.messages + parked.count(Reason::Delayed) + parked.count(Reason::Waiting),
        }
    }

    fn since(self, earlier: Self) -> Self {
        Self {
            finished: self.finished.saturating_sub(earlier.finished),
            failed: self.failed.saturating_sub(earlier.failed),
            waiting: self.waiting.saturating_sub(earlier.waiting),
        }
    }

    fn set_aside_max(self) -> u64 {
        SET_ASIDE_MIN + self.finished / FINISHED_PER_SET_ASIDE
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    WithinAllowance,
    Exceeded {
        /// The counts when the allowance was exceeded.
        start: Counts,
        /// Their change since then.
        change: Counts,
    },
}

#[derive(Debug, Default)]
pub struct Shortage {
    /// The least size that the copies have had since a drive of the retry log became nearly low.
    copy_bytes_min: Option<u64>,
    /// The size of the dead letters since a drive of their topic became nearly low.
    dead_letter_bytes: u64,
    stage: Stage,
    /// The newest running redrive at the last poll.
    redrive: Option<RedriveId>,
    /// As of the last poll.
    pub refuses_publishes: bool,
    renew_at: Monotonic,
    is_renewing: bool,
}

impl Shortage {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 4);

    /// Grants a new allowance, because an operator has dealt with the messages that were set aside.
    pub fn restart(&mut self) {
        self.copy_bytes_min = None;
        self.dead_letter_bytes = 0;
        self.stage = Stage::WithinAllowance;
    }

    pub fn on_dead_letter(&mut self, bytes: usize) {
        self.dead_letter_bytes = self.dead_letter_bytes.saturating_add(bytes as u64);
    }

    pub fn on_response(&mut self) {
        self.is_renewing = false;
    }

    /// Measures the growth, and renews the refusal of publishes if that is due. `copy_bytes` is the size of the live copies.
    pub fn poll(
        &mut self,
        copy_bytes: u64,
        tables: &Tables,
        progress: &Progress,
        cx: &mut ShareContext,
    ) {
        let mut redrives = cx.subscription.redrives.iter();
        let running = redrives.rfind(|redrive| redrive.state == RedriveState::Running);
        let running = running.map(|redrive| redrive.id);
        if core::mem::replace(&mut self.redrive, running) != running && running.is_some() {
            self.restart();
        }

        self.stage = if self.measure(copy_bytes, cx) && holds(Rule::SetAsideBounded) {
            let counts = Counts::of(tables, progress, cx.subscription.kind);
            let start = match self.stage {
                Stage::WithinAllowance => counts,
                Stage::Exceeded { start, .. } => start,
            };
            let change = counts.since(start);
            Stage::Exceeded { start, change }
        } else {
            Stage::WithinAllowance
        };

        self.refuses_publishes = self.change().is_some() && may_refuse_publishes(cx);
        if self.refuses_publishes && !self.is_renewing && cx.now.monotonic >= self.renew_at {
            self.is_renewing = true;
            self.renew_at = cx.now.monotonic.plus_ms(RENEWAL_MS);
            cx.call(
                Self::TOKEN,
                cx.source(),
                ShareCall::RefusePublishes(cx.log.topic),
            );
        }
    }

    /// Returns whether the copies or the dead letters have exceeded their allowance.
    fn measure(&mut self, copy_bytes: u64, cx: &ShareContext) -> bool {
        let space = cx.space;
        let least = self.copy_bytes_min.unwrap_or(u64::MAX).min(copy_bytes);
        self.copy_bytes_min = space.log_spare_bytes.map(|_| least);
        if space.dead_letter_spare_bytes.is_none() {
            self.dead_letter_bytes = 0;
        }
        let exceeds = |growth: u64, spare: Option<u64>| {
            spare.is_some_and(|spare| growth > allowance_bytes(spare, cx))
        };
        exceeds(copy_bytes - least, space.log_spare_bytes)
            || exceeds(self.dead_letter_bytes, space.dead_letter_spare_bytes)
    }

    fn change(&self) -> Option<Counts> {
        match self.stage {
            Stage::WithinAllowance => None,
            Stage::Exceeded { change, .. } => Some(change),
        }
    }

    /// Whether no new messages are read from the source.
    pub fn stops_reading(&self) -> bool {
        let change = self.change();
        change.is_some_and(|change| change.failed + change.waiting > change.set_aside_max())
    }

    /// Whether the messages that were read ahead are not leased. Their copies could be far larger than the allowance.
    pub fn stops_untried(&self) -> bool {
        self.mostly_fails()
    }

    /// Whether redrives wait, because their messages fail again.
    pub fn stops_redrives(&self) -> bool {
        self.mostly_fails()
    }

    /// Waiting messages do not count, because they may wait for an untried message or a redrive.
    fn mostly_fails(&self) -> bool {
        let change = self.change();
        change.is_some_and(|change| change.failed > change.set_aside_max())
    }

    /// Whether the messages that were already read stay in the source. Within its allowance, a group uses the reserve of a full
    /// drive, because a failed message is retried only from its copy, and would keep the source from being deleted.
    pub fn stops_copies(&self, cx: &ShareContext) -> bool {
        cx.space.level == DiskLevel::Full && self.change().is_some()
    }
}

fn allowance_bytes(spare_bytes: u64, cx: &ShareContext) -> u64 {
    let logs = cx.source_topic().map_or(1, |topic| topic.partition_count());
    (spare_bytes / SPARE_DIVISOR / u64::from(logs.max(1))).max(cx.settings.set_aside_bytes_min)
}

fn may_refuse_publishes(cx: &ShareContext) -> bool {
    let Some(source) = cx.source_topic() else {
        return false;
    };
    // A shadow run reads only dead letters, and a broker of an earlier version cannot decode the request.
    cx.subscription.kind != SubscriptionKind::Shadow
        && cx.image.feature_level() >= FeatureLevel::V0_3
        && (cx.image).group_may_hold(&source.tenant, &cx.subscription.group)
}
