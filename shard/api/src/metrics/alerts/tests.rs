use super::*;
use crate::metrics::tests::snapshot;

/// The alerts that the health of the cluster states with the brokers, drives and partitions concerned.
const IN_HEALTH: [&str; 12] = [
    "BrokerMissing",
    "QuorumLost",
    "BrokerIsolated",
    "PartitionsLeaderless",
    "PartitionsUnderReplicated",
    "BrokerSick",
    "DiskFull",
    "DiskLow",
    "DriveFailed",
    "DriveLow",
    "RestartWouldFail",
    "ClockSkewed",
];

/// The alerts that the findings of the groups state.
const IN_GROUPS: [&str; 7] = [
    "GroupFallsBehind",
    "DeadLetters",
    "KeysPaused",
    "DeadLettersPending",
    "RetentionApproachesGroup",
    "GroupHoldsData",
    "MessagesExpired",
];

/// For each rule, series with which it fires, as `ALERT NAME [LABEL=VALUE...] VALUE`. A counter grows by its value in each sample.
const FAULTS: &str = "
    CoresNotReady corelog_cores 2
    CoresNotReady corelog_core_ready 1
    LogStopped corelog_log_failures_total 2
    LogStopped corelog_replicas_lost_total 1
    DriveFullSoon corelog_drive_full_in_seconds drive=/a 1799
    PublishesTimeOut corelog_timed_out_publishes_total 1
    DeliveryStalled corelog_share_stalled_partitions reason=draining 1
    StoreFailing corelog_store_request_failures_total 1
    ObjectLost corelog_remote_read_failures_total reason=lost 1
    ObjectLost corelog_payload_transfers_total outcome=object_lost 1
    TransactionHanging corelog_partition_last_stable_offset 1
    TransactionHanging corelog_partition_high_watermark 2
    CutoverStalled corelog_cutover_proposals_total 1
    FollowerBehind corelog_follower_lag_records 10001
    ReplicaDamaged corelog_batches_repaired_total 1
    ReplicaDamaged corelog_journals_lost_total 1
    ScrubErrors corelog_scrub_errors_total 1
    DriveFillsUp corelog_drive_full_in_seconds drive=/a 21599
    CertificateExpiring corelog_tls_certificate_expiry_timestamp_seconds 1209599
    TlsFilesInvalid corelog_tls_files_invalid 1
    PublishesSlow corelog_publish_duration_seconds_bucket le=0.25 98
    PublishesSlow corelog_publish_duration_seconds_bucket le=inf 100
    Overloaded corelog_request_errors_total reason=too_many_producers 1
    Overloaded corelog_admission_rejections_total reason=core_queue_full 1
    TenantAtQuota corelog_tenant_rejections_total tenant=shop 1
    UploadLag corelog_remote_upload_lag_seconds 901
    OrphanedObjects corelog_orphaned_objects_deleted_total 1001
    TransactionIncomplete corelog_oldest_open_transaction_seconds 3901
    ConnectionsAtLimit corelog_connections core=0 91
    ConnectionsAtLimit corelog_connections_limit core=0 100
    ReplicasMisplaced corelog_cluster_misplaced_replicas 1
    RebalancesFrequent corelog_group_rebalances_started_total 61
    JournalFailing corelog_journal_failures_total 1
    CompactionFailing corelog_compaction_failures_total 1
    CompactionBehind corelog_compaction_lagging_partitions 1
    AuthenticationFailing corelog_authentication_failures_total reason=invalid 301
    TokenKeysStale corelog_jwks_load_failures_total 1
    AuditEntriesDropped corelog_audit_entries_dropped_total log=admin 1
    PeerHandshakesFailing corelog_handshake_failures_total listener=peer reason=secret 1
    HotKey corelog_topic_hot_key_records_per_second topic=orders 20001
    HotKey corelog_topic_hot_key_bytes_per_second topic=orders 20000001
";

/// The name without its prefix and the text of each alert that reads a broker's metrics.
fn documented_alerts() -> impl Iterator<Item = (&'static str, &'static str)> {
    let file = include_str!("../../../../../docs/monitoring/alerts.yaml");
    let of_brokers = file.split("- name: ").nth(1).unwrap();
    let alerts = of_brokers.split("- alert: Corelog").skip(1);
    let alerts = alerts.map(|text| text.split_once('\n').unwrap());
    // The others read only `up`, which is Prometheus's own.
    alerts.filter(|(_, text)| text.contains("corelog_"))
}

