//! The metrics of a running mirror (`docs/mirror.md`).

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use corelog_client::transport::wall_ms;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::conversion::{Converter, Copies};
use crate::{Plan, status};

/// Maximum number of topics with a series of their own. The others share the empty label.
const TOPICS_MAX: usize = 1_000;
/// Maximum number of remembered high watermarks per partition.
const OBSERVATIONS_MAX: usize = 64;

type Labels = [(&'static str, String); 1];

/// A high watermark of a source partition, and when it was first seen.
#[derive(Debug)]
struct Observation {
    offset: i64,
    seen_at: Instant,
}

/// The lag of the topics with one label.
#[derive(Default)]
struct Lag {
    records: i64,
    bytes: i64,
    seconds: i64,
    /// Whether the leader of a partition has not responded.
    is_partial: bool,
}

#[derive(Debug, Default)]
pub struct Metrics {
    records: Family<Labels, Counter>,
    bytes: Family<Labels, Counter>,
    payload_bytes: Family<Labels, Counter>,
    skipped: Family<Labels, Counter>,
    lag_records: Family<Labels, Gauge>,
    lag_bytes: Family<Labels, Gauge>,
    lag_seconds: Family<Labels, Gauge>,
    compared_at: Gauge,
    groups_copied_at: Gauge,
    pub problems: Gauge,
    /// For each labeled topic and each partition, the source's high watermarks that the mirror has not reached, and when they were first seen.
    observations: RefCell<BTreeMap<String, Vec<VecDeque<Observation>>>>,
}

impl Metrics {
    pub fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("corelog_mirror");
        for (name, help, counter) in [
            (
                "records",
                "Records that the target has committed",
                &self.records,
            ),
            (
                "bytes",
                "Bytes of batches that the target has committed",
                &self.bytes,
            ),
            (
                "payload_bytes",
                "Bytes of large payloads that were copied",
                &self.payload_bytes,
            ),
            (
                "skipped_records",
                "Offsets that the source deleted before they were copied",
                &self.skipped,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        for (name, help, gauge) in [
            (
                "lag_records",
                "Offsets that the mirror lacks",
                &self.lag_records,
            ),
            (
                "lag_bytes",
                "Estimated bytes that the mirror lacks",
                &self.lag_bytes,
            ),
            (
                "lag_seconds",
                "Time since the oldest of those offsets was first seen",
                &self.lag_seconds,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, gauge) in [
            (
                "compared_timestamp_seconds",
                "When both clusters last responded",
                &self.compared_at,
            ),
            (
                "groups_timestamp_seconds",
                "When all groups were last copied",
                &self.groups_copied_at,
            ),
            (
                "problems",
                "Topics, partitions and tasks whose last attempt failed",
                &self.problems,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        registry
    }

    fn counters(&self) -> [&Family<Labels, Counter>; 4] {
        [
            &self.records,
            &self.bytes,
            &self.payload_bytes,
            &self.skipped,
        ]
    }

    fn labels(&self, topic: &str) -> Labels {
        let observations = self.observations.borrow();
        let is_labeled = observations
            .keys()
            .take(TOPICS_MAX)
            .any(|name| name == topic);
        [(
            "topic",
            if is_labeled {
                topic.into()
            } else {
                String::new()
            },
        )]
    }

    pub fn count(&self, topic: &str, converted: &Converter) {
        let labels = self.labels(topic);
        self.records
            .get_or_create(&labels)
            .inc_by(converted.records);
        self.bytes
            .get_or_create(&labels)
            .inc_by(converted.bytes as u64);
    }

    pub fn count_payloads(&self, topic: &str, copies: &Copies) {
        let bytes = copies.values().map(|payload| payload.size).sum();
        self.payload_bytes
            .get_or_create(&self.labels(topic))
            .inc_by(bytes);
    }

    pub fn count_skipped(&self, topic: &str, offsets: i64) {
        self.skipped
            .get_or_create(&self.labels(topic))
            .inc_by(offsets.unsigned_abs());
    }

    pub fn on_groups_copied(&self) {
        self.groups_copied_at.set(wall_ms() / 1_000);
    }

    /// Updates the lag.
    pub fn observe(&self, plan: &Plan) {
        let mut earlier = self.observations.take();
        let now = Instant::now();
        let mut lags = BTreeMap::<&str, Lag>::new();
        for (index, (name, pair)) in plan.pairs.iter().enumerate() {
            let mut partitions = earlier.remove(name).unwrap_or_default();
            partitions.resize_with(pair.source.partitions.len(), VecDeque::new);
            let lag = lags
                .entry(if index < TOPICS_MAX { name } else { "" })
                .or_default();
            for (index, seen) in (0..).zip(&mut partitions) {
                let status = status::compare(&pair.source, Some(&pair.target), index);
                let last = seen.back().map(|observation| observation.offset);
                if let Some(offset) = status.source_offset
                    && last.is_none_or(|last| offset > last)
                {
                    // Keeping the earlier time overestimates the lag.
                    let replaced = (seen.len() == OBSERVATIONS_MAX)
                        .then(|| seen.pop_back())
                        .flatten();
                    let seen_at = replaced.map_or(now, |observation| observation.seen_at);
                    seen.push_back(Observation { offset, seen_at });
                }
                seen.retain(|observation| {
                    status
                        .target_offset
                        .is_none_or(|copied| observation.offset > copied)
                });
                lag.is_partial |= status.records.is_none();
                lag.records += status.records.unwrap_or(0);
                lag.bytes += status.bytes.unwrap_or(0);
                lag.seconds = lag.seconds.max(seen.front().map_or(0, |observation| {
                    (now - observation.seen_at).as_secs() as i64
                }));
            }
            self.observations
                .borrow_mut()
                .insert(name.clone(), partitions);
        }
        for name in earlier.into_keys() {
            let labels = [("topic", name)];
            for counter in self.counters() {
                counter.remove(&labels);
            }
            for gauge in [&self.lag_records, &self.lag_bytes, &self.lag_seconds] {
                gauge.remove(&labels);
            }
        }
        for (name, lag) in lags {
            let labels = [("topic", name.to_owned())];
            for (gauge, value, is_known) in [
                (&self.lag_records, lag.records, !lag.is_partial),
                (&self.lag_bytes, lag.bytes, !lag.is_partial),
                // The alert on the age must also fire while a partition is unavailable.
                (
                    &self.lag_seconds,
                    lag.seconds,
                    !lag.is_partial || lag.seconds > 0,
                ),
            ] {
                if is_known {
                    gauge.get_or_create(&labels).set(value);
                } else {
                    gauge.remove(&labels);
                }
            }
            // Prometheus sees no increase in the first sample of a series.
            for counter in self.counters() {
                counter.get_or_create(&labels).inc_by(0);
            }
        }
        self.compared_at.set(wall_ms() / 1_000);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn reference_lists_every_metric() {
        let metrics = super::Metrics::default();
        let mut text = String::new();
        metrics.count("t", &super::Converter::new([0; 16], 0, 0));
        assert!(prometheus_client::encoding::text::encode(&mut text, &metrics.registry()).is_ok());
        let names = Vec::from_iter(
            text.lines()
                .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()),
        );
        let reference = include_str!("../../../docs/mirror.md");
        assert!(
            !names.is_empty() && names.iter().all(|name| reference.contains(name)),
            "{names:?}"
        );
    }

    #[test]
    fn lag_is_omitted_while_a_partition_is_unavailable() {
        use crate::cluster::{Partition, Role, Topic};

        let metrics = super::Metrics::default();
        let available = Partition {
            leader: String::new(),
            log: Default::default(),
        };
        for second in [Some(available.clone()), None] {
            let topic = || Topic {
                id: Default::default(),
                role: Role::Primary,
                settings: Default::default(),
                slot_version: 0,
                slot_map: Default::default(),
                key_placement: 0,
                partitions: vec![Some(available.clone()), second.clone()],
            };
            let source = topic();
            let target = topic();
            let pairs = [("t".into(), crate::Pair { source, target })].into();
            metrics.observe(&crate::Plan { round: 0, pairs });
            for gauge in [
                &metrics.lag_records,
                &metrics.lag_bytes,
                &metrics.lag_seconds,
            ] {
                assert_eq!(
                    gauge.get(&[("topic", "t".into())]).is_some(),
                    second.is_some()
                );
            }
        }
    }
}
