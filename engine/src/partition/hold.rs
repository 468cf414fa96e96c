//! Makes `retention.ms` wait for the groups that still need a segment.
//!
//! Once a leader has expired segments, it asks for a *survey* of the groups ([`crate::core_state`]). The survey's [`Verdict`]
//! releases the segments below an offset for a few seconds. Those above it are *held*.
//!
//! Invariants:
//! 1. In a topic that waits, a segment is deleted for its age only below the offset of a recent verdict.
//! 2. Neither `retention.bytes`, nor DeleteRecords, nor the deletion of an uploaded segment from the local log waits.
//! 3. Publishes are refused only while a verdict has found an obstacle and a drive of the partition is nearly low on space, or
//!    for a few seconds after a retry log has asked for that, because its copies or dead letters fill a drive.

use alloc::boxed::Box;
use alloc::string::String;

use minicbor::{Decode, Encode};

use super::store::Store;
use super::{PartitionEvent, Replica, Role};
use crate::context::{Context, Environment};
use crate::ids::{Offset, TopicId};
use crate::limits::RetentionLimits;
use crate::log::{LogPhase, RetentionBounds};
use crate::mutations::{Rule, holds};
use crate::time::Monotonic;

/// How long a verdict releases segments, in milliseconds. A reset can move a group back at any time.
const RELEASE_MS: u64 = 5_000;

/// How long nothing expires after a new subscription has asked for its start, in milliseconds.
const SUBSCRIBING_MS: u64 = 10_000;

/// How long publishes are refused after a retry log has asked for that, in milliseconds. It asks again every second.
const REFUSAL_MS: u64 = 4_000;

/// The pause after a survey that has ended at the same obstacle as the last, in milliseconds. It doubles each time, unless space is short.
const SURVEY_PAUSE_MS: core::ops::RangeInclusive<u64> = 1_000..=30_000;

/// The interval at which held segments of the remote tier are measured again, in milliseconds.
const REMOTE_MEASUREMENT_MS: u64 = 60_000;

/// Why a partition keeps expired segments, or refuses publishes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Obstacle {
    /// This group has not finished their messages.
    #[n(0)]
    Unfinished(#[n(0)] String),
    /// They contain an open dead letter.
    #[n(1)]
    DeadLetter {
        /// The group that has failed to process the message.
        #[n(0)]
        group: String,
        /// The topic of that message.
        #[n(1)]
        topic: String,
    },
    /// The position of some group cannot be read.
    #[n(2)]
    Unreadable,
    /// The retries, waiting messages or dead letters of this group keep growing. It needs feature level 7.
    #[n(3)]
    SetAside(#[n(0)] String),
}

/// The latest request of a retry log to refuse publishes.
#[derive(Debug)]
pub(super) struct Refusal {
    retry_topic: TopicId,
    until: Monotonic,
}

/// The result of a survey.
#[derive(Clone, Debug)]
pub(crate) struct Verdict {
    /// No group needs the records below this offset.
    pub end: Offset,
    /// What keeps the expired records from there. `None` if the survey has not examined them.
    pub obstacle: Option<Obstacle>,
    /// No dead letter below this offset is open.
    pub dead_letters_end: Offset,
}

/// The segments at the start of a log that are older than `retention.ms`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Expired {
    pub end: Offset,
    pub bytes: u64,
}

/// The expired segments that a partition keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HeldData {
    /// The lowest position of a group that holds them, or zero while one cannot be read.
    #[n(0)]
    pub position: Offset,
    /// The offset after them.
    #[n(1)]
    pub end: Offset,
    /// Their size in bytes.
    #[n(2)]
    pub bytes: u64,
    /// Whether the partition refuses publishes because of them.
    #[n(3)]
    pub refuses_publishes: bool,
}

/// What a survey starts from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SurveyPlan {
    /// The offset after the expired segments.
    pub expired_end: Offset,
    /// The first offset that may have an open dead letter.
    pub dead_letters_from: Option<Offset>,
    /// Whether abandoned consumer groups give way.
    pub is_short_of_space: bool,
}

/// The latest attempt to trim the remote tier that could delete nothing.
#[derive(Clone, Copy, Debug)]
struct RemoteAttempt {
    log_start: Offset,
    expirable_end: Offset,
    expired: Expired,
    at: Monotonic,
}

/// The state of a leader whose topic waits, while it has expired segments.
#[derive(Debug, Default)]
pub(super) struct Hold {
    expired: Expired,
    remote: Option<RemoteAttempt>,
    verdict: Option<Verdict>,
    surveyed_at: Monotonic,
    pause_ms: u64,
    is_short_of_space: bool,
}

