//! Backs off while nearly all messages fail, which usually means that a system behind the workers is down.
//!
//! The partition then leases only a few messages at intervals. These *probes* do not use up attempts. Retries that succeed
//! end the outage. Every other probe takes the newest messages, so that a run of bad ones does not hide the healthy keys behind
//! it. After `corelog.outage.max.ms`, delivery resumes and attempts count again until a message succeeds.
//!
//! A partition with too few failing messages to tell *surveys* the other partitions of the subscription, one after another, until
//! their failures together suffice or one of them has recent successes.
//!
//! Nothing here is stored. A new leader notices the outage again, which costs some messages one attempt.

use alloc::collections::BTreeSet;
use core::ops::Range;

use crate::ids::{PartitionId, PartitionIndex};
use crate::share::{
    CallResponse, CallResult, CallToken, ShareAction, ShareCall, ShareContext, ShareEffect,
    ShareResponse,
};
use crate::time::Monotonic;

/// The most messages in a probe.
pub(super) const PROBE_MESSAGES: u32 = 4;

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

#[derive(Debug, Default)]
pub(super) struct Outage {
    phase: Phase,
    survey: Survey,
    /// Whether a message has failed since the latest survey began.
    has_new_failures: bool,
    /// The offsets of the failures that no success outweighs. The retries of a few bad messages are not an outage.
    failing: BTreeSet<u64>,
    /// The number of failures that recent successes still outweigh.
    credit: u64,
    credit_until: Monotonic,
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Healthy,
    Probing {
        since: Monotonic,
        next_probe_at: Monotonic,
        probes: u32,
    },
    /// The outage has lasted too long, and no message has succeeded since.
    Exhausted,
}

#[derive(Clone, Copy, Debug)]
enum Survey {
    /// The next one may begin at this time.
    Idle(Monotonic),
    /// A request is in flight. `failing` is the sum of the earlier responses.
    Asking { asked: u32, failing: usize },
}

impl Default for Survey {
    fn default() -> Self {
        Self::Idle(Monotonic(0))
    }
}

/// What a lease may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Normal,
    /// Nothing, until this time.
    Wait(Monotonic),
    Probe {
        prefers_newest: bool,
    },
}

