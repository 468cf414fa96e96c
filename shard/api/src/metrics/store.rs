//! Metrics for the object store, tiered storage and the scrubber.

use std::fmt;

use corelog_engine::request::RemoteDescription;
use corelog_engine::store::StoreCounters;
use corelog_store::{Operation, Store};

use super::Snapshot;
use super::exposition::Exposition;
use crate::mesh::CoreReport;

/// The name, help text and value of a counter of the engine.
type EngineCounter = (&'static str, &'static str, fn(&StoreCounters) -> u64);

const ENGINE_COUNTERS: [EngineCounter; 10] = [
    (
        "corelog_remote_uploaded_segments",
        "Segments that were uploaded and verified",
        |counters| counters.segments_uploaded,
    ),
    (
        "corelog_remote_uploaded_bytes",
        "Bytes of segments that were uploaded and verified",
        |counters| counters.bytes_uploaded,
    ),
    (
        "corelog_remote_task_failures",
        "Uploads, manifest updates and sweeps that failed and are retried",
        |counters| counters.tier_failures,
    ),
    (
        "corelog_remote_read_bytes",
        "Bytes that fetches have read from the remote tier",
        |counters| counters.remote_bytes_out,
    ),
    (
        "corelog_orphaned_objects_deleted",
        "Objects that were deleted because nothing referred to them",
        |counters| counters.orphans_deleted,
    ),
    (
        "corelog_upload_sessions_opened",
        "Upload sessions that were opened",
        |counters| counters.sessions_opened,
    ),
    (
        "corelog_upload_sessions_expired",
        "Upload sessions that expired without a publish",
        |counters| counters.sessions_expired,
    ),
    (
        "corelog_payloads_deleted",
        "Large payloads that were deleted after their last reference",
        |counters| counters.payloads_deleted,
    ),
    (
        "corelog_scrubbed_bytes",
        "Bytes of local segments that the scrubber has verified",
        |counters| counters.bytes_scrubbed,
    ),
    (
        "corelog_scrub_errors",
        "Reads of local segments that found corruption or failed, for a client, a peer or the scrubber",
        |counters| counters.scrub_errors,
    ),
];

impl Snapshot {
    /// A broker without a store reports zeros.
    pub(super) fn store_requests(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let zeros = corelog_store::StoreCounters::default();
        let counters = self.store.as_ref().map_or(&zeros, Store::counters);
        let by_operation = |value: fn(&corelog_store::StoreCounters, Operation) -> u64| {
            Operation::ALL.map(|(operation, name)| {
                (
                    vec![("operation", String::from(name))],
                    value(counters, operation),
                )
            })
        };
        out.counters(
            "corelog_store_requests",
            "Requests to the object store, excluding retries",
            by_operation(corelog_store::StoreCounters::requests),
        )?;
        out.counters(
            "corelog_store_request_failures",
            "Requests to the object store that failed or timed out after all retries",
            by_operation(corelog_store::StoreCounters::failures),
        )?;
        out.counters(
            "corelog_store_read_bytes",
            "Bytes read from the object store",
            [(Vec::new(), counters.read_bytes())],
        )?;
        out.counters(
            "corelog_store_written_bytes",
            "Bytes written to the object store",
            [(Vec::new(), counters.written_bytes())],
        )?;
        let presigns = self.store.as_ref().is_some_and(Store::presigns);
        out.gauges(
            "corelog_store_presigned_urls",
            "1 if the store has passed the probe, so that clients get presigned URLs",
            [(Vec::new(), u64::from(presigns))],
        )
    }

    pub(super) fn tiering(&self, out: &mut Exposition<'_>) -> fmt::Result {
        for (name, help, value) in ENGINE_COUNTERS {
            out.counters(
                name,
                help,
                self.by_core(move |core| value(&core.counters.store)),
            )?;
        }
        let failures = |reason: &str, value: fn(&StoreCounters) -> u64| {
            let counts = self
                .cores
                .iter()
                .map(|(_, core)| value(&core.counters.store));
            (vec![("reason", String::from(reason))], counts.sum())
        };
        out.counters(
            "corelog_remote_read_failures",
            "Failed reads of the remote tier: the store was `unavailable`, or an object was `lost` (missing or corrupt)",
            [
                failures("unavailable", |counters| counters.reads_unavailable),
                failures("lost", |counters| counters.reads_lost),
            ]
            .into_iter()
            .filter(|_| self.has_all_cores()),
        )?;
        out.gauges(
            "corelog_remote_upload_lag_bytes",
            "Bytes of closed segments that await upload, over the partitions that the core leads",
            self.by_core(|core| remote_tiers(core).map(|tier| tier.pending_bytes).sum()),
        )?;
        out.gauges(
            "corelog_remote_upload_lag_seconds",
            "Time since the last append to the oldest segment that awaits upload",
            self.by_core(|core| {
                let oldest_ms = remote_tiers(core)
                    .filter_map(|tier| tier.pending_since_ms)
                    .min();
                oldest_ms.map_or(0, |time_ms| self.now_ms.saturating_sub(time_ms) / 1_000)
            }),
        )
    }
}

fn remote_tiers(core: &CoreReport) -> impl Iterator<Item = RemoteDescription> {
    core.partitions
        .values()
        .filter_map(|partition| partition.remote)
}