impl Hold {
    fn obstacle(&self) -> Option<&Obstacle> {
        let verdict = self.verdict.as_ref()?;
        (verdict.obstacle.as_ref()).filter(|_| verdict.end < self.expired.end)
    }

    fn is_survey_due(&self, now: Monotonic) -> bool {
        self.is_short_of_space || now >= self.surveyed_at.plus_ms(self.pause_ms)
    }
}

impl Store {
    fn waits_for_groups(&self, env: &Environment) -> bool {
        let topic = env.image.topic(self.partition.topic);
        topic.is_some_and(|topic| !topic.internal && env.image.retention_waits(&topic.settings))
    }

    /// The offset up to which records may be deleted for their age (invariant 1).
    pub(crate) fn expirable_end(&self, env: &Environment) -> Offset {
        if !self.waits_for_groups(env) || !holds(Rule::RetentionWaits) {
            return Offset(u64::MAX);
        }
        if env.now.monotonic < self.expires_from {
            return Offset::ZERO;
        }
        let is_recent = |hold: &&Hold| env.now.monotonic.ms_since(hold.surveyed_at) < RELEASE_MS;
        let hold = self.hold.as_deref().filter(is_recent);
        let verdict = hold.and_then(|hold| hold.verdict.as_ref());
        verdict.map_or(Offset::ZERO, |verdict| verdict.end)
    }

    /// Whether another attempt to trim the expired remote tier could have another result than the last.
    pub(crate) fn may_trim_remote(&self, env: &Environment) -> bool {
        let attempt = self.hold.as_ref().and_then(|hold| hold.remote);
        attempt.is_none_or(|attempt| {
            attempt.log_start != self.log_start()
                || attempt.expirable_end < self.expirable_end(env)
                || env.now.monotonic.ms_since(attempt.at) >= REMOTE_MEASUREMENT_MS
        })
    }

    /// Records that the remote tier has kept its `expired` segments.
    pub(crate) fn on_remote_kept(&mut self, expired: Expired, env: &Environment) {
        let attempt = RemoteAttempt {
            log_start: self.log_start(),
            expirable_end: self.expirable_end(env),
            expired,
            at: env.now.monotonic,
        };
        self.hold.get_or_insert_default().remote = Some(attempt);
    }

    /// Whether publishes are refused (invariant 3).
    #[inline]
    pub(super) fn refuses_publishes(&self, now: Monotonic) -> bool {
        let hold = self.hold.as_ref();
        hold.is_some_and(|hold| hold.is_short_of_space && hold.obstacle().is_some())
            || self.refusal(now).is_some()
    }

    pub(super) fn refuse_publishes(&mut self, retry_topic: TopicId, now: Monotonic) {
        let until = now.plus_ms(REFUSAL_MS);
        self.refusal = Some(Box::new(Refusal { retry_topic, until }));
    }

    #[inline]
    fn refusal(&self, now: Monotonic) -> Option<&Refusal> {
        let refusal = self.refusal.as_deref();
        refusal.filter(|refusal| now < refusal.until)
    }

    /// A group that has stopped for its failures soon holds expired segments too, but only the former says what to do.
    pub(super) fn obstacle(&self, env: &Environment) -> Option<Obstacle> {
        let refusal = self.refusal(env.now.monotonic);
        match refusal.and_then(|refusal| env.image.subscription(refusal.retry_topic)) {
            Some(subscription) => Some(Obstacle::SetAside(subscription.group.clone())),
            None => self.hold.as_ref()?.obstacle().cloned(),
        }
    }

    pub(super) fn describe_held(&self) -> Option<HeldData> {
        let hold = self.hold.as_ref()?;
        hold.obstacle()?;
        Some(HeldData {
            position: hold.verdict.as_ref()?.end,
            end: hold.expired.end,
            bytes: hold.expired.bytes,
            refuses_publishes: hold.is_short_of_space,
        })
    }

