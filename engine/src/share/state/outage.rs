//! Slows down retries while nearly all messages fail, which usually means that a system behind the workers is down.
//!
//! No failure then uses an attempt, and only a few retries are leased at intervals. These *probes* end the outage if they succeed.
//! Untried messages still flow, because the failures may be those of one customer. They join the probes once many have been stored
//! without a success. After `corelog.outage.max.ms`, attempts count again until a message succeeds.
//!
//! For the same reason, the first retry of a message is *exempt*: it does not wait for a turn among the probes.
//!
//! A partition with too few failing messages to tell *surveys* the other partitions of the subscription, one after another, until
//! their failures together suffice or one of them has recent successes.
//!
//! Only the start of an outage is stored. A new leader continues it, and counts the waiting retries as its failures.

use alloc::collections::BTreeSet;

use crate::ids::PartitionIndex;
use crate::metadata::Topic;
use crate::share::context::share_response;
use crate::share::{CallResult, CallToken, ShareAction, ShareContext, ShareResponse};
use crate::time::Monotonic;

/// The most messages in a probe.
const PROBE_MESSAGES: u32 = 4;

/// One acknowledgment outweighs this many failures.
const FAILURES_PER_SUCCESS: u64 = 10;

/// The most failures that are remembered, as a multiple of those that begin an outage.
const FAILING_MULTIPLE_MAX: usize = 50;

/// An acknowledgment also outweighs the failures of this long afterward, in milliseconds, with a weight that fades. A worker
/// may report the successes of a fetch before its failures.
const CREDIT_MS: u64 = 2_000;
const CREDIT_MAX: u64 = 10_000;

/// The first and the longest interval between probes, in milliseconds.
const PROBE_INTERVAL_MS_MIN: u64 = 1_000;
const PROBE_INTERVAL_MS_MAX: u64 = 10_000;

/// The most partitions that one survey asks, and the pause after it in milliseconds.
const SURVEYED_MAX: u32 = 256;
const SURVEY_PAUSE_MS: u64 = 1_000;

/// The most exempt retries. Those of the newest messages are kept.
const EXEMPT_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Outage {
    phase: Phase,
    /// The offsets of the exempt retries, and of some that are gone.
    pub exempt: BTreeSet<u64>,
    /// The offsets of the failures that no success outweighs. The retries of a few bad messages are not an outage.
    failing: BTreeSet<u64>,
    /// The number of failures that recent successes still outweigh.
    credit: u64,
    credit_until: Monotonic,
    /// The number of stored messages at the first poll after the start of the outage or its latest success.
    stored_before: Option<u64>,
    /// Set while untried messages are limited too. The frontier may then advance to this offset.
    pub trickle_end: Option<u64>,
    /// While a request of a survey is in flight: the number of partitions asked, and the sum of the earlier responses.
    survey: Option<(u32, usize)>,
    next_survey_at: Monotonic,
    /// Whether a message has failed since the latest survey began.
    has_new_failures: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Healthy,
    Probing {
        since_ms: u64,
        next_probe_at: Monotonic,
        probes: u32,
    },
    /// The outage has lasted too long, and no message has succeeded since.
    Exhausted,
}

