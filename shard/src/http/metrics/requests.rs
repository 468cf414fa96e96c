//! What clients ask, and how long it takes.

use std::fmt;

use corelog_engine::core_state::{Counters, Latencies};

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use crate::counts::Count;

impl Snapshot {
    pub(super) fn publishes(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.counters(
            "corelog_publishes",
            "Publishes taken, one for each partition of a request, repeats included",
            self.by_core(|core| core.counters.publishes),
        )?;
        out.counters(
            "corelog_published_records",
            "Records appended",
            self.by_core(|core| core.counters.records_in),
        )?;
        out.counters(
            "corelog_published_bytes",
            "Bytes of record batches appended",
            self.by_core(|core| core.counters.bytes_in),
        )?;
        out.counters(
            "corelog_repeated_publishes",
            "Publishes recognized as repeats of stored ones",
            self.by_core(|core| core.counters.repeats),
        )?;
        out.counters(
            "corelog_unknown_producer_publishes",
            "Publishes by producers that the partition did not know",
            self.by_core(|core| core.counters.unknown_producers),
        )?;
        out.counters(
            "corelog_producers_evicted",
            "Idle producers removed from the producer tables",
            self.by_core(|core| core.counters.producers_evicted),
        )?;
        out.gauges(
            "corelog_producer_state_bytes",
            "Estimated memory of the producer tables",
            self.by_core(|core| core.producer_state_bytes.0 as u64),
        )?;
        out.gauges(
            "corelog_producer_state_limit_bytes",
            "Memory that the producer tables may use",
            self.by_core(|core| core.producer_state_bytes.1 as u64),
        )?;
        out.counters(
            "corelog_timed_out_publishes",
            "Publishes answered without knowing their outcome",
            self.by_core(|core| core.counters.timed_out),
        )
    }

    pub(super) fn reads(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.counters(
            "corelog_fetches",
            "Fetches answered",
            self.by_core(|core| core.counters.fetches),
        )?;
        out.counters(
            "corelog_fetched_bytes",
            "Bytes of record batches handed to readers",
            self.by_core(|core| core.counters.bytes_out),
        )?;
        out.counters(
            "corelog_tail_reads",
            "Partition reads served from memory",
            self.by_core(|core| core.counters.tail_reads),
        )?;
        out.counters(
            "corelog_disk_reads",
            "Partition reads that went to the disk",
            self.by_core(|core| core.counters.disk_reads),
        )
    }

    pub(super) fn latencies(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let by_core = |latencies: fn(&Counters) -> Latencies| {
            let cores = self.cores.iter();
            cores.map(move |(index, core)| {
                let labels = vec![("core", index.to_string())];
                (labels, latencies(&core.counters))
            })
        };
        out.latencies(
            "corelog_publish_duration_seconds",
            "From when the leader's core took a publish until it was acknowledged",
            by_core(|counters| counters.publish_latencies),
        )?;
        out.latencies(
            "corelog_fetch_duration_seconds",
            "From when a fetch was begun, or woken by new records, until it was answered",
            by_core(|counters| counters.fetch_latencies),
        )
    }

    pub(super) fn groups(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.gauges(
            "corelog_group_lag_records",
            "Records between what a group has committed and what can be read",
            self.group_lags.iter().cloned(),
        )
    }

    /// One value of each core and of each thing counted that `labels` picks.
    fn counted<'s>(
        &'s self,
        labels: impl Fn(Count) -> Option<Labels> + Copy + 's,
    ) -> impl Iterator<Item = (Labels, u64)> + 's {
        self.cores.iter().flat_map(move |(index, core)| {
            core.counted.iter().filter_map(move |(what, count)| {
                let mut all = vec![("core", index.to_string())];
                all.extend(labels(*what)?);
                Some((all, *count))
            })
        })
    }

    pub(super) fn faces(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let label = |name: &'static str, value: &str| (name, String::from(value));
        out.counters(
            "corelog_http_requests",
            "HTTP requests answered, by route and by the first digit of the status",
            self.counted(|what| match what {
                Count::Answered(route, hundreds) => Some(vec![
                    label("route", route),
                    ("status", format!("{hundreds}xx")),
                ]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_kafka_requests",
            "Kafka requests begun, by the name of the API",
            self.counted(|what| match what {
                Count::KafkaRequest(api) => Some(vec![label("api", api)]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_kafka_unsupported_requests",
            "Kafka requests with an unsupported API or version",
            self.counted(|what| match what {
                Count::KafkaUnsupported(Some(key)) => Some(vec![("api_key", key.to_string())]),
                Count::KafkaUnsupported(None) => Some(vec![label("api_key", "other")]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_connections_ended",
            "Connections that were ended for what their client did",
            self.counted(|what| {
                let (face, reason) = match what {
                    Count::KafkaEnded(reason) => ("kafka", reason),
                    Count::HttpEnded(reason) => ("http", reason),
                    _ => return None,
                };
                Some(vec![label("face", face), label("reason", reason.label())])
            }),
        )?;
        out.counters(
            "corelog_shard_refusals",
            "What a core refused before its state was asked",
            self.counted(|what| match what {
                Count::Refused(reason) => Some(vec![label("reason", reason.label())]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_budget_waits",
            "Frames, bodies and answers that waited for room in the budget",
            self.counted(|what| (what == Count::BudgetWait).then(Vec::new)),
        )?;
        out.counters(
            "corelog_failover_waits",
            "Metadata and FindCoordinator responses that waited for a leader election",
            self.counted(|what| (what == Count::FailoverWait).then(Vec::new)),
        )?;
        out.counters(
            "corelog_commits_past_end",
            "Offsets past the end of their log that were to be committed",
            self.counted(|what| match what {
                Count::CommitPastEnd(outcome) => Some(vec![label("outcome", outcome.label())]),
                _ => None,
            }),
        )
    }
}