    /// The expired segments of both tiers below `committed`, if there are any.
    fn find_expired(&mut self, committed: Offset, cx: &mut Context) -> Option<Expired> {
        let env = cx.env;
        let now = env.now.for_expiry();
        let limits = RetentionLimits {
            ms: Some(
                env.image
                    .topic(self.partition.topic)?
                    .settings
                    .retention()
                    .ms?,
            ),
            bytes: None,
        };
        let bounds = RetentionBounds::below(committed);
        let end = (self.log).retention_start(limits, bounds, now, cx.disk(self.partition));
        let start = self.log_start();
        let remote = self.tiering().governing().unwrap_or_default();
        if end > start.max(remote.end) {
            let first_local = self.log.start().max(remote.end);
            let local_bytes =
                (self.log.bytes_from(first_local)).saturating_sub(self.log.bytes_from(end));
            let bytes = remote.bytes() + local_bytes;
            return Some(Expired { end, bytes });
        }
        let is_expired = limits.is_expired(remote.manifest?.first_append_ms, now.wall.0);
        let attempt = self.hold.as_ref()?.remote?;
        (is_expired && attempt.expired.end > start).then_some(attempt.expired)
    }

    /// Whether held segments could take a drive to [`DiskLevel::Low`](crate::disk::DiskLevel).
    fn is_short_of_space(&self, env: &Environment) -> bool {
        let is_on_drives = !self.tiering().is_enabled || env.settings.store.is_on_drive;
        is_on_drives && env.spare_bytes_of(self.partition, self.drive).is_some()
    }
}

impl Replica {
    /// Deletes what retention allows, and asks for a survey if it has to wait.
    pub(super) fn apply_retention(&mut self, cx: &mut Context) {
        let store = &mut self.store;
        let env = cx.env;
        let committed = match self.role {
            // Followers take the log start from the leader, so that they never delete records that it still serves.
            Role::Follower(_) => return store.hold = None,
            Role::Unreplicated => store.log.end(),
            Role::Leader(_) => store.high_watermark(),
        };
        let bounds = RetentionBounds {
            deletable_end: committed.min(store.deletable_end()),
            // The remote tier keeps the records that the local log deletes.
            expirable_end: match store.tiering().governing() {
                Some(_) => committed,
                None => store.expirable_end(env),
            },
        };
        let disk = cx.disk(store.partition);
        (store.log).apply_retention_within(bounds, env.now.for_expiry(), disk);
        self.follow_remote_start(cx);

        let store = &mut self.store;
        let may_hold = store.log.phase() == LogPhase::Ready && store.waits_for_groups(env);
        let Some(expired) = may_hold
            .then(|| store.find_expired(committed, cx))
            .flatten()
        else {
            return store.hold = None;
        };
        let is_short_of_space = store.is_short_of_space(env);
        let hold = store.hold.get_or_insert_default();
        hold.expired = expired;
        hold.is_short_of_space = is_short_of_space;
        if hold.is_survey_due(cx.now) && cx.now > hold.surveyed_at {
            store.notify(PartitionEvent::SurveyDue, cx);
        }
    }

    /// `None` if the replica no longer has expired segments.
    pub(crate) fn plan_survey(&self) -> Option<SurveyPlan> {
        let hold = self.store.hold.as_ref()?;
        let checked = hold.verdict.as_ref().map(|last| last.dead_letters_end);
        let from = checked.unwrap_or_default().max(self.store.log_start());
        Some(SurveyPlan {
            expired_end: hold.expired.end,
            dead_letters_from: self.producers().has_outboxes().then_some(from),
            is_short_of_space: hold.is_short_of_space || !holds(Rule::GivesWayOnlyWhenShort),
        })
    }

    /// Deletes the segments that a survey has released.
    pub(crate) fn on_surveyed(&mut self, verdict: Verdict, cx: &mut Context) {
        let Some(hold) = &mut self.store.hold else {
            return;
        };
        let is_stuck = (hold.verdict.as_ref()).is_some_and(|last| verdict.end <= last.end);
        hold.pause_ms = if is_stuck && verdict.obstacle.is_some() {
            (2 * hold.pause_ms).clamp(*SURVEY_PAUSE_MS.start(), *SURVEY_PAUSE_MS.end())
        } else {
            0
        };
        hold.verdict = Some(verdict);
        hold.surveyed_at = cx.now;
        if self.store.log.phase() == LogPhase::Ready {
            self.apply_retention(cx);
        }
    }

    /// Keeps the records from the returned offset until a subscription that starts there has had time to commit.
    pub(super) fn pause_expiry(&mut self, now: Monotonic) -> Offset {
        let store = &mut self.store;
        store.expires_from = now.plus_ms(SUBSCRIBING_MS);
        match store.tiering().governing() {
            Some(_) => store.log_start(),
            None => store.log_start().max(store.log.next_start()),
        }
    }

    /// Withdraws the latest verdict, because it has not considered a new group.
    pub(crate) fn forget_verdict(&mut self) {
        if let Some(hold) = &mut self.store.hold {
            hold.verdict = None;
            hold.pause_ms = 0;
        }
    }
}
