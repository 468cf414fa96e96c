//! Metrics for client request counts and latencies.

use std::fmt;

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use crate::counters::Counter;

impl Snapshot {
    pub(super) fn publishes(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.counters(
            "corelog_publishes",
            "Publishes received, counted per partition of a request, including duplicates",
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
            "corelog_duplicate_publishes",
            "Publishes detected as duplicates",
            self.by_core(|core| core.counters.duplicate_publishes),
        )?;
        out.counters(
            "corelog_duplicate_messages",
            "Messages that a deduplication window has acknowledged without storing them again",
            self.by_core(|core| core.counters.duplicate_messages),
        )?;
        out.counters(
            "corelog_unknown_producer_publishes",
            "Publishes from producers unknown to the partition",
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
            self.by_core(|core| core.producer_state_bytes as u64),
        )?;
        out.gauges(
            "corelog_producer_state_limit_bytes",
            "Memory that the producer tables may use",
            self.by_core(|core| core.producer_state_bytes_max as u64),
        )?;
        out.counters(
            "corelog_timed_out_publishes",
            "Publishes that timed out with an unknown outcome",
            self.by_core(|core| core.counters.publish_timeouts),
        )
    }

    pub(super) fn reads(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.counters(
            "corelog_fetches",
            "Fetches completed",
            self.by_core(|core| core.counters.fetches),
        )?;
        out.counters(
            "corelog_fetched_bytes",
            "Bytes of record batches read for consumers",
            self.by_core(|core| core.counters.bytes_out),
        )?;
        out.counters(
            "corelog_search_scanned_bytes",
            "Decompressed bytes that searches and filtered reads have read",
            self.counter_samples(|counter| {
                matches!(counter, Counter::SearchedBytes).then(Vec::new)
            }),
        )?;
        out.counters(
            "corelog_search_skipped_ranges",
            "Ranges of offsets that searches could not read",
            self.counter_samples(|counter| matches!(counter, Counter::SearchSkip).then(Vec::new)),
        )?;
        out.counters(
            "corelog_trace_states",
            "States of a message in a group that traces have reported",
            self.counter_samples(|counter| match counter {
                Counter::TraceState(outcome) => Some(vec![("outcome", outcome.to_owned())]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_cache_hits",
            "Partition reads served from memory",
            self.by_core(|core| core.counters.cache_hits),
        )?;
        out.counters(
            "corelog_disk_reads",
            "Partition reads served from disk",
            self.by_core(|core| core.counters.disk_reads),
        )
    }

    /// Returns one sample per core for each counter for which `labels` returns a label set. With an
    /// empty set, the sample has only the `core` label.
    pub(super) fn counter_samples<'s>(
        &'s self,
        labels: impl Fn(Counter) -> Option<Labels> + Copy + 's,
    ) -> impl Iterator<Item = (Labels, u64)> + 's {
        self.cores.iter().flat_map(move |(index, core)| {
            let counted = core
                .shard_counters
                .iter()
                .map(|(counter, count)| (*counter, *count));
            let zeros =
                Counter::from_zero().filter(|counter| !core.shard_counters.contains_key(counter));
            let counters = counted.chain(zeros.map(|counter| (counter, 0)));
            counters.filter_map(move |(counter, count)| {
                let mut all_labels = labels(counter)?;
                all_labels.insert(0, ("core", index.to_string()));
                Some((all_labels, count))
            })
        })
    }

    pub(super) fn protocols(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let label = |name: &'static str, value: &str| (name, String::from(value));
        out.counters(
            "corelog_http_requests",
            "HTTP requests completed, by route and status class",
            self.counter_samples(|counter| match counter {
                Counter::HttpResponse(route, status_class) => Some(vec![
                    label("route", route),
                    ("status", format!("{status_class}xx")),
                ]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_http_errors",
            "HTTP error responses, by error type, without the failed items of successful responses",
            self.counter_samples(|counter| match counter {
                Counter::HttpError(error_type) => Some(vec![label("type", error_type)]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_kafka_errors",
            "Kafka responses that have an error, by API and first error code",
            self.counter_samples(|counter| match counter {
                Counter::KafkaError(api, code) => {
                    Some(vec![label("api", api), label("code", code)])
                }
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_produce_errors",
            "Partitions of Produce responses that have an error, by error code",
            self.counter_samples(|counter| match counter {
                Counter::ProduceError(code) => Some(vec![label("code", code)]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_kafka_requests",
            "Kafka requests received, by API",
            self.counter_samples(|counter| match counter {
                Counter::KafkaRequest(api) => Some(vec![label("api", api)]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_kafka_unsupported_requests",
            "Kafka requests with an unsupported API or version",
            self.counter_samples(|counter| match counter {
                Counter::KafkaUnsupported(Some(key)) => Some(vec![("api_key", key.to_string())]),
                Counter::KafkaUnsupported(None) => Some(vec![label("api_key", "other")]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_connection_errors",
            "Connections closed because of a client error",
            self.counter_samples(|counter| {
                let (protocol, reason) = match counter {
                    Counter::KafkaConnectionError(reason) => ("kafka", reason),
                    Counter::HttpConnectionError(reason) => ("http", reason),
                    _ => return None,
                };
                Some(vec![
                    label("protocol", protocol),
                    label("reason", reason.label()),
                ])
            }),
        )?;
        out.counters(
            "corelog_admission_rejections",
            "Requests rejected before they were processed, such as for `unauthorized`, `disk_level` (low or full disk), `core_queue_full` or `above_budget` (larger than the memory budget)",
            self.counter_samples(|counter| match counter {
                Counter::Rejected(reason) => Some(vec![label("reason", reason.label())]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_memory_budget_waits",
            "Requests and responses that waited for memory",
            self.counter_samples(|counter| (counter == Counter::BudgetWait).then(Vec::new)),
        )?;
        out.counters(
            "corelog_inbox_waits",
            "Groups of publishes that waited for room in the inbox of another core",
            self.counter_samples(|counter| (counter == Counter::InboxWait).then(Vec::new)),
        )?;
        out.counters(
            "corelog_forwarding_connections",
            "Attempts to connect to another broker in order to forward requests",
            self.counter_samples(|counter| {
                (counter == Counter::ForwardingConnection).then(Vec::new)
            }),
        )?;
        out.counters(
            "corelog_commit_windows",
            "Commit windows in which small publishes waited for each other",
            self.counter_samples(|counter| (counter == Counter::CommitWindow).then(Vec::new)),
        )?;
        out.counters(
            "corelog_failover_waits",
            "Responses that waited for a leader election",
            self.counter_samples(|counter| (counter == Counter::FailoverWait).then(Vec::new)),
        )?;
        out.counters(
            "corelog_payload_urls",
            "Requests for the URL of a large payload, by the kind of URL or the error",
            self.counter_samples(|counter| match counter {
                Counter::PayloadUrl(direction, outcome) => Some(vec![
                    label("direction", direction.label()),
                    label("outcome", outcome),
                ]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_payload_transfers",
            "Large payloads that the broker streamed, by outcome",
            self.counter_samples(|counter| match counter {
                Counter::PayloadTransfer(direction, outcome) => Some(vec![
                    label("direction", direction.label()),
                    label("outcome", outcome),
                ]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_commits_past_end",
            "Attempts to commit an offset beyond the log end offset",
            self.counter_samples(|counter| match counter {
                Counter::CommitPastEnd(outcome) => Some(vec![label("outcome", outcome.label())]),
                _ => None,
            }),
        )
    }
}
