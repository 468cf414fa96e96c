//! Adapts the fetches of a share session to its consumer: how many records it gets, and how long it waits.

use corelog_engine::time::Monotonic;

/// The processing time per record that is assumed until one is measured, in milliseconds.
const ASSUMED_RECORD_MS: u32 = 1_000;

/// One measurement raises the limit by at most this factor.
const GROWTH_FACTOR_MAX: u64 = 8;

/// The early responses that a session may get beyond one for each of its partitions.
const EXTRA_EARLY_RESPONSES: usize = 2;

/// Limits a fetch to the records that the consumer is likely to acknowledge within their lease.
///
/// A consumer that works in parallel takes as long for few records as for many. The limit therefore falls only when a lease
/// has come close to its end.
#[derive(Debug, Default)]
pub struct FetchSize {
    limit: Option<u32>,
    sample: Option<Sample>,
}

/// Measures how long the consumer takes to acknowledge as many records as it held at one time.
#[derive(Debug)]
struct Sample {
    started_at: Monotonic,
    lease_ms: u32,
    count: u32,
    remaining: u32,
}

impl FetchSize {
    /// The most records of the next fetch.
    pub fn limit(&self, lease_ms: u32) -> u32 {
        self.limit.unwrap_or(lease_ms / ASSUMED_RECORD_MS).max(1)
    }

    /// Records a delivery, after which the consumer holds `count` records.
    pub fn on_delivered(&mut self, count: u32, lease_ms: u32, now: Monotonic) {
        self.sample.get_or_insert(Sample {
            started_at: now,
            lease_ms,
            count,
            remaining: count,
        });
    }

    /// Records acknowledgments of any type, including renewals and late ones.
    pub fn on_acknowledged(&mut self, count: u32, now: Monotonic) {
        if let Some(sample) = &mut self.sample {
            sample.remaining = sample.remaining.saturating_sub(count);
        }
        let Some(sample) = self.sample.take_if(|sample| sample.remaining == 0) else {
            return;
        };
        let elapsed_ms = now.ms_since(sample.started_at).max(1);
        let lease_ms = u64::from(sample.lease_ms);
        let count = u64::from(sample.count);
        let limit = u64::from(self.limit(sample.lease_ms));
        // A quarter of the lease leaves room for the consumer's sessions on other brokers.
        let safe = count * (lease_ms / 4) / elapsed_ms;
        let next = if elapsed_ms < lease_ms / 2 {
            limit.max(safe.clamp(count + count.div_ceil(8), count * GROWTH_FACTOR_MAX))
        } else if elapsed_ms < lease_ms * 3 / 4 {
            limit
        } else {
            limit.min(safe)
        };
        self.limit = Some(next.try_into().unwrap_or(u32::MAX));
    }
}

/// Limits how often a fetch ends early because other brokers have messages for its member.
///
/// A consumer that asks the brokers in turn asks each at most once for each of its partitions. If it gets no lease in that time,
/// it cannot take those messages, and more early responses would be a busy loop.
#[derive(Debug, Default)]
pub struct EarlyResponses {
    leased_at_ms: u64,
    count: usize,
}

impl EarlyResponses {
    /// Whether a fetch of `partitions` may end early, given the Unix time of the member's latest lease. If not, it must wait in full.
    pub fn try_take(&mut self, leased_at_ms: u64, partitions: usize) -> bool {
        if leased_at_ms > self.leased_at_ms {
            self.leased_at_ms = leased_at_ms;
            self.count = 0;
        }
        let is_allowed = self.count < partitions + EXTRA_EARLY_RESPONSES;
        self.count = if is_allowed { self.count + 1 } else { 0 };
        is_allowed
    }
}
