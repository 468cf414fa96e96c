//! The scenarios that are computed: the acceptance test, and the loads of the system tests.

use std::collections::BTreeMap;

use corelog_tuning::quantity::format_number;

use super::{Expectation, GroupSpec, LoadSpec, Phase, Scenario, Style, TopicSpec};

const GROUP: &str = "readers";
const STEADY_RECORDS_PER_S: f64 = 1e6;
const PEAK_FACTOR: f64 = 3.0;
/// The group's capacity during the peak and at other times, as multiples of the steady rate.
const PEAK_CONSUMER_FACTOR: f64 = 1.0;
const CONSUMER_FACTOR: f64 = 1.5;
const WARM_UP_S: f64 = 30.0;
const STEADY_S: f64 = 300.0;
const FAILOVER_S: f64 = 60.0;
const PEAK_S: f64 = 900.0;
/// Connecting and electing leaders take as long at any scale.
const WARM_UP_S_MIN: f64 = 2.0;
const FAILOVER_S_MIN: f64 = 10.0;
/// The catch-up may take this multiple of the time that the group's capacity implies, plus the grace.
const CATCH_UP_FACTOR: f64 = 1.25;
const CATCH_UP_GRACE_S: f64 = 10.0;
/// The cluster's defaults must not remove a record before it is verified.
const TOPIC_SETTINGS: [(&str, &str); 3] = [
    ("cleanup.policy", "delete"),
    ("retention.bytes", "-1"),
    ("retention.ms", "86400000"),
];

/// The parameters of the acceptance test. Its load is also the default demand of `tune plan`.
#[derive(Clone, Copy, Debug)]
pub struct Acceptance {
    /// Multiplies all rates.
    pub rate_scale: f64,
    /// Multiplies all durations.
    pub time_scale: f64,
    /// The highest p99 acknowledgment latency that passes, in milliseconds.
    pub target_ms: f64,
    /// Whether a zone stops before the peak.
    pub stops_zone: bool,
}

impl Acceptance {
    /// The scenario of the test.
    ///
    /// # Errors
    /// If a scale is out of range.
    pub fn scenario(&self) -> Result<Scenario, String> {
        for scale in [self.rate_scale, self.time_scale] {
            if !(0.0001..=10.0).contains(&scale) {
                return Err(format!("invalid scale {scale}; expected 0.0001 to 10"));
            }
        }
        Ok(Scenario {
            description: format!(
                "the acceptance test at {}% of the rate and {}% of the duration",
                format_number(self.rate_scale * 100.0),
                format_number(self.time_scale * 100.0)
            ),
            brokers: 3,
            must_acknowledge_all: true,
            topic: TopicSpec {
                partitions: 128,
                settings: TOPIC_SETTINGS
                    .map(|(key, value)| (key.into(), value.into()))
                    .into(),
            },
            load: LoadSpec {
                records_per_s: Some(STEADY_RECORDS_PER_S * self.rate_scale),
                producers: 1,
                one_client_per_thread: true,
                keys: 1_000_000,
                record_bytes: 1_000,
                batch_bytes: 256 << 10,
                linger_ms: 5,
                ..LoadSpec::default()
            },
            groups: vec![GroupSpec {
                name: GROUP.to_owned(),
                consumers: 1,
                // A member that fetches each batch at once keeps its thread busy at any rate.
                fetch_bytes_min: Some(64 << 10),
            }],
            phases: self.phases(),
            events: Vec::new(),
        })
    }

    fn phases(&self) -> Vec<Phase> {
        let scaled = |seconds: f64| (seconds * self.time_scale).max(1.0);
        let read = |factor| BTreeMap::from([(GROUP.to_owned(), factor)]);
        let steady = |name: &str, seconds| Phase {
            name: name.to_owned(),
            seconds,
            publish: 1.0,
            read: read(CONSUMER_FACTOR),
            ..Phase::default()
        };
        let on_target = Expectation {
            ack_p99_ms: Some(self.target_ms),
            ..Expectation::default()
        };
        let mut phases = vec![
            steady("warm-up", scaled(WARM_UP_S).max(WARM_UP_S_MIN)),
            Phase {
                expect: on_target,
                ..steady("steady", scaled(STEADY_S))
            },
        ];
        if self.stops_zone {
            phases.push(Phase {
                stop_zone: true,
                ..steady("failover", scaled(FAILOVER_S).max(FAILOVER_S_MIN))
            });
        }
        phases.push(Phase {
            publish: PEAK_FACTOR,
            read: read(PEAK_CONSUMER_FACTOR),
            expect: Expectation {
                zone_down: self.stops_zone,
                ..on_target
            },
            ..steady("peak", scaled(PEAK_S))
        });
        let backlog_s =
            scaled(PEAK_S) * (PEAK_FACTOR - PEAK_CONSUMER_FACTOR) / (CONSUMER_FACTOR - 1.0);
        phases.push(Phase {
            until_drained: true,
            expect: Expectation {
                drained: true,
                ..on_target
            },
            ..steady("catch-up", backlog_s * CATCH_UP_FACTOR + CATCH_UP_GRACE_S)
        });
        phases
    }
}

impl Scenario {
    /// The load of a failover test: a [`Style::Probe`] producer for each partition. The test injects the faults.
    pub fn probes(partitions: u32) -> Self {
        Self {
            description: "one record at a time for each partition".to_owned(),
            brokers: 3,
            must_acknowledge_all: true,
            topic: TopicSpec {
                partitions,
                ..TopicSpec::default()
            },
            load: LoadSpec {
                style: Style::Probe,
                producers: partitions,
                record_bytes: 200,
                batch_bytes: 16 << 10,
                ..LoadSpec::default()
            },
            ..Self::default()
        }
    }

    /// The load of a crash test: [`Style::Varied`] producers for every codec and for HTTP, and a reader. The test injects
    /// the faults.
    pub fn crashes(topic: TopicSpec) -> Self {
        Self {
            description: "varied records through both APIs".to_owned(),
            brokers: 1,
            must_acknowledge_all: true,
            topic,
            load: LoadSpec {
                style: Style::Varied,
                producers: 6,
                record_bytes: 2_000,
                batch_bytes: 64 << 10,
                // This limits the rate, so that the whole log can be read after each crash.
                linger_ms: 4,
                ..LoadSpec::default()
            },
            groups: vec![GroupSpec {
                name: GROUP.to_owned(),
                consumers: 1,
                fetch_bytes_min: None,
            }],
            ..Self::default()
        }
    }
}
