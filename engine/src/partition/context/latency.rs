//! Request latency histograms with fixed buckets. Recording a sample does not allocate.

use crate::time::Monotonic;

/// Inclusive upper bounds of the buckets, in microseconds. Larger samples go to an overflow bucket.
pub const LATENCY_BOUNDS_US: [u64; 15] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 5_000_000, 30_000_000,
];

/// A histogram of request latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// Non-cumulative counts for each bucket of [`LATENCY_BOUNDS_US`], followed by the overflow
    /// bucket.
    pub counts: [u64; LATENCY_BOUNDS_US.len() + 1],
    /// The sum of all samples, in microseconds.
    pub sum_us: u64,
}

impl LatencyHistogram {
    /// Records the time elapsed between `from` and `until`.
    pub fn record(&mut self, from: Monotonic, until: Monotonic) {
        let elapsed_us = until.0.saturating_sub(from.0);
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| *bound < elapsed_us);
        if let Some(count) = self.counts.get_mut(bucket) {
            *count += 1;
        }
        self.sum_us = self.sum_us.saturating_add(elapsed_us);
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_counted_in_first_matching_bucket() {
        let mut latencies = LatencyHistogram::default();
        for elapsed_us in [0, 100, 101, 30_000_000, 30_000_001] {
            latencies.record(Monotonic(7), Monotonic(7 + elapsed_us));
        }
        assert_eq!(latencies.counts[..3], [2, 1, 0]);
        assert_eq!(latencies.counts[14..], [1, 1]);
        assert_eq!(latencies.count(), 5);
        assert_eq!(latencies.sum_us, 60_000_202);
    }
}
