//! Encodes counters, gauges and histograms, one metric family at a time.

use std::fmt;

use corelog_net::operations::performance::Histogram;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// The `le` labels of latencies, in microseconds. A series for each bucket of a [`Histogram`] would be too many.
const LATENCY_BOUNDS_US: [u64; 25] = [
    100, 250, 500, 1_000, 1_500, 2_500, 3_500, 5_000, 7_500, 10_000, 15_000, 20_000, 25_000,
    30_000, 40_000, 50_000, 75_000, 100_000, 150_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 30_000_000,
];

/// Label names and values.
pub(super) type Labels = Vec<(&'static str, String)>;

/// Writes metric families sequentially.
pub(super) struct Exposition<'e> {
    pub(super) encoder: DescriptorEncoder<'e>,
}

impl Exposition<'_> {
    /// Writes a counter with one value per label set.
    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, u64)>,
    ) -> fmt::Result {
        let mut metric = self
            .encoder
            .encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in values {
            ConstCounter::new(value).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Writes a gauge with one value per label set.
    pub(super) fn gauges(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, u64)>,
    ) -> fmt::Result {
        let mut metric = self
            .encoder
            .encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in values {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            ConstGauge::new(value).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Like [`Self::gauges`], for values in thousandths of the metric's unit.
    pub(super) fn thousandths(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, impl Into<i64>)>,
    ) -> fmt::Result {
        let mut metric = self
            .encoder
            .encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in values {
            ConstGauge::new(value.into() as f64 / 1e3).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Writes a latency histogram, in seconds, per label set.
    pub(super) fn latencies<'h>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, &'h Histogram)>,
    ) -> fmt::Result {
        let mut metric = self
            .encoder
            .encode_descriptor(name, help, None, MetricType::Histogram)?;
        let bounds = LATENCY_BOUNDS_US.map(seconds);
        let bounds = || bounds.into_iter().chain([f64::INFINITY]);
        for (labels, histogram) in values {
            let mut counts = [0; LATENCY_BOUNDS_US.len() + 1];
            for (value_us, count) in &histogram.buckets {
                counts[LATENCY_BOUNDS_US.partition_point(|bound_us| bound_us < value_us)] += count;
            }
            let buckets: Vec<(f64, u64)> = bounds().zip(counts).collect();
            metric
                .encode_family(&labels)?
                .encode_histogram::<NoLabelSet>(
                    seconds(histogram.sum_us),
                    histogram.count(),
                    &buckets,
                    None,
                )?;
        }
        Ok(())
    }
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}
