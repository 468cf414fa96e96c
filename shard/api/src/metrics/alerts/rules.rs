//! The alerts that a broker evaluates on itself.

use std::collections::BTreeMap;

use self::Condition::{Above, Grows};
use crate::metrics::exposition::{Labels, Samples};

const MINUTE: u32 = 60;
const HOUR: u32 = 60 * MINUTE;

/// One sample of a broker's metrics.
pub(super) struct Scrape {
    pub samples: Samples,
    pub has_all_cores: bool,
    /// In seconds since the Unix epoch.
    pub now_s: f64,
}

/// The value of each subject, such as a drive. The subject is empty for the broker as a whole.
type Values = BTreeMap<String, f64>;

pub(super) enum Condition {
    Above(f64),
    /// The value has increased by more than `by` within the window.
    Grows {
        by: f64,
        window_s: u32,
    },
}

pub(super) struct Rule {
    pub alert: &'static str,
    /// Whether its severity is `page`.
    pub is_page: bool,
    pub read: fn(&Scrape) -> Values,
    pub condition: Condition,
    /// How long the condition must hold.
    pub for_s: u32,
    /// Continues "on broker N,".
    pub problem: &'static str,
    pub remedy: &'static str,
}

/// The pages, and then the tickets.
pub(super) const RULES: &[Rule] = &[
    Rule {
        alert: "CorelogCoresNotReady",
        is_page: true,
        read: |scrape| one(scrape.sum("corelog_cores") - scrape.sum("corelog_core_ready")),
        condition: Above(0.0),
        for_s: 5 * MINUTE,
        problem: "not all cores are ready",
        remedy: "after a start, wait for the recovery of the logs; otherwise find the cause in its log, and restart it",
    },
    Rule {
        alert: "CorelogLogStopped",
        is_page: true,
        read: |scrape| {
            one(scrape.sum("corelog_log_failures_total")
                - scrape.sum("corelog_replicas_lost_total"))
        },
        condition: grows(10 * MINUTE),
        for_s: 0,
        problem: "a disk error or corruption has stopped a partition's log within the last 10 minutes",
        remedy: "its log names the file and the cause; restore the file, or replace the disk",
    },
    Rule {
        alert: "CorelogDriveFullSoon",
        is_page: true,
        read: |scrape| scrape.drives_full_within(30 * MINUTE),
        condition: Above(0.0),
        for_s: MINUTE,
        problem: "a drive will be full within 30 minutes",
        remedy: "free space, or slow the tenant that grows with `corelog quota set`",
    },
    Rule {
        alert: "CorelogPublishesTimeOut",
        is_page: true,
        read: |scrape| one(scrape.sum("corelog_timed_out_publishes_total")),
        condition: grows(5 * MINUTE),
        for_s: 5 * MINUTE,
        problem: "publishes keep timing out",
        remedy: "look for unreachable zones in `corelog cluster status`, and for a stalled disk",
    },
    Rule {
        alert: "CorelogDeliveryStalled",
        is_page: true,
        read: |scrape| {
            // The findings of the groups report the other stalls.
            let stalled = scrape.series("corelog_share_stalled_partitions");
            by(
                &["reason"],
                stalled.filter(|series| series.has("reason", &["failed_message", "draining"])),
            )
        },
        condition: Above(0.0),
        for_s: 5 * MINUTE,
        problem: "a share group receives no new messages",
        remedy: "`corelog group describe` shows what the group waits for",
    },
    Rule {
        alert: "CorelogStoreFailing",
        is_page: true,
        read: |scrape| one(scrape.sum("corelog_store_request_failures_total")),
        condition: grows(5 * MINUTE),
        for_s: 10 * MINUTE,
        problem: "requests to the object store keep failing",
        remedy: "its log has the cause; restore the store, its network or the credentials",
    },
    Rule {
        alert: "CorelogObjectLost",
        is_page: true,
        read: |scrape| {
            let segments = scrape.sum_of("corelog_remote_read_failures_total", "reason", &["lost"]);
            one(segments
                + scrape.sum_of(
                    "corelog_payload_transfers_total",
                    "outcome",
                    &["object_lost"],
                ))
        },
        condition: grows(10 * MINUTE),
        for_s: 0,
        problem: "an object in the store is missing, truncated or corrupt",
        remedy: "check object_store_url and the bucket's lifecycle rules, and restore the object that its log names",
    },
    Rule {
        alert: "CorelogTransactionHanging",
        is_page: true,
        read: |scrape| scrape.open_transactions(),
        condition: Above(0.0),
        for_s: 65 * MINUTE,
        problem: "a transaction has blocked a partition for over an hour",
        remedy: "if `corelog transaction list` does not show it as open, run `corelog transaction abort`",
    },
    Rule {
        alert: "CorelogCutoverStalled",
        is_page: true,
        read: |scrape| one(scrape.sum("corelog_cutover_proposals_total")),
        condition: grows(5 * MINUTE),
        for_s: 15 * MINUTE,
        problem: "a cutover does not complete, so publishes to the new partitions fail",
        remedy: "restore the controller and the leaders that `corelog cluster health` names",
    },
    Rule {
        alert: "CorelogFollowerBehind",
        is_page: false,
        read: |scrape| one(scrape.max("corelog_follower_lag_records")),
        condition: Above(10_000.0),
        for_s: 15 * MINUTE,
        problem: "a leader has a follower that stays more than 10,000 records behind",
        remedy: "find the follower with `corelog topic describe`, and check its disk and its network",
    },
    Rule {
        alert: "CorelogReplicaDamaged",
        is_page: false,
        read: |scrape| {
            let lost = scrape.sum("corelog_replicas_lost_total")
                + scrape.sum("corelog_journals_lost_total");
            one(lost + scrape.sum("corelog_batches_repaired_total"))
        },
        condition: grows(HOUR),
        for_s: 0,
        problem: "lost or corrupt data was repaired from other replicas within the last hour",
        remedy: "check the disk's error counters, and replace it soon, unless you have just done so",
    },
    Rule {
        alert: "CorelogScrubErrors",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_scrub_errors_total")),
        condition: grows(HOUR),
        for_s: 0,
        problem: "a segment was corrupt or unreadable within the last hour",
        remedy: "its log names the file; replace the disk once `corelog cluster health` names no corrupt partition",
    },
    Rule {
        alert: "CorelogDriveFillsUp",
        is_page: false,
        read: |scrape| scrape.drives_full_within(6 * HOUR),
        condition: Above(0.0),
        for_s: 30 * MINUTE,
        problem: "a drive will be full within 6 hours",
        remedy: "unless retention will stop the growth in time, add a drive or brokers",
    },
    Rule {
        alert: "CorelogCertificateExpiring",
        is_page: false,
        read: |scrape| {
            let expiries = scrape.series("corelog_tls_certificate_expiry_timestamp_seconds");
            by(
                &["file"],
                expiries.filter(|expiry| expiry.value - scrape.now_s < f64::from(14 * 24 * HOUR)),
            )
        },
        condition: Above(0.0),
        for_s: 0,
        problem: "a certificate expires within 14 days",
        remedy: "renew it; after the expiry, new connections fail",
    },
    Rule {
        alert: "CorelogTlsFilesInvalid",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_tls_files_invalid")),
        condition: Above(0.0),
        for_s: 5 * MINUTE,
        problem: "the TLS files cannot be loaded",
        remedy: "correct the file that its log names before you restart it",
    },
    Rule {
        alert: "CorelogPublishesSlow",
        is_page: false,
        read: |scrape| {
            let up_to =
                |bound| scrape.sum_of("corelog_publish_duration_seconds_bucket", "le", &[bound]);
            // This grows while less than 99% of the new publishes are fast.
            one(99.0 * up_to("inf") - 100.0 * up_to("0.25"))
        },
        condition: grows(5 * MINUTE),
        for_s: 10 * MINUTE,
        problem: "more than 1% of the publishes take over 250 ms",
        remedy: "act on the longest stage in `corelog cluster latency`",
    },
    Rule {
        alert: "CorelogOverloaded",
        is_page: false,
        read: |scrape| {
            let errors = ["throttling_quota_exceeded", "too_many_producers"];
            let queues = ["core_queue_full", "metadata_queue_full"];
            one(
                scrape.sum_of("corelog_request_errors_total", "reason", &errors)
                    + scrape.sum_of("corelog_admission_rejections_total", "reason", &queues),
            )
        },
        condition: grows(5 * MINUTE),
        for_s: 10 * MINUTE,
        problem: "requests are rejected because a queue or the memory budget is full",
        remedy: "raise memory_bytes_per_core, or add cores or brokers",
    },
    Rule {
        alert: "CorelogTenantAtQuota",
        is_page: false,
        read: |scrape| {
            by(
                &["tenant", "quota"],
                scrape.series("corelog_tenant_rejections_total"),
            )
        },
        condition: grows(5 * MINUTE),
        for_s: 15 * MINUTE,
        problem: "a quota keeps rejecting requests",
        remedy: "reduce the usage, or raise the limit with `corelog quota set`",
    },
    Rule {
        alert: "CorelogUploadLag",
        is_page: false,
        read: |scrape| one(scrape.max("corelog_remote_upload_lag_seconds")),
        condition: Above(900.0),
        for_s: 10 * MINUTE,
        problem: "segments have awaited upload for over 15 minutes",
        remedy: "if the store works, raise remote_upload_bytes_per_s_per_core or the tenant's tiered_bytes quota",
    },
    Rule {
        alert: "CorelogOrphanedObjects",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_orphaned_objects_deleted_total")),
        condition: Grows {
            by: 1_000.0,
            window_s: HOUR,
        },
        for_s: 0,
        problem: "many unreferenced objects were deleted from the store within the last hour",
        remedy: "unless there was an outage, make sure that no copy of the cluster uses the same store",
    },
    Rule {
        alert: "CorelogTransactionIncomplete",
        is_page: false,
        read: |scrape| one(scrape.max("corelog_oldest_open_transaction_seconds")),
        condition: Above(3_900.0),
        for_s: 0,
        problem: "a transaction has not reached all its partitions after its timeout",
        remedy: "restore the partitions that `corelog transaction describe` shows without a marker",
    },
    Rule {
        alert: "CorelogConnectionsAtLimit",
        is_page: false,
        read: |scrape| {
            let open = by(&["core"], scrape.series("corelog_connections"));
            let limits = by(&["core"], scrape.series("corelog_connections_limit"));
            let ratios = open
                .values()
                .zip(limits.values())
                .map(|(open, limit)| open / limit);
            one(ratios.fold(0.0, f64::max))
        },
        condition: Above(0.9),
        for_s: 10 * MINUTE,
        problem: "a core is at or near its connection limit",
        remedy: "look for a client that leaks connections, or raise connections_per_core_max",
    },
    Rule {
        alert: "CorelogReplicasMisplaced",
        is_page: false,
        read: |scrape| {
            // The subject changes while replicas move. One broker reports for the cluster.
            let count = scrape.sum("corelog_cluster_misplaced_replicas");
            [(
                format!("{count} in the cluster"),
                count * scrape.sum("corelog_controller_active"),
            )]
            .into()
        },
        condition: Above(0.0),
        for_s: HOUR,
        problem: "the controller cannot move replicas to their tenant's pool",
        remedy: "give the pool a broker with free capacity in each zone",
    },
    Rule {
        alert: "CorelogRebalancesFrequent",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_group_rebalances_started_total")),
        condition: Grows {
            by: 60.0,
            window_s: 10 * MINUTE,
        },
        for_s: 30 * MINUTE,
        problem: "groups keep rebalancing",
        remedy: "its log names the group and the cause; fix consumers that crash or miss their session timeout",
    },
    Rule {
        alert: "CorelogJournalFailing",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_journal_failures_total")),
        condition: grows(5 * MINUTE),
        for_s: 10 * MINUTE,
        problem: "writes or flushes of the journal keep failing",
        remedy: "free space, or replace the disk",
    },
    Rule {
        alert: "CorelogCompactionFailing",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_compaction_failures_total")),
        condition: grows(30 * MINUTE),
        for_s: HOUR,
        problem: "compaction keeps failing",
        remedy: "its log has the cause; free space, or replace the disk",
    },
    Rule {
        alert: "CorelogCompactionBehind",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_compaction_lagging_partitions")),
        condition: Above(0.0),
        for_s: 6 * HOUR,
        problem: "tombstones are kept because another replica has not compacted as far",
        remedy: "start or decommission a stopped broker, or raise compaction_bytes_per_s_per_core on the slow one",
    },
    Rule {
        alert: "CorelogAuthenticationFailing",
        is_page: false,
        read: |scrape| {
            let failures = scrape.series("corelog_authentication_failures_total");
            by(
                &["reason"],
                failures.filter(|series| !series.has("reason", &["missing"])),
            )
        },
        condition: Grows {
            by: 300.0,
            window_s: 5 * MINUTE,
        },
        for_s: 15 * MINUTE,
        problem: "logins keep failing",
        remedy: "find the client in the audit log, and correct its credentials or block its address",
    },
    Rule {
        alert: "CorelogTokenKeysStale",
        is_page: false,
        read: |scrape| one(scrape.sum("corelog_jwks_load_failures_total")),
        condition: grows(15 * MINUTE),
        for_s: 30 * MINUTE,
        problem: "the keys that verify tokens cannot be loaded",
        remedy: "restore its access to oauth_jwks",
    },
    Rule {
        alert: "CorelogAuditEntriesDropped",
        is_page: false,
        read: |scrape| one(scrape.sum_of("corelog_audit_entries_dropped_total", "log", &["admin"])),
        condition: grows(HOUR),
        for_s: 0,
        problem: "administrative changes of the last hour are missing from the audit log",
        remedy: "free space, or replace the disk",
    },
    Rule {
        alert: "CorelogPeerHandshakesFailing",
        is_page: false,
        read: |scrape| {
            let failures = scrape.series("corelog_handshake_failures_total");
            let of_peers = failures.filter(|series| series.has("listener", &["peer"]));
            by(
                &["reason"],
                of_peers.filter(|series| !series.has("reason", &["closed", "timeout"])),
            )
        },
        condition: grows(5 * MINUTE),
        for_s: 10 * MINUTE,
        problem: "connections between brokers are rejected",
        remedy: "its log names the address; correct the certificate or the secret there, or close the peer ports to it",
    },
    Rule {
        alert: "CorelogHotKey",
        is_page: false,
        read: |scrape| {
            let above = |name, limit| scrape.series(name).filter(move |rate| rate.value > limit);
            let by_records = above("corelog_topic_hot_key_records_per_second", 20e3);
            by(
                &["tenant", "topic"],
                by_records.chain(above("corelog_topic_hot_key_bytes_per_second", 20e6)),
            )
        },
        condition: Above(0.0),
        for_s: 15 * MINUTE,
        problem: "one key is approaching the capacity of its partition",
        remedy: "have the tenant find the key and split it; more partitions do not help",
    },
];

