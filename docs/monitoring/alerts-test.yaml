# Checks that alerts fire on faults and ignore transient conditions: promtool test rules docs/monitoring/alerts-test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a healthy broker
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x120"}
      - {series: 'corelog_cores{job="corelog", instance="a"}', values: "2x120"}
      - {series: 'corelog_core_ready{job="corelog", instance="a", core="0"}', values: "1x120"}
      - {series: 'corelog_core_ready{job="corelog", instance="a", core="1"}', values: "1x120"}
      - {series: 'corelog_cluster_leaderless_partitions{job="corelog", instance="a"}', values: "0x120"}
      - {series: 'corelog_cluster_under_replicated_partitions{job="corelog", instance="a"}', values: "0 0 7x5 0x120"}
      # A broker was down for a few minutes.
      - {series: 'corelog_follower_lag_records{job="corelog", instance="a", core="0"}', values: "0x85 90000x10 3x25"}
      - {series: 'corelog_log_failures_total{job="corelog", instance="a", core="0"}', values: "0x120"}
      - {series: 'corelog_batches_repaired_total{job="corelog", instance="a", core="0"}', values: "0x120"}
      - {series: 'corelog_replicas_lost_total{job="corelog", instance="a", core="0"}', values: "0x120"}
      - {series: 'corelog_disk_level{job="corelog", instance="a", level="low"}', values: "0x120"}
      - {series: 'corelog_disk_level{job="corelog", instance="a", level="full"}', values: "0x120"}
      - {series: 'corelog_timed_out_publishes_total{job="corelog", instance="a", core="0"}', values: "3x120"}
      - {series: 'corelog_request_errors_total{job="corelog", instance="a", core="0", reason="offset_out_of_range"}', values: "0+5x120"}
      - {series: 'corelog_publish_duration_seconds_bucket{job="corelog", instance="a", core="0", le="0.01"}', values: "0+99x120"}
      - {series: 'corelog_publish_duration_seconds_bucket{job="corelog", instance="a", core="0", le="0.25"}', values: "0+100x120"}
      - {series: 'corelog_publish_duration_seconds_bucket{job="corelog", instance="a", core="0", le="+Inf"}', values: "0+100x120"}
      # The group lags but is catching up.
      - {series: 'corelog_group_lag_records{job="corelog", instance="a", group="billing", topic="orders"}', values: "9000-50x120"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 100m, exp_samples: []}

  - name: brokers with persistent faults
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x120"}
      - {series: 'up{job="corelog", instance="b"}', values: "0x120"}
      # One of two cores has exited, so its series is absent.
      - {series: 'corelog_cores{job="corelog", instance="a"}', values: "2x120"}
      - {series: 'corelog_core_ready{job="corelog", instance="a", core="0"}', values: "1x120"}
      - {series: 'corelog_cluster_leaderless_partitions{job="corelog", instance="a"}', values: "3x120"}
      - {series: 'corelog_cluster_under_replicated_partitions{job="corelog", instance="a"}', values: "7x120"}
      - {series: 'corelog_follower_lag_records{job="corelog", instance="a", core="0"}', values: "90000x120"}
      - {series: 'corelog_log_failures_total{job="corelog", instance="a", core="0"}', values: "0x95 1x25"}
      - {series: 'corelog_batches_repaired_total{job="corelog", instance="a", core="0"}', values: "0x95 1x25"}
      - {series: 'corelog_replicas_lost_total{job="corelog", instance="a", core="0"}', values: "0x120"}
      - {series: 'corelog_disk_level{job="corelog", instance="a", level="low"}', values: "0x120"}
      - {series: 'corelog_disk_level{job="corelog", instance="a", level="full"}', values: "1x120"}
      - {series: 'corelog_disk_level{job="corelog", instance="c", level="low"}', values: "1x120"}
      # Two brokers found damage at startup. One has restarted since, and found the same damage again.
      - {series: 'corelog_journals_lost_total{job="corelog", instance="c"}', values: "1x120"}
      - {series: 'corelog_log_failures_total{job="corelog", instance="c", core="0"}', values: "1x120"}
      - {series: 'corelog_batches_repaired_total{job="corelog", instance="c", core="0"}', values: "0x120"}
      - {series: 'corelog_replicas_lost_total{job="corelog", instance="c", core="0"}', values: "0x120"}
      - {series: 'corelog_process_uptime_seconds{job="corelog", instance="c"}', values: "0+60x95 0+60x25"}
      - {series: 'corelog_journals_lost_total{job="corelog", instance="d"}', values: "1x120"}
      - {series: 'corelog_log_failures_total{job="corelog", instance="d", core="0"}', values: "1x120"}
      - {series: 'corelog_process_uptime_seconds{job="corelog", instance="d"}', values: "0+60x120"}
      - {series: 'corelog_timed_out_publishes_total{job="corelog", instance="a", core="0"}', values: "0+1x120"}
      - {series: 'corelog_request_errors_total{job="corelog", instance="a", core="0", reason="throttling_quota_exceeded"}', values: "0+5x120"}
      - {series: 'corelog_admission_rejections_total{job="corelog", instance="d", core="0", reason="core_queue_full"}', values: "0+5x120"}
      - {series: 'corelog_publish_duration_seconds_bucket{job="corelog", instance="a", core="0", le="0.25"}', values: "0+90x120"}
      - {series: 'corelog_publish_duration_seconds_bucket{job="corelog", instance="a", core="0", le="0.5"}', values: "0+100x120"}
      - {series: 'corelog_publish_duration_seconds_bucket{job="corelog", instance="a", core="0", le="+Inf"}', values: "0+100x120"}
      - {series: 'corelog_group_lag_records{job="corelog", instance="a", group="billing", topic="orders"}', values: "10+50x120"}
    promql_expr_test:
      - expr: 'count by (alertname, severity, instance, group) (ALERTS{alertstate="firing"})'
        eval_time: 100m
        exp_samples:
          - {labels: '{alertname="CorelogBrokerDown", severity="ticket", instance="b"}', value: 1}
          - {labels: '{alertname="CorelogCoresNotReady", severity="page", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogPartitionsLeaderless", severity="page"}', value: 1}
          - {labels: '{alertname="CorelogPartitionsUnderReplicated", severity="ticket"}', value: 1}
          - {labels: '{alertname="CorelogFollowerBehind", severity="ticket"}', value: 1}
          - {labels: '{alertname="CorelogLogStopped", severity="page", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogLogStopped", severity="page", instance="c"}', value: 1}
          - {labels: '{alertname="CorelogReplicaDamaged", severity="ticket", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogReplicaDamaged", severity="ticket", instance="c"}', value: 1}
          - {labels: '{alertname="CorelogDiskFull", severity="page", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogDiskLow", severity="ticket", instance="c"}', value: 1}
          - {labels: '{alertname="CorelogPublishesTimeOut", severity="page", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogPublishesSlow", severity="ticket", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogOverloaded", severity="ticket", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogOverloaded", severity="ticket", instance="d"}', value: 1}
          - {labels: '{alertname="CorelogGroupFallsBehind", severity="ticket", group="billing"}', value: 1}
    alert_rule_test:
      - alertname: CorelogPublishesSlow
        eval_time: 100m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "a: p99 publish latency is 475ms"
              runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogpublishesslow

  - name: a broker that starts with an empty disk pages nobody
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x5"}
      - {series: 'corelog_log_failures_total{job="corelog", instance="a", core="0"}', values: "0 23x4"}
      - {series: 'corelog_replicas_lost_total{job="corelog", instance="a", core="0"}', values: "0 23x4"}
      - {series: 'corelog_process_uptime_seconds{job="corelog", instance="a"}', values: "0+60x5"}
    alert_rule_test:
      - {alertname: CorelogLogStopped, eval_time: 5m, exp_alerts: []}

  - name: one stopped broker pages nobody, but the last one does
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x20 0x10 stale"}
      - {series: 'up{job="corelog", instance="b"}', values: "0x30 stale"}
    promql_expr_test:
      - {expr: 'ALERTS{severity="page"}', eval_time: 15m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing", severity="page"})'
        eval_time: 25m
        exp_samples: [{labels: '{alertname="CorelogClusterDown"}', value: 1}]
      # Service discovery has removed the targets.
      - expr: 'count by (alertname) (ALERTS{alertstate="firing", severity="page"})'
        eval_time: 60m
        exp_samples: [{labels: '{alertname="CorelogClusterDown"}', value: 1}]

  - name: one broker fails to load its renewed certificate
    interval: 1m
    input_series:
      - {series: 'corelog_tls_certificate_expiry_timestamp_seconds{instance="a", file="tls_certificate_file"}', values: "86400x10"}
      - {series: 'corelog_tls_certificate_expiry_timestamp_seconds{instance="b", file="tls_certificate_file"}', values: "8640000x10"}
      - {series: 'corelog_tls_files_invalid{instance="a"}', values: "1x10"}
      - {series: 'corelog_tls_files_invalid{instance="b"}', values: "1 0x9"}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="CorelogCertificateExpiring", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogTlsFilesInvalid", instance="a"}', value: 1}

  - name: a configuration file is briefly invalid, and then stays invalid
    interval: 1m
    input_series:
      - {series: 'corelog_clock_skew_seconds{job="corelog", instance="a"}', values: "0 -5 0x7 -5x20"}
      - {series: 'corelog_cluster_restart_hazards{job="corelog", instance="a"}', values: "0 1 0x7 1x20"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[9m])', eval_time: 9m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="CorelogClockSkewed"}', value: 1}
          - {labels: '{alertname="CorelogRestartWouldFail"}', value: 1}

  - name: a brief loss of the quorum, then an isolated broker, then a lasting loss
    interval: 1m
    input_series:
      - {series: 'corelog_quorum_available{job="corelog", instance="a"}', values: "1 0 1x7 0x20"}
      - {series: 'corelog_quorum_available{job="corelog", instance="b"}', values: "1 0 1x17 0x10"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[9m])', eval_time: 9m, exp_samples: []}
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{labels: '{alertname="CorelogBrokerIsolated", instance="a"}', value: 1}]
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples: [{labels: '{alertname="CorelogQuorumLost"}', value: 1}]

  - name: a tenant approaches a quota across two brokers
    interval: 1m
    input_series:
      - {series: 'corelog_tenant_quota_limit{instance="a", tenant="shop", quota="groups"}', values: "100x40"}
      - {series: 'corelog_tenant_quota_usage{instance="a", tenant="shop", quota="groups"}', values: "50x40"}
      - {series: 'corelog_tenant_quota_usage{instance="b", tenant="shop", quota="groups"}', values: "30x19 45x20"}
    alert_rule_test:
      - {alertname: CorelogTenantAtQuota, eval_time: 19m, exp_alerts: []}
      - alertname: CorelogTenantAtQuota
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: ticket, tenant: shop, quota: groups}
            exp_annotations:
              summary: "tenant shop is at or near its quota groups"
              runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogtenantatquota

  - name: a share group has brief failures, then lasting ones, and recovers
    interval: 1m
    input_series:
      - {series: 'corelog_share_events_total{group="g", event="dead_lettered"}', values: "_x20 1x60"}
      - {series: 'corelog_share_paused_keys{group="g"}', values: "0x4 1 0x13 1x20 0x40"}
      - {series: 'corelog_share_stalled_partitions{instance="a", reason="state_limit"}', values: "0x4 1 0x13 1x20 0x40"}
      - {series: 'corelog_share_messages{group="g", state="dead_letter_pending"}', values: "0x4 1 0x13 1x20 0x40"}
      - {series: 'corelog_group_retention_used_percent{group="g"}', values: "70x19 80x20 0x40"}
      - {series: 'corelog_group_held_bytes{group="g"}', values: "0x4 9 0x13 9x20 0x40"}
      - {series: 'corelog_group_expired_records{group="g"}', values: "0x19 4x60"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[19m])', eval_time: 19m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 33m
        exp_samples:
          - {labels: '{alertname="CorelogDeadLetters"}', value: 1}
          - {labels: '{alertname="CorelogKeysPaused"}', value: 1}
          - {labels: '{alertname="CorelogDeliveryStalled"}', value: 1}
          - {labels: '{alertname="CorelogDeadLettersPending"}', value: 1}
          - {labels: '{alertname="CorelogRetentionApproachesGroup"}', value: 1}
          - {labels: '{alertname="CorelogGroupHoldsData"}', value: 1}
          - {labels: '{alertname="CorelogMessagesExpired"}', value: 1}
      - {expr: 'ALERTS', eval_time: 60m, exp_samples: []}

  - name: the object store has a brief failure, then an outage with damage, and recovers
    interval: 1m
    input_series:
      - {series: 'corelog_store_request_failures_total{instance="a", operation="put"}', values: "0x4 3x14 4+5x20 104x100"}
      - {series: 'corelog_remote_upload_lag_seconds{instance="a"}', values: "5x19 1000+60x20 0x100"}
      - {series: 'corelog_remote_read_failures_total{instance="a", reason="lost"}', values: "0x29 1x110"}
      - {series: 'corelog_orphaned_objects_deleted_total{instance="a"}', values: "0x4 20x24 5000x110"}
      - {series: 'corelog_scrub_errors_total{instance="a"}', values: "0x29 1x110"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[19m])', eval_time: 19m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="CorelogStoreFailing"}', value: 1}
          - {labels: '{alertname="CorelogUploadLag"}', value: 1}
          - {labels: '{alertname="CorelogObjectLost"}', value: 1}
          - {labels: '{alertname="CorelogOrphanedObjects"}', value: 1}
          - {labels: '{alertname="CorelogScrubErrors"}', value: 1}
      - {expr: 'ALERTS', eval_time: 120m, exp_samples: []}

  - name: one partition always has some open transaction, and another has one that hangs until it is aborted
    interval: 1m
    input_series:
      - {series: 'corelog_partition_last_stable_offset{topic="busy", partition="0"}', values: "0+10x200"}
      - {series: 'corelog_partition_high_watermark{topic="busy", partition="0"}', values: "5+10x200"}
      - {series: 'corelog_partition_last_stable_offset{topic="idle", partition="0"}', values: "7x179 9x20"}
      - {series: 'corelog_partition_high_watermark{topic="idle", partition="0"}', values: "7x99 8x79 9x20"}
      - {series: 'corelog_oldest_open_transaction_seconds{instance="a"}', values: "0x99 0+60x79 0x20"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[160m])', eval_time: 160m, exp_samples: []}
      - expr: 'count by (alertname, topic) (ALERTS{alertstate="firing"})'
        eval_time: 170m
        exp_samples:
          - {labels: '{alertname="CorelogTransactionHanging", topic="idle"}', value: 1}
          - {labels: '{alertname="CorelogTransactionIncomplete"}', value: 1}
      - {expr: 'ALERTS', eval_time: 190m, exp_samples: []}

  - name: a hot key outlasts a leader change, another has large records, and a third is a short burst
    interval: 1m
    input_series:
      - {series: 'corelog_topic_hot_key_records_per_second{instance="a", topic="small"}', values: "30000x9 0x40"}
      - {series: 'corelog_topic_hot_key_records_per_second{instance="b", topic="small"}', values: "0x10 30000x18 0x20"}
      - {series: 'corelog_topic_hot_key_bytes_per_second{instance="a", topic="large"}', values: "30000000x29 1000000x20"}
      - {series: 'corelog_topic_hot_key_records_per_second{instance="a", topic="burst"}', values: "0x9 90000x9 0x30"}
    promql_expr_test:
      - expr: 'count by (alertname, topic) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="CorelogHotKey", topic="small"}', value: 1}
          - {labels: '{alertname="CorelogHotKey", topic="large"}', value: 1}
      - {expr: 'max_over_time(ALERTS{alertstate="firing", topic="burst"}[45m])', eval_time: 45m, exp_samples: []}
      - {expr: 'ALERTS', eval_time: 45m, exp_samples: []}

  - name: a canary sees a failover, restarts, and shares the brokers with the canary of another pool
    interval: 1m
    input_series:
      - {series: 'up{job="corelog-canary", instance="a"}', values: "1x19 0 0 1x40"}
      - {series: 'corelog_canary_last_violation_timestamp_seconds{instance="a", kind="loss"}', values: "0x60"}
      - {series: 'corelog_canary_last_violation_timestamp_seconds{instance="a", kind="order"}', values: "0x60"}
      - {series: 'corelog_canary_published_total{instance="a", broker="1"}', values: "0+60x60"}
      - {series: 'corelog_canary_failed_total{instance="a", broker="1", outcome="unknown"}', values: "0x9 6x50"}
      - {series: 'corelog_canary_oldest_pending_seconds{instance="a"}', values: "5x21 130 5x37"}
      - {series: 'corelog_canary_last_reconciliation_timestamp_seconds{instance="a"}', values: "0+60x21 0 1380+60x37"}
      - {series: 'corelog_canary_latency_seconds_bucket{instance="a", broker="1", stage="end_to_end", le="1.0"}', values: "0+58x60"}
      - {series: 'corelog_canary_latency_seconds_bucket{instance="a", broker="1", stage="end_to_end", le="+Inf"}', values: "0+60x60"}
      - {series: 'corelog_canary_broker_covered{instance="a", broker="1"}', values: "1x9 0x2 1x47"}
      - {series: 'corelog_canary_broker_covered{instance="a", broker="4"}', values: "0x60"}
      - {series: 'corelog_canary_broker_covered{instance="b", broker="4"}', values: "1x60"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[60m])', eval_time: 60m, exp_samples: []}

  - name: canaries report faults, including a loss from before the first scrape
    interval: 1m
    input_series:
      - {series: 'corelog_canary_last_violation_timestamp_seconds{instance="a", kind="loss"}', values: "_x9 500x80"}
      - {series: 'corelog_canary_last_violation_timestamp_seconds{instance="a", kind="duplicate"}', values: "0x9 590x80"}
      - {series: 'corelog_canary_published_total{instance="a", broker="1"}', values: "0+6x40"}
      - {series: 'corelog_canary_failed_total{instance="a", broker="1", outcome="unknown"}', values: "0+6x40"}
      - {series: 'corelog_canary_oldest_pending_seconds{instance="a"}', values: "0+60x40"}
      - {series: 'corelog_canary_last_reconciliation_timestamp_seconds{instance="b"}', values: "0x40"}
      - {series: 'corelog_canary_latency_seconds_bucket{instance="a", broker="2", stage="end_to_end", le="1.0"}', values: "0+10x40"}
      - {series: 'corelog_canary_latency_seconds_bucket{instance="a", broker="2", stage="end_to_end", le="2.5"}', values: "0+60x40"}
      - {series: 'corelog_canary_latency_seconds_bucket{instance="a", broker="2", stage="end_to_end", le="+Inf"}', values: "0+60x40"}
      - {series: 'corelog_canary_broker_covered{instance="a", broker="3"}', values: "0x40"}
      - {series: 'up{job="corelog-canary", instance="c"}', values: "0x40"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="CorelogCanaryLoss"}', value: 1}
          - {labels: '{alertname="CorelogCanaryDuplicateOrReordering"}', value: 1}
          - {labels: '{alertname="CorelogCanaryPublishesFail"}', value: 1}
          - {labels: '{alertname="CorelogCanaryStalled"}', value: 2}
          - {labels: '{alertname="CorelogCanarySlow"}', value: 1}
          - {labels: '{alertname="CorelogCanaryBrokerUncovered"}', value: 1}
          - {labels: '{alertname="CorelogCanaryDown"}', value: 1}
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}

  - name: broker a has persistent faults, and broker b has brief or harmless ones
    interval: 1m
    input_series:
      - {series: 'corelog_connections{job="corelog", instance="a", core="0", protocol="kafka"}', values: "95x420"}
      - {series: 'corelog_connections{job="corelog", instance="b", core="0", protocol="kafka"}', values: "95x5 10x420"}
      - {series: 'corelog_connections_limit{job="corelog", instance="a", core="0"}', values: "100x420"}
      - {series: 'corelog_connections_limit{job="corelog", instance="b", core="0"}', values: "100x420"}
      - {series: 'corelog_group_rebalances_started_total{job="corelog", instance="a"}', values: "0+10x420"}
      - {series: 'corelog_group_rebalances_started_total{job="corelog", instance="b"}', values: "0+100x5 500x420"}
      - {series: 'corelog_cutover_proposals_total{job="corelog", instance="a"}', values: "0+5x420"}
      - {series: 'corelog_cutover_proposals_total{job="corelog", instance="b"}', values: "0 8x420"}
      - {series: 'corelog_journal_failures_total{job="corelog", instance="a"}', values: "0+1x420"}
      - {series: 'corelog_journal_failures_total{job="corelog", instance="b"}', values: "0 1x420"}
      - {series: 'corelog_compaction_failures_total{job="corelog", instance="a"}', values: "0+1x420"}
      - {series: 'corelog_compaction_failures_total{job="corelog", instance="b"}', values: "0 1x420"}
      - {series: 'corelog_compaction_lagging_partitions{job="corelog", instance="a"}', values: "2x420"}
      - {series: 'corelog_compaction_lagging_partitions{job="corelog", instance="b"}', values: "2x60 0x360"}
      - {series: 'corelog_authentication_failures_total{job="corelog", instance="a", reason="invalid_password"}', values: "0+100x420"}
      - {series: 'corelog_authentication_failures_total{job="corelog", instance="b", reason="invalid_password"}', values: "0+5x420"}
      - {series: 'corelog_jwks_load_failures_total{job="corelog", instance="a"}', values: "0+1x420"}
      - {series: 'corelog_jwks_load_failures_total{job="corelog", instance="b"}', values: "0 1x420"}
      - {series: 'corelog_audit_entries_dropped_total{job="corelog", instance="a", log="admin"}', values: "0x390 1x30"}
      - {series: 'corelog_audit_entries_dropped_total{job="corelog", instance="b", log="denied"}', values: "0+9x420"}
      - {series: 'corelog_handshake_failures_total{job="corelog", instance="a", listener="peer", reason="certificate"}', values: "0+1x420"}
      - {series: 'corelog_handshake_failures_total{job="corelog", instance="b", listener="peer", reason="closed"}', values: "0+9x420"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing", instance="b"}[400m])', eval_time: 400m, exp_samples: []}
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 400m
        exp_samples:
          - {labels: '{alertname="CorelogConnectionsAtLimit", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogRebalancesFrequent", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogCutoverStalled", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogJournalFailing", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogCompactionFailing", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogCompactionBehind", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogAuthenticationFailing", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogTokenKeysStale", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogAuditEntriesDropped", instance="a"}', value: 1}
          - {labels: '{alertname="CorelogPeerHandshakesFailing", instance="a"}', value: 1}

  - name: replicas move to their pool, and the last ones cannot
    interval: 1m
    input_series:
      - {series: 'corelog_cluster_misplaced_replicas{job="corelog", instance="a"}', values: "100-1x95 5x120"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[120m])', eval_time: 120m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 200m
        exp_samples: [{labels: '{alertname="CorelogReplicasMisplaced"}', value: 1}]

  - name: a broker fails its scrapes, and then loses its target
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x40"}
      - {series: 'up{job="corelog", instance="b"}', values: "0x15 stale"}
      - {series: 'corelog_cluster_offline_brokers{job="corelog", instance="a"}', values: "1x30"}
      - {series: 'corelog_controller_active{job="corelog", instance="a"}', values: "1x30"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{labels: '{alertname="CorelogBrokerDown"}', value: 1}]
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples: [{labels: '{alertname="CorelogBrokerMissing"}', value: 1}]

  - name: drives fill up and fail, and others have a burst or a short stall
    interval: 1m
    input_series:
      - {series: 'corelog_drive_full_in_seconds{instance="a", drive="fast"}', values: "900-60x10"}
      - {series: 'corelog_drive_full_in_seconds{instance="a", drive="slow"}', values: "20000-60x40"}
      - {series: 'corelog_drive_full_in_seconds{instance="a", drive="burst"}', values: "5000x8 stale"}
      - {series: 'corelog_drive_state{instance="a", drive="dead", state="failed"}', values: "1x10"}
      - {series: 'corelog_drive_state{instance="a", drive="brief", state="stalled"}', values: "_ 1 stale"}
      - {series: 'corelog_drive_state{instance="a", drive="crowded", state="low"}', values: "1x40"}
      - {series: 'corelog_disk_level{instance="a", level="normal"}', values: "1x40"}
      - {series: 'corelog_drive_state{instance="b", drive="only", state="low"}', values: "1x40"}
      - {series: 'corelog_disk_level{instance="b", level="normal"}', values: "0x40"}
    promql_expr_test:
      - expr: 'count by (alertname, drive) (ALERTS{alertname=~"CorelogDrive.*", alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="CorelogDriveFullSoon", drive="fast"}', value: 1}
          - {labels: '{alertname="CorelogDriveFailed", drive="dead"}', value: 1}
      - expr: 'count by (alertname, drive) (ALERTS{alertname=~"CorelogDrive.*", alertstate="firing"})'
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="CorelogDriveFillsUp", drive="slow"}', value: 1}
          - {labels: '{alertname="CorelogDriveLow", drive="crowded"}', value: 1}

  - name: one broker stays demoted, and another recovers at once
    interval: 1m
    input_series:
      - {series: 'corelog_broker_sick{instance="a", cause="slow_disk"}', values: "1x5"}
      - {series: 'corelog_broker_sick{instance="b", cause="stalled_core"}', values: "1 1 stale"}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertname="CorelogBrokerSick", alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{labels: '{alertname="CorelogBrokerSick", instance="a"}', value: 1}]

  - name: a mirror falls behind with errors, and then stops
    interval: 1m
    input_series:
      - {series: 'corelog_mirror_lag_seconds{job="corelog-mirror", instance="m", topic="t"}', values: "0+60x20 stale"}
      - {series: 'corelog_mirror_problems{job="corelog-mirror", instance="m"}', values: "1x20 stale"}
      - {series: 'up{job="corelog-mirror", instance="m"}', values: "1x20 0x30"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="CorelogMirrorBehind"}', value: 1}
          - {labels: '{alertname="CorelogMirrorIncomplete"}', value: 1}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 45m
        exp_samples: [{labels: '{alertname="CorelogMirrorStopped"}', value: 1}]
