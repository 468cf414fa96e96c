//! Backs off while nearly all messages fail, which usually means that a system behind the workers is down.
//!
//! The partition then leases only a few messages at intervals. These *probes* do not use up attempts. A probe that succeeds
//! ends the outage. Every other probe takes the newest messages, so that a run of bad ones does not hide the healthy keys behind
//! it. After `corelog.outage.max.ms`, delivery resumes and attempts count again until a message succeeds.
//!
//! Nothing here is stored. A new leader notices the outage again, which costs some messages one attempt.

use alloc::collections::BTreeSet;
use core::ops::Range;

use crate::share::ShareContext;
use crate::time::Monotonic;

/// The most messages in a probe.
pub(super) const PROBE_MESSAGES: u32 = 4;

/// One acknowledgment outweighs this many failures.
const FAILURES_PER_SUCCESS: u64 = 10;

/// An acknowledgment also outweighs the failures of this long afterward, in milliseconds. A worker may report the successes
/// of a fetch before its failures.
const CREDIT_MS: u64 = 2_000;
const CREDIT_MAX: u64 = 10_000;

/// The first and the longest interval between probes, in milliseconds.
const PROBE_INTERVAL_MS_MIN: u64 = 1_000;
const PROBE_INTERVAL_MS_MAX: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Outage {
    phase: Phase,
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
        let room = cx
            .settings
            .outage_failures
            .saturating_sub(self.failing.len());
        self.failing
            .extend((offsets.start + outweighed..offsets.end).take(room));
        if matches!(self.phase, Phase::Healthy)
            && self.failing.len() >= cx.settings.outage_failures
            && cx.policy.outage_ms_max > 0
        {
            self.phase = Phase::Probing {
                since: now,
                next_probe_at: now.plus_ms(PROBE_INTERVAL_MS_MIN),
                probes: 0,
            };
        }
    }

    pub fn on_acknowledged(&mut self, count: u32, now: Monotonic) {
        let mut weight = u64::from(count) * FAILURES_PER_SUCCESS;
        while weight > 0 && self.failing.pop_first().is_some() {
            weight -= 1;
        }
        self.credit = (self.credit + weight).min(CREDIT_MAX);
        self.credit_until = now.plus_ms(CREDIT_MS);
        match &mut self.phase {
            Phase::Probing { next_probe_at, .. } if !self.failing.is_empty() => {
                *next_probe_at = now
            }
            phase => *phase = Phase::Healthy,
        }
    }

    /// Ends an outage that has lasted too long, or whose failed messages are gone, as after a skip.
    pub fn poll(&mut self, has_failures: bool, cx: &ShareContext) {
        let Phase::Probing { since, .. } = self.phase else {
            return;
        };
        if cx.now.monotonic.ms_since(since) >= cx.policy.outage_ms_max {
            self.phase = Phase::Exhausted;
        } else if !has_failures {
            *self = Self::default();
        }
    }
}