fn duration_s(text: &str) -> u32 {
    let (number, unit) = text.split_at(text.len() - 1);
    number.parse::<u32>().unwrap() * if unit == "h" { 3_600 } else { 60 }
}

/// The metrics of the controller after `count` samples with the fault of an alert.
fn faulty_scrape(alert: &str, count: u32) -> Scrape {
    let mut samples = Samples::new();
    for line in FAULTS.lines() {
        let words = Vec::from_iter(line.split_whitespace());
        if let [name, metric, ref labels @ .., value] = words[..]
            && name == alert
        {
            let labels = labels.iter().map(|label| label.split_once('=').unwrap());
            let labels = labels
                .map(|(name, value)| (name, value.to_owned()))
                .collect();
            let is_counter = metric.ends_with("_total") || metric.ends_with("_bucket");
            let value =
                value.parse::<f64>().unwrap() * f64::from(if is_counter { count } else { 1 });
            samples
                .entry(metric.into())
                .or_default()
                .push((labels, value));
        }
    }
    samples.insert("corelog_controller_active".into(), vec![(Vec::new(), 1.0)]);
    Scrape {
        samples,
        has_all_cores: true,
        now_s: 0.0,
    }
}

#[test]
fn every_alert_appears_in_attention() {
    let exported = scrape(&snapshot()).samples;
    let mut evaluated = 0;
    for (name, text) in documented_alerts() {
        if IN_HEALTH.contains(&name) || IN_GROUPS.contains(&name) {
            continue;
        }
        let alert = format!("Corelog{name}");
        let rule = RULES.iter().find(|rule| rule.alert == alert);
        let rule =
            rule.unwrap_or_else(|| panic!("`attention` does not report {alert}; add it to RULES"));
        evaluated += 1;
        assert_eq!(rule.is_page, text.contains("severity: page"), "{alert}");
        // `min_over_time` demands a duration as `for` does.
        let delay = text
            .split_once("for: ")
            .and_then(|(_, rest)| rest.lines().next());
        let delay = delay.or_else(|| {
            text.split_once("min_over_time(")?
                .1
                .split(['[', ']'])
                .nth(1)
        });
        assert_eq!(rule.for_s, delay.map_or(0, duration_s), "{alert}");
        for metric in faulty_scrape(name, 1).samples.into_keys() {
            assert!(exported.contains_key(&metric), "no broker has {metric}");
            assert!(
                text.contains(&metric) || metric == "corelog_controller_active",
                "{alert} does not read {metric}"
            );
        }

        let mut evaluator = Evaluator::default();
        let mut fires = |scrape| {
            evaluator
                .advance(&scrape)
                .iter()
                .any(|firing| firing.name == alert)
        };
        let first = (1..1_000).find(|count| fires(faulty_scrape(name, *count)));
        assert_eq!(first, Some(rule.for_s / INTERVAL_S + 1), "{alert}");
    }
    assert_eq!(evaluated, RULES.len());
    assert_eq!(
        evaluated + IN_HEALTH.len() + IN_GROUPS.len(),
        documented_alerts().count()
    );
}

#[test]
fn alert_on_a_counter_ends_with_its_window() {
    let mut evaluator = Evaluator::default();
    let scrape = faulty_scrape("ScrubErrors", 1);
    let firing = (0..1_000).filter(|_| !evaluator.advance(&scrape).is_empty());
    assert_eq!(firing.count() as u32, 3_600 / INTERVAL_S);
}

#[test]
fn missing_core_causes_no_increase() {
    let mut evaluator = Evaluator::default();
    let complete = faulty_scrape("ScrubErrors", 1);
    while !evaluator.advance(&complete).is_empty() {}
    let partial = Scrape {
        has_all_cores: false,
        ..faulty_scrape("ScrubErrors", 0)
    };
    for scrape in [partial, complete] {
        assert_eq!(evaluator.advance(&scrape), []);
    }
}

#[test]
fn histogram_is_sampled_with_cumulative_buckets() {
    let rule = RULES
        .iter()
        .find(|rule| rule.alert == "CorelogPublishesSlow");
    // Each of the two cores has one fast publish.
    assert_eq!((rule.unwrap().read)(&scrape(&snapshot()))[""], -2.0);
}
