//! Estimates how fast the lag of a group changes, from the values that earlier requests observed.
//!
//! Invariants:
//! 1. The number of series is bounded, and one tenant cannot exhaust it.
//! 2. A rate covers between [`SPAN_MS_MIN`] and [`SPAN_MS_MAX`].

use alloc::collections::BTreeMap;
use alloc::string::String;

use crate::fairness::SharedLimit;
use crate::ids::{TenantId, TopicId};
use crate::time::Monotonic;

/// The shortest time between two observations that yields a rate, in milliseconds.
pub const SPAN_MS_MIN: u64 = 1_000;

/// Older observations are ignored, in milliseconds.
pub const SPAN_MS_MAX: u64 = 300_000;

/// The time between stored observations, in milliseconds. Covers two commits of a Kafka consumer with default settings.
const SAMPLE_INTERVAL_MS: u64 = 10_000;

const SERIES_MAX: usize = 4_000;

/// A group and one of its topics.
pub type LagSeries = (TenantId, String, TopicId);

/// An observed lag.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Monotonic,
    records: u64,
}

/// The last two stored observations of each series, oldest first.
#[derive(Debug)]
pub struct LagHistory {
    series: BTreeMap<LagSeries, [Sample; 2]>,
    limit: SharedLimit,
    expired_at: Monotonic,
}

impl Default for LagHistory {
    fn default() -> Self {
        Self {
            series: BTreeMap::new(),
            limit: SharedLimit::new(SERIES_MAX),
            expired_at: Monotonic(0),
        }
    }
}

impl LagHistory {
    /// Records a lag, and returns the records per second by which it shrinks, if that is known.
    pub fn observe(&mut self, series: LagSeries, records: u64, now: Monotonic) -> Option<f64> {
        self.expire(now);
        let sample = Sample { at: now, records };
        let Some(samples) = self.series.get_mut(&series) else {
            let (tenant, ..) = series;
            if self.limit.fits(tenant, 1) {
                self.limit.add(tenant, 1);
                self.series.insert(series, [sample; 2]);
            }
            return None;
        };
        if now.ms_since(samples[1].at) >= SAMPLE_INTERVAL_MS {
            *samples = [samples[1], sample];
        }
        samples.iter().find_map(|previous| {
            let span_ms = now.ms_since(previous.at);
            (SPAN_MS_MIN..=SPAN_MS_MAX)
                .contains(&span_ms)
                .then(|| (previous.records as f64 - records as f64) * 1_000.0 / span_ms as f64)
        })
    }

    fn expire(&mut self, now: Monotonic) {
        if now.ms_since(self.expired_at) < SAMPLE_INTERVAL_MS {
            return;
        }
        self.expired_at = now;
        self.series.retain(|(tenant, ..), [_, newest]| {
            let is_recent = now.ms_since(newest.at) <= SPAN_MS_MAX;
            self.limit.release(*tenant, usize::from(!is_recent));
            is_recent
        });
    }
}

/// The time until only the `paused` records of a lag remain, in milliseconds, or `None` if it is not known to shrink.
pub fn catch_up_ms(records: u64, paused: u64, net_records_per_s: Option<f64>) -> Option<u64> {
    match records {
        0 => Some(0),
        _ if paused >= records => None,
        _ => net_records_per_s
            .filter(|rate| *rate > 0.0)
            .map(|rate| ((records - paused) as f64 * 1_000.0 / rate) as u64),
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn observe(
        history: &mut LagHistory,
        (tenant, group): (TenantId, usize),
        second: u64,
        records: u64,
    ) -> Option<f64> {
        history.observe(
            (tenant, group.to_string(), TopicId([1; 16])),
            records,
            Monotonic(0).plus_ms(second * 1_000),
        )
    }

    #[test]
    fn rate_follows_recent_observations() {
        let mut history = LagHistory::default();
        for (second, records, rate) in [
            (0, 1_000, None),
            (0, 990, None),
            (10, 900, Some(10.0)),
            (30, 700, Some(10.0)),
            (60, 760, Some(-2.0)),
            (70, 660, Some(10.0)),
            (75, 640, Some(8.0)),
            (900, 5, None),
        ] {
            assert_eq!(
                observe(&mut history, (TenantId(1), 0), second, records),
                rate
            );
        }
        assert_eq!(
            [(900, 10.0), (760, -2.0), (0, -2.0)].map(|(records, rate)| catch_up_ms(
                records,
                0,
                Some(rate)
            )),
            [Some(90_000), None, Some(0)]
        );
        assert_eq!(catch_up_ms(900, 800, Some(10.0)), Some(10_000));
        assert_eq!(catch_up_ms(900, 900, Some(10.0)), None);
    }

    #[test]
    fn series_are_bounded_per_tenant_and_expire() {
        let mut history = LagHistory::default();
        for group in 0..2 * SERIES_MAX {
            observe(&mut history, (TenantId(1), group), 0, 1);
        }
        observe(&mut history, (TenantId(2), 0), 0, 1);
        assert_eq!(history.series.len(), SERIES_MAX + 1);
        observe(&mut history, (TenantId(1), 0), 900, 1);
        assert_eq!(history.series.len(), 1);
    }
}
