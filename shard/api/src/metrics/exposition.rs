//! Encodes counters, gauges and histograms, one metric family at a time.

use std::collections::BTreeMap;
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

/// The series of each metric, under its name in a scrape.
pub(super) type Samples = BTreeMap<String, Vec<(Labels, f64)>>;

/// Writes metric families sequentially.
pub(super) enum Exposition<'e> {
    /// For a scrape.
    Text(DescriptorEncoder<'e>),
    /// For the broker's own alerts.
    Samples(&'e mut Samples),
}

impl Exposition<'_> {
    /// Writes a counter with one value per label set.
    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, u64)>,
    ) -> fmt::Result {
        let values = values.into_iter();
        let samples =
            values.map(|(labels, value)| (labels, value as f64, ConstCounter::new(value)));
        self.family(name, help, MetricType::Counter, samples)
    }

    /// Writes a gauge with one value per label set.
    pub(super) fn gauges(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, u64)>,
    ) -> fmt::Result {
        let samples = values.into_iter().map(|(labels, value)| {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            (labels, value as f64, ConstGauge::new(value))
        });
        self.family(name, help, MetricType::Gauge, samples)
    }

    /// Like [`Self::gauges`], for values in thousandths of the metric's unit.
    pub(super) fn thousandths(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, impl Into<i64>)>,
    ) -> fmt::Result {
        let samples = values.into_iter().map(|(labels, value)| {
            let value = value.into() as f64 / 1e3;
            (labels, value, ConstGauge::new(value))
        });
        self.family(name, help, MetricType::Gauge, samples)
    }

    fn family(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        mut series: impl Iterator<Item = (Labels, f64, impl EncodeMetric)>,
    ) -> fmt::Result {
        match self {
            Self::Text(encoder) => {
                let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
                series
                    .try_for_each(|(labels, _, value)| value.encode(metric.encode_family(&labels)?))
            }
            Self::Samples(samples) => {
                let suffix = if matches!(kind, MetricType::Counter) {
                    "_total"
                } else {
                    ""
                };
                let values = series.map(|(labels, value, _)| (labels, value));
                samples.insert(format!("{name}{suffix}"), values.collect());
                Ok(())
            }
        }
    }

    /// Writes a latency histogram, in seconds, per label set.
    pub(super) fn latencies<'h>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, &'h Histogram)>,
    ) -> fmt::Result {
        match self {
            Self::Text(encoder) => {
                let mut metric =
                    encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
                for (labels, histogram) in values {
                    let (sum, buckets) = (seconds(histogram.sum_us), buckets(histogram));
                    metric
                        .encode_family(&labels)?
                        .encode_histogram::<NoLabelSet>(sum, histogram.count(), &buckets, None)?;
                }
            }
            Self::Samples(samples) => {
                let series = samples.entry(format!("{name}_bucket")).or_default();
                for (labels, histogram) in values {
                    let mut total = 0;
                    for (bound, count) in buckets(histogram) {
                        total += count;
                        let le = ("le", bound.to_string());
                        series.push((labels.iter().cloned().chain([le]).collect(), total as f64));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Each exported bound in seconds, with the number of samples between it and the previous one.
fn buckets(histogram: &Histogram) -> Vec<(f64, u64)> {
    let mut counts = [0; LATENCY_BOUNDS_US.len() + 1];
    for (value_us, count) in &histogram.buckets {
        counts[LATENCY_BOUNDS_US.partition_point(|bound_us| bound_us < value_us)] += count;
    }
    let bounds = LATENCY_BOUNDS_US.into_iter().map(seconds);
    bounds.chain([f64::INFINITY]).zip(counts).collect()
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}