const fn grows(window_s: u32) -> Condition {
    Grows { by: 0.0, window_s }
}

#[derive(Clone, Copy)]
struct Series<'a> {
    labels: &'a Labels,
    value: f64,
}

impl Series<'_> {
    fn has(self, label: &str, values: &[&str]) -> bool {
        let mut labels = self.labels.iter();
        labels.any(|(name, value)| *name == label && values.contains(&value.as_str()))
    }

    /// Words such as `tenant shop, topic orders`.
    fn subject(self, labels: &[&str]) -> String {
        let named = self.labels.iter().filter(|(name, _)| labels.contains(name));
        Vec::from_iter(named.map(|(name, value)| format!("{name} {value}"))).join(", ")
    }
}

impl Scrape {
    fn series<'a>(&'a self, name: &str) -> impl Iterator<Item = Series<'a>> + use<'a> {
        let all = self.samples.get(name).into_iter().flatten();
        all.map(|(labels, value)| Series {
            labels,
            value: *value,
        })
    }

    fn sum(&self, name: &str) -> f64 {
        self.series(name).map(|series| series.value).sum()
    }

    /// The sum of the series whose `label` has one of these values.
    fn sum_of(&self, name: &str, label: &str, values: &[&str]) -> f64 {
        let selected = self.series(name).filter(|series| series.has(label, values));
        selected.map(|series| series.value).sum()
    }

    fn max(&self, name: &str) -> f64 {
        self.series(name)
            .map(|series| series.value)
            .fold(0.0, f64::max)
    }

    fn drives_full_within(&self, seconds: u32) -> Values {
        let drives = self.series("corelog_drive_full_in_seconds");
        let filling = drives.filter(|drive| drive.value < f64::from(seconds));
        filling
            .map(|drive| (drive.subject(&["drive"]), 1.0))
            .collect()
    }

    /// The subject has the first offset of the transaction, so that the next one is another subject.
    fn open_transactions(&self) -> Values {
        let stable = self.series("corelog_partition_last_stable_offset");
        let partitions = stable.zip(self.series("corelog_partition_high_watermark"));
        let open = partitions.filter(|(stable, end)| stable.value < end.value);
        let subject = |stable: Series<'_>| {
            let partition = stable.subject(&["tenant", "topic", "partition"]);
            format!("{partition}, offset {}", stable.value)
        };
        open.map(|(stable, _)| (subject(stable), 1.0)).collect()
    }
}

fn one(value: f64) -> Values {
    [(String::new(), value)].into()
}

/// The sums of the series that agree in these labels.
fn by<'a>(labels: &[&str], all: impl Iterator<Item = Series<'a>>) -> Values {
    let mut sums = Values::new();
    for series in all {
        *sums.entry(series.subject(labels)).or_default() += series.value;
    }
    sums
}