impl Outage {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 3);

    pub fn pace(&self, now: Monotonic) -> Pace {
        match self.phase {
            Phase::Healthy | Phase::Exhausted => Pace::Normal,
            Phase::Probing { next_probe_at, .. } if now < next_probe_at => {
                Pace::Wait(next_probe_at)
            }
            Phase::Probing { probes, .. } => Pace::Probe {
                prefers_newest: probes.is_multiple_of(2),
            },
        }
    }

    pub fn on_leased(&mut self, now: Monotonic) {
        if let Phase::Probing {
            next_probe_at,
            probes,
            ..
        } = &mut self.phase
        {
            *probes = probes.saturating_add(1);
            let interval_ms = PROBE_INTERVAL_MS_MIN << (*probes).min(16);
            *next_probe_at = now.plus_ms(interval_ms.min(PROBE_INTERVAL_MS_MAX));
        }
    }

    /// Records a transient failure of the messages at these offsets.
    pub fn on_failed(&mut self, offsets: Range<u64>, cx: &ShareContext) {
        let now = cx.now.monotonic;
        if now >= self.credit_until {
            self.credit = 0;
        }
        let outweighed = self.credit.min(offsets.end - offsets.start);
        self.credit -= outweighed;
        let failing_max = cx.settings.outage_failures * FAILING_MULTIPLE_MAX;
        let room = failing_max.saturating_sub(self.failing.len());
        self.failing
            .extend((offsets.start + outweighed..offsets.end).take(room));
        self.has_new_failures = true;
        if self.failing.len() >= cx.settings.outage_failures {
            self.begin(cx);
        }
    }

    fn begin(&mut self, cx: &ShareContext) {
        let now = cx.now.monotonic;
        if matches!(self.phase, Phase::Healthy) && cx.policy.outage_ms_max > 0 {
            self.phase = Phase::Probing {
                since: now,
                next_probe_at: now.plus_ms(PROBE_INTERVAL_MS_MIN),
                probes: 0,
            };
        }
    }

    /// Records the success of `count` messages. `is_retry` says whether they have been delivered before.
    pub fn on_acknowledged(&mut self, count: u32, is_retry: bool, now: Monotonic) {
        let count = u64::from(count);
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
        match &mut self.phase {
            Phase::Probing {
                next_probe_at,
                probes,
                ..
            } if !self.failing.is_empty() => {
                *next_probe_at = now;
                *probes = 0;
            }
            Phase::Healthy => {}
            Phase::Probing { .. } | Phase::Exhausted => {
                self.phase = Phase::Healthy;
                self.failing.clear();
            }
        }
    }

    fn faded_credit(&self, now: Monotonic) -> u64 {
        self.credit * self.credit_until.ms_since(now) / CREDIT_MS
    }

    /// The response to [`ShareAction::CountFailing`].
    pub fn count(&self, has_failures: bool, cx: &ShareContext) -> Option<u32> {
        let has_successes =
            self.faded_credit(cx.now.monotonic) >= cx.settings.outage_failures as u64;
        let failing = if has_failures { self.failing.len() } else { 0 };
        (!has_successes).then_some(failing as u32)
    }

    /// Begins a survey if one is due. Ends an outage that has lasted too long, or whose failed messages are gone, as after a skip.
    pub fn poll(&mut self, has_failures: bool, log: PartitionId, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        if let Phase::Probing { since, .. } = self.phase {
            if now.ms_since(since) >= cx.policy.outage_ms_max {
                self.phase = Phase::Exhausted;
            } else if !has_failures {
                self.phase = Phase::Healthy;
                self.failing.clear();
            }
        }
        let is_unsure = (1..cx.settings.outage_failures).contains(&self.failing.len());
        if matches!(self.survey, Survey::Idle(from) if now >= from)
            && core::mem::take(&mut self.has_new_failures)
            && is_unsure
            && has_failures
            && cx.policy.outage_ms_max > 0
        {
            self.continue_survey(0, 0, log, cx);
        }
    }

    /// Processes the response to a request of the survey.
    pub fn on_response(&mut self, result: &CallResult, log: PartitionId, cx: &mut ShareContext) {
        let Survey::Asking { asked, failing } = self.survey else {
            return;
        };
        let count = match result {
            Ok(CallResponse::Share(response)) => match **response {
                ShareResponse::CountFailing(count) => count,
                _ => Some(0),
            },
            // An unavailable partition says nothing about the workers.
            _ => Some(0),
        };
        match count {
            Some(count) => self.continue_survey(asked, failing + count as usize, log, cx),
            None => self.end_survey(false, cx),
        }
    }

    fn continue_survey(
        &mut self,
        asked: u32,
        failing: usize,
        log: PartitionId,
        cx: &mut ShareContext,
    ) {
        let topic = cx.image.topic(log.topic);
        let partitions = topic.map_or(0, |topic| topic.partitions.len() as u32);
        let is_outage = self.failing.len() + failing >= cx.settings.outage_failures;
        // A message may have succeeded here during the survey.
        if self.failing.is_empty() {
            self.end_survey(false, cx);
        } else if is_outage || asked + 1 >= partitions.min(SURVEYED_MAX) {
            self.end_survey(is_outage, cx);
        } else {
            let asked = asked + 1;
            let partition = PartitionIndex((log.partition.get() + asked) % partitions);
            let request = ShareCall::Share(ShareAction::CountFailing);
            let peer = PartitionId { partition, ..log };
            cx.effects
                .push(ShareEffect::Call(Self::TOKEN, peer, request));
            self.survey = Survey::Asking { asked, failing };
        }
    }

    fn end_survey(&mut self, is_outage: bool, cx: &ShareContext) {
        self.survey = Survey::Idle(cx.now.monotonic.plus_ms(SURVEY_PAUSE_MS));
        if is_outage {
            self.begin(cx);
        } else if matches!(self.phase, Phase::Probing { .. })
            && self.failing.len() < cx.settings.outage_failures
        {
            self.phase = Phase::Healthy;
        }
    }
}
