//! The grace period of a cutover, in which a source still accepts the keys that have moved ([`crate::metadata::slots`]).
//!
//! Kafka producers never partition a record again. The period lets them refresh their metadata and send the batches that
//! they have built, while the added partitions are paused. A partition without such producers has none.
//!
//! Invariants:
//! 1. Only the leader that applies the cutover grants the period, and only in that leader epoch. A later one cannot know
//!    whether a cutover offset has been proposed.
//! 2. A period that has ended never resumes.

use crate::ids::LeaderEpoch;
use crate::metadata::slots::KeyCheck;
use crate::time::Monotonic;

/// The longest period, in milliseconds. Moved keys cannot be published to their new partitions meanwhile.
const PERIOD_MS_MAX: u64 = 15_000;

/// How long a producer counts as running after a publish, in milliseconds. Equals the default `metadata.max.age.ms`.
const RUNNING_MS: u64 = 300_000;

/// The Kafka producers of a replica, and the period that it grants them.
#[derive(Debug, Default)]
pub(crate) struct Grace {
    /// The largest [`KeyCheck::grace_ms`] of a running producer.
    needed_ms: u16,
    /// Until when that producer counts as running.
    needed_until: Monotonic,
    period: Option<Period>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    leader_epoch: LeaderEpoch,
    end: Monotonic,
    end_max: Monotonic,
}

impl Grace {
    /// Notes a publish whose keys the leader has accepted. One with moved keys extends the period.
    pub fn on_publish(&mut self, check: KeyCheck, now: Monotonic) {
        if check.grace_ms >= self.needed_ms || now >= self.needed_until {
            self.needed_ms = check.grace_ms;
            self.needed_until = now.plus_ms(RUNNING_MS);
        }
        if let Some(period) = self.period.as_mut().filter(|_| check.is_stale()) {
            period.end = period.end.max(now.plus_ms(check.grace_ms.into()));
        }
    }

    /// Starts the period of a cutover that the leader of `leader_epoch` has just applied.
    pub fn begin(&mut self, leader_epoch: LeaderEpoch, now: Monotonic) {
        let is_needed = self.needed_ms > 0 && now < self.needed_until;
        self.period = is_needed.then_some(Period {
            leader_epoch,
            end: now.plus_ms(self.needed_ms.into()),
            end_max: now.plus_ms(PERIOD_MS_MAX),
        });
    }

    /// Ends the period if that is due.
    pub fn expire(&mut self, now: Monotonic) {
        self.period
            .take_if(|period| now >= period.end.min(period.end_max));
    }

    /// Whether the leader of `leader_epoch` accepts moved keys.
    pub fn is_open(&self, leader_epoch: LeaderEpoch) -> bool {
        self.period
            .is_some_and(|period| period.leader_epoch == leader_epoch)
    }
}
