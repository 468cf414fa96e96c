//! Scrapes of the brokers' metrics, and the increase of their counters across restarts.

use std::collections::{BTreeMap, BTreeSet};

/// The samples of one broker, by series.
#[derive(Clone, Debug, Default)]
struct Scrape(BTreeMap<String, u64>);

impl Scrape {
    /// Sums the series that match a selector such as `name{label="value",other="value"}`.
    fn sum(&self, selector: &str) -> u64 {
        let selector = Series::parse(selector);
        let samples = self
            .0
            .iter()
            .filter(|(series, _)| selector.selects(&Series::parse(series)));
        samples.map(|(_, value)| value).sum()
    }
}

/// The name of a metric, and some of its `label="value"` pairs.
struct Series<'a> {
    name: &'a str,
    labels: Vec<&'a str>,
}

impl<'a> Series<'a> {
    /// No value used here has a comma.
    fn parse(text: &'a str) -> Self {
        match text.trim_end_matches('}').split_once('{') {
            Some((name, labels)) => Self {
                name,
                labels: labels.split(',').collect(),
            },
            None => Self {
                name: text,
                labels: Vec::new(),
            },
        }
    }

    fn selects(&self, other: &Self) -> bool {
        self.name == other.name && self.labels.iter().all(|label| other.labels.contains(label))
    }
}

/// The metrics of all broker processes since a baseline, by process id.
#[derive(Debug, Default)]
pub struct Metrics {
    baseline: BTreeMap<u32, Scrape>,
    latest: BTreeMap<u32, Scrape>,
}

impl Metrics {
    /// Stores a scrape in the OpenMetrics text format.
    pub fn record(&mut self, pid: u32, text: &str) {
        let samples = text.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse::<f64>().ok()? as u64))
        });
        self.latest.insert(pid, Scrape(samples.collect()));
    }

    /// Makes the latest scrapes of these processes the baseline, and discards all others.
    pub fn reset(&mut self, pids: &[u32]) {
        self.latest.retain(|pid, _| pids.contains(pid));
        self.baseline = self.latest.clone();
    }

    /// The increase of a counter in all processes. A killed process counts until its last scrape.
    pub fn increase(&self, selector: &str) -> u64 {
        let increases = self.latest.iter().map(|(pid, scrape)| {
            let before = self
                .baseline
                .get(pid)
                .map_or(0, |baseline| baseline.sum(selector));
            scrape.sum(selector).saturating_sub(before)
        });
        increases.sum()
    }

    /// The latest value in one process.
    pub fn value(&self, pid: u32, selector: &str) -> u64 {
        self.latest
            .get(&pid)
            .map_or(0, |scrape| scrape.sum(selector))
    }

    /// The highest value in any process, for a counter that moves with a group's coordinator.
    pub fn maximum(&self, selector: &str) -> u64 {
        let values = self.latest.values().map(|scrape| scrape.sum(selector));
        values.max().unwrap_or(0)
    }

    /// The values that a label of a metric has in any process.
    pub fn label_values(&self, name: &str, label: &str) -> BTreeSet<String> {
        let prefix = format!("{label}=");
        let series = self.latest.values().flat_map(|scrape| scrape.0.keys());
        let labels = series
            .map(|series| Series::parse(series))
            .filter(|series| series.name == name);
        let values = labels
            .flat_map(|series| series.labels)
            .filter_map(|label| label.strip_prefix(&prefix));
        values
            .map(|value| value.trim_matches('"').to_owned())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn increase_spans_cores_and_restarts() {
        let mut metrics = Metrics::default();
        metrics.record(1, "e_total{type=\"a\"} 100");
        metrics.record(2, "# TYPE e counter\ne_total{core=\"0\",type=\"a\"} 5\n");
        metrics.reset(&[2]);
        metrics.record(
            2,
            "e_total{core=\"0\",type=\"a\"} 7\ne_total{core=\"1\",type=\"a\"} 1\n\
             e_total{core=\"0\",type=\"ab\"} 50\ne_total_more 9",
        );
        metrics.record(3, "e_total{core=\"0\",type=\"a\"} 4");
        assert_eq!(metrics.increase("e_total{type=\"a\"}"), 7);
        assert_eq!(metrics.increase("e_total"), 57);
        assert_eq!(metrics.maximum("e_total{type=\"a\"}"), 8);
        let types = metrics.label_values("e_total", "type");
        assert_eq!(types, ["a".to_owned(), "ab".to_owned()].into());
    }
}