impl Outage {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 3);

    /// `None` unless there is an outage.
    pub fn next_probe_at(&self) -> Option<Monotonic> {
        match self.phase {
            Phase::Probing { next_probe_at, .. } => Some(next_probe_at),
            Phase::Healthy | Phase::Exhausted => None,
        }
    }

    pub fn is_ongoing(&self) -> bool {
        self.next_probe_at().is_some()
    }

    /// The most retries in a lease, and the most messages of any kind.
    pub fn limits(&self, now: Monotonic) -> (u32, u32) {
        let retries = self
            .next_probe_at()
            .map_or(u32::MAX, |due| u32::from(due <= now) * PROBE_MESSAGES);
        (retries, self.trickle_end.map_or(u32::MAX, |_| retries))
    }

    /// Records a lease. If it is a probe, the frontier may advance to `read_end`.
    pub fn on_leased(&mut self, has_retries: bool, read_end: u64, now: Monotonic) {
        if let Phase::Probing {
            next_probe_at,
            probes,
            ..
        } = &mut self.phase
            && (has_retries || self.trickle_end.is_some())
        {
            *probes = (*probes + 1).min(16);
            *next_probe_at =
                now.plus_ms((PROBE_INTERVAL_MS_MIN << *probes).min(PROBE_INTERVAL_MS_MAX));
            self.trickle_end = self.trickle_end.and(Some(read_end));
        }
    }

    /// Records a transient failure of the message at `offset`.
    pub fn on_failed(&mut self, offset: u64, cx: &ShareContext) {
        self.has_new_failures = true;
        if self.credit > 0 && cx.now.monotonic < self.credit_until {
            self.credit -= 1;
        } else if self.failing.len() < cx.settings.outage_failures * FAILING_MULTIPLE_MAX {
            self.failing.insert(offset);
        }
        if self.failing.len() >= cx.settings.outage_failures {
            self.begin(cx);
        }
    }

    fn begin(&mut self, cx: &ShareContext) {
        if matches!(self.phase, Phase::Healthy) && cx.policy.outage_ms_max > 0 {
            self.resume(cx.now.wall.0, [], cx.now.monotonic);
        }
    }

    /// Enters an outage that began at `since_ms`, in which the messages at these offsets have failed.
    pub fn resume(&mut self, since_ms: u64, failed: impl IntoIterator<Item = u64>, now: Monotonic) {
        self.failing.extend(failed);
        let next_probe_at = now.plus_ms(PROBE_INTERVAL_MS_MIN);
        self.phase = Phase::Probing {
            since_ms,
            next_probe_at,
            probes: 0,
        };
    }

    /// When the outage began, in milliseconds since the Unix epoch.
    pub fn since_ms(&self) -> Option<u64> {
        match self.phase {
            Phase::Probing { since_ms, .. } => Some(since_ms),
            Phase::Healthy | Phase::Exhausted => None,
        }
    }

    pub fn add_exempt(&mut self, offset: u64) {
        if self.exempt.len() == EXEMPT_MAX {
            self.exempt.pop_first();
        }
        self.exempt.insert(offset);
    }

    /// Brings the next probe forward, because it is expected to succeed.
    pub fn probe_at(&mut self, now: Monotonic) {
        if let Phase::Probing {
            next_probe_at,
            probes,
            ..
        } = &mut self.phase
        {
            (*next_probe_at, *probes) = (now, 0);
        }
    }

    fn end(&mut self) {
        self.phase = Phase::Healthy;
        self.failing.clear();
    }

    /// Records the success of `count` messages. `is_retry` says whether they have been delivered before.
    pub fn on_acknowledged(&mut self, count: u64, is_retry: bool, now: Monotonic) {
        let mut weight = match self.phase {
            Phase::Probing { .. } if is_retry => {
                count * FAILURES_PER_SUCCESS + self.failing.len() as u64 / 2
            }
            // Some messages, such as heartbeats, do not need the system that is down.
            Phase::Probing { .. } => count,
            Phase::Healthy | Phase::Exhausted => count * FAILURES_PER_SUCCESS,
        };
        while weight > 0 && self.failing.pop_first().is_some() {
            weight -= 1;
        }
        self.credit = (self.faded_credit(now) + weight).min(CREDIT_MAX);
        self.credit_until = now.plus_ms(CREDIT_MS);
        self.stored_before = None;
        self.trickle_end = None;
        match self.phase {
            Phase::Probing { .. } if !self.failing.is_empty() => self.probe_at(now),
            Phase::Healthy => {}
            Phase::Probing { .. } | Phase::Exhausted => self.end(),
        }
    }

    fn faded_credit(&self, now: Monotonic) -> u64 {
        self.credit * self.credit_until.ms_since(now) / CREDIT_MS
    }

    /// The response to [`ShareAction::CountFailing`].
    pub fn count(&self, has_failures: bool, cx: &ShareContext) -> Option<u32> {
        let has_successes =
            self.faded_credit(cx.now.monotonic) >= cx.settings.outage_failures as u64;
        (!has_successes).then_some(u32::from(has_failures) * self.failing.len() as u32)
    }

    /// Ends an outage that has lasted too long, or whose failed messages are gone, as after a skip. Begins a survey if one is due.
    /// `stored` is the number of messages in the retry log.
    pub fn poll(&mut self, has_failures: bool, stored: u64, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        match self.phase {
            Phase::Probing { since_ms, .. }
                if cx.now.wall.0.saturating_sub(since_ms) >= cx.policy.outage_ms_max =>
            {
                self.phase = Phase::Exhausted
            }
            Phase::Probing { .. } if !has_failures => self.end(),
            _ => {}
        }
        self.stored_before = self
            .stored_before
            .or(Some(stored))
            .filter(|_| self.is_ongoing());
        let is_total = |before: u64| stored >= before + cx.settings.outage_messages_max;
        self.trickle_end = self
            .trickle_end
            .or(Some(0))
            .filter(|_| self.stored_before.is_some_and(is_total));
        if self.survey.is_none()
            && now >= self.next_survey_at
            && core::mem::take(&mut self.has_new_failures)
            && (1..cx.settings.outage_failures).contains(&self.failing.len())
            && has_failures
            && cx.policy.outage_ms_max > 0
        {
            self.continue_survey(0, Some(0), cx);
        }
    }

    /// Processes the response to a request of the survey.
    pub fn on_response(&mut self, result: CallResult, cx: &mut ShareContext) {
        let count = match share_response(result) {
            Some(ShareResponse::CountFailing(count)) => count,
            // An unavailable partition says nothing about the workers, so it ends no outage.
            _ if self.is_ongoing() => return self.survey = None,
            _ => Some(0),
        };
        if let Some((asked, failing)) = self.survey.take() {
            self.continue_survey(asked, count.map(|count| failing + count as usize), cx);
        }
    }

    /// `elsewhere` is the number of failing messages in the `asked` partitions, or `None` if one has successes.
    fn continue_survey(&mut self, asked: u32, elsewhere: Option<usize>, cx: &mut ShareContext) {
        let topic = cx.image.topic(cx.log.topic);
        let partitions = topic.map_or(0, Topic::partition_count);
        let own = self.failing.len();
        self.next_survey_at = cx.now.monotonic.plus_ms(SURVEY_PAUSE_MS);
        // A message may have succeeded here during the survey.
        match elsewhere.filter(|_| own > 0) {
            Some(failing) if own + failing >= cx.settings.outage_failures => self.begin(cx),
            Some(failing) if asked + 1 < partitions.min(SURVEYED_MAX) => {
                let next = PartitionIndex((cx.log.partition.get() + asked + 1) % partitions);
                cx.ask(Self::TOKEN, next, ShareAction::CountFailing);
                self.survey = Some((asked + 1, failing));
            }
            _ if self.is_ongoing() && own < cx.settings.outage_failures => {
                self.phase = Phase::Healthy
            }
            _ => {}
        }
    }
}
