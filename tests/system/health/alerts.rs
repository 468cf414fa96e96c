//! Evaluates the shipped alert rules on metrics scraped from running brokers.

use std::collections::BTreeMap;
use std::process::Command;

use corelog_harness::broker::Broker;
use corelog_harness::scratch::Scratch;
use serde_json::{Value, json};

use crate::health::get;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/monitoring/alerts.yaml");

/// One sample per series, with the labels and the `up` series that Prometheus adds.
pub struct Scrape(BTreeMap<String, String>);

impl Scrape {
    pub fn collect(brokers: &[Broker]) -> Self {
        let mut samples = BTreeMap::new();
        for (broker, instance) in brokers.iter().zip(1..) {
            let target = format!("job=\"corelog\",instance=\"{instance}\"");
            let (status, text) = get(broker, "/metrics");
            samples.insert(
                format!("up{{{target}}}"),
                u8::from(status == 200).to_string(),
            );
            for line in text.lines().filter(|line| line.starts_with("corelog_")) {
                let (series, value) = line.rsplit_once(' ').unwrap();
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                samples.insert(format!("{name}{{{target},{labels}"), value.to_owned());
            }
        }
        Self(samples)
    }

    /// Scrapes `brokers` again, and asserts that the `expected` alerts fire and no others except the `optional` ones.
    /// Names omit the prefix `Corelog`. The rules see this scrape for 5 minutes and the new one for 20, so the
    /// test does not have to wait for their `for` clauses.
    #[track_caller]
    pub fn assert_alerts(&self, brokers: &[Broker], expected: &[&str], optional: &[&str]) {
        let current = Self::collect(brokers);
        let mut input = BTreeMap::new();
        for series in self.0.keys().chain(current.0.keys()) {
            let before = self
                .0
                .get(series)
                .map_or("_x5".into(), |value| format!("{value}x4"));
            let after = current
                .0
                .get(series)
                .map_or("stale".into(), |value| format!("{value}x20"));
            input.insert(
                series,
                json!({ "series": series, "values": format!("{before} {after}") }),
            );
        }
        let sample =
            |name| json!({ "labels": format!("{{alertname=\"Corelog{name}\"}}"), "value": 1 });
        let firing = format!(
            "ALERTS{{alertstate=\"firing\",alertname!~\"Corelog({})\"}}",
            optional.join("|")
        );
        let test = json!({
            "rule_files": [RULES],
            "tests": [{
                "interval": "1m",
                "input_series": input.into_values().collect::<Value>(),
                "promql_expr_test": [{
                    "expr": format!("group by (alertname) (max_over_time({firing}[25m]))"),
                    "eval_time": "25m",
                    "exp_samples": expected.iter().map(sample).collect::<Value>(),
                }],
            }],
        });
        let scratch = Scratch::new("alerts").unwrap();
        let path = scratch.path().join("test.yaml");
        std::fs::write(&path, format!("{test:#}")).unwrap();
        let mut promtool = Command::new("promtool");
        let status = promtool.args(["test", "rules"]).arg(path).status();
        assert!(status.expect("promtool must be on PATH").success());
    }
}
