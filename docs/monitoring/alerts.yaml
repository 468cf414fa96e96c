# Prometheus alert rules. See docs/runbooks.md for remedies and docs/metrics.md for the metrics.
# The rules assume that brokers are scraped by the job "corelog".
#
#   promtool test rules docs/monitoring/alerts-test.yaml
#
# Severity "page": clients are failing or data is being lost, now or within minutes. "ticket": handle within the working day.
# Each runbook_url names the file that the Debian package installs. Replace it with the address of your copy.

groups:
  - name: corelog
    rules:
      # The first half also covers service discovery, which removes the targets of stopped brokers.
      - alert: CorelogClusterDown
        expr: max by (job) (max_over_time(up{job="corelog"}[1d])) unless max by (job) (up{job="corelog"} == 1)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "no broker is responding"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogclusterdown

      # A cluster tolerates a lost broker. If clients are affected, the alerts for the quorum and for leaders page.
      - alert: CorelogBrokerDown
        expr: up{job="corelog"} == 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogbrokerdown

      # Service discovery, as in Kubernetes, removes the target of a stopped broker, so `up` is absent instead of 0.
      - alert: CorelogBrokerMissing
        expr: >
          max by (job) (corelog_cluster_offline_brokers and corelog_controller_active == 1) > 0
          unless on (job) (up == 0 or corelog_quorum_available == 0)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} brokers are down and have no scrape target"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogbrokermissing

      - alert: CorelogQuorumLost
        expr: max by (job) (corelog_quorum_available) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "no controller: quorum lost"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogquorumlost

      - alert: CorelogBrokerIsolated
        expr: corelog_quorum_available == 0 and on (job) max by (job) (corelog_quorum_available) == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is running but cannot reach the controller"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogbrokerisolated

      - alert: CorelogCoresNotReady
        expr: sum by (instance) (corelog_core_ready) < max by (instance) (corelog_cores)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value }} cores are ready"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcoresnotready

      # An isolated broker counts every partition as leaderless, so the controller's count takes precedence.
      - alert: CorelogPartitionsLeaderless
        expr: >
          (max by (job) (corelog_cluster_leaderless_partitions and corelog_controller_active == 1)
          or min by (job) (corelog_cluster_leaderless_partitions)) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions have no leader that can commit"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogpartitionsleaderless

      - alert: CorelogPartitionsUnderReplicated
        expr: >
          (max by (job) (corelog_cluster_under_replicated_partitions and corelog_controller_active == 1)
          or min by (job) (corelog_cluster_under_replicated_partitions)) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogpartitionsunderreplicated

      - alert: CorelogFollowerBehind
        expr: max by (job) (min_over_time(corelog_follower_lag_records[15m])) > 10000
        labels: {severity: ticket}
        annotations:
          summary: "a follower has lagged by at least {{ $value }} committed records for 15 minutes"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogfollowerbehind

      - alert: CorelogLogStopped
        # A lost replica is copied again without help. increase() misses what a starting broker finds before its first scrape.
        expr: >
          sum by (instance) (increase(corelog_log_failures_total[10m])) > sum by (instance) (increase(corelog_replicas_lost_total[10m]))
          or (
            sum by (instance) (corelog_log_failures_total) > sum by (instance) (corelog_replicas_lost_total)
            and on (instance) corelog_process_uptime_seconds < 600
          )
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: a disk error or corruption has stopped a partition's log"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#coreloglogstopped

      - alert: CorelogReplicaDamaged
        expr: >
          sum by (instance) (increase(corelog_batches_repaired_total[1h]))
          + sum by (instance) (increase(corelog_replicas_lost_total[1h])) > 0
          or (
            sum by (instance) ({__name__=~"corelog_batches_repaired_total|corelog_replicas_lost_total|corelog_journals_lost_total"}) > 0
            and on (instance) corelog_process_uptime_seconds < 3600
          )
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: lost or corrupt data on disk required repair from other replicas"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogreplicadamaged

      - alert: CorelogBrokerSick
        expr: corelog_broker_sick == 1
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is unfit to lead partitions: {{ $labels.cause }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogbrokersick

      - alert: CorelogDiskFull
        expr: corelog_disk_level{level="full"} == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the disk is full, so its replicas store no more records"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdiskfull

      - alert: CorelogDiskLow
        expr: corelog_disk_level{level="low"} == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the disk is nearly full"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdisklow

      - alert: CorelogDriveFullSoon
        expr: corelog_drive_full_in_seconds < 1800
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: drive {{ $labels.drive }} will be full in {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdrivefullsoon

      - alert: CorelogDriveFillsUp
        expr: corelog_drive_full_in_seconds < 6 * 3600
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: drive {{ $labels.drive }} will be full in {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdrivefillsup

      - alert: CorelogDriveFailed
        expr: max without (state) (corelog_drive_state{state=~"failed|stalled"}) == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: drive {{ $labels.drive }} has failed or does not respond"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdrivefailed

      # CorelogDiskLow and CorelogDiskFull cover a broker on which no drive has space.
      - alert: CorelogDriveLow
        expr: max without (state) (corelog_drive_state{state=~"low|full"}) and on (instance) corelog_disk_level{level="normal"} == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: drive {{ $labels.drive }} is full or nearly full"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdrivelow

      - alert: CorelogPublishesTimeOut
        expr: sum by (instance) (rate(corelog_timed_out_publishes_total[5m])) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: publishes are timing out"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogpublishestimeout

      - alert: CorelogCertificateExpiring
        expr: min by (instance, file) (corelog_tls_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: a certificate in {{ $labels.file }} expires in {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcertificateexpiring

      - alert: CorelogTlsFilesInvalid
        expr: max by (instance) (corelog_tls_files_invalid) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the TLS files cannot be loaded, and a restart would fail"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogtlsfilesinvalid

      - alert: CorelogRestartWouldFail
        expr: max by (job) (corelog_cluster_restart_hazards) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The next restart or reconnection of a broker would fail"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogrestartwouldfail

      - alert: CorelogClockSkewed
        expr: max by (instance) (abs(corelog_clock_skew_seconds)) > 0 or max by (instance) (corelog_clock_expiry_lag_seconds) >= 600
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the clock is wrong or has stepped by {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogclockskewed

      - alert: CorelogPublishesSlow
        expr: >
          histogram_quantile(0.99,
          sum by (instance, le) (rate(corelog_publish_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: p99 publish latency is {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogpublishesslow

      - alert: CorelogOverloaded
        expr: >
          sum by (instance) (rate(corelog_request_errors_total{reason=~"throttling_quota_exceeded|too_many_producers"}[5m])) > 0
          or sum by (instance) (rate(corelog_admission_rejections_total{reason=~"core_queue_full|metadata_queue_full"}[5m])) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: requests are rejected because a queue or the memory budget is full"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogoverloaded

      - alert: CorelogTenantAtQuota
        expr: >
          sum by (tenant, quota) (corelog_tenant_quota_usage) > 0.9 * max by (tenant, quota) (corelog_tenant_quota_limit)
          or sum by (tenant, quota) (rate(corelog_tenant_rejections_total[5m])) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "tenant {{ $labels.tenant }} is at or near its quota {{ $labels.quota }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogtenantatquota

      - alert: CorelogGroupFallsBehind
        expr: >
          max by (tenant, group, topic) (min_over_time(corelog_group_lag_records[30m])) > 0
          and max by (tenant, group, topic) (deriv(corelog_group_lag_records[30m])) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "group {{ $labels.group }} of tenant {{ $labels.tenant }} reads {{ $labels.topic }} more slowly than it is written"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#coreloggroupfallsbehind

      - alert: CorelogDeadLetters
        # Unlike increase(), this detects a series that starts above zero, and ignores a change of coordinator.
        expr: >
          max by (tenant, group, topic) (corelog_share_events_total{event="dead_lettered"})
          > (max by (tenant, group, topic) (last_over_time(corelog_share_events_total{event="dead_lettered"}[1h] offset 15m))
          or 0 * max by (tenant, group, topic) (corelog_share_events_total{event="dead_lettered"}))
        labels: {severity: ticket}
        annotations:
          summary: "group {{ $labels.group }} of tenant {{ $labels.tenant }} has new dead letters from {{ $labels.topic }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdeadletters

      - alert: CorelogKeysPaused
        expr: max by (tenant, group, topic) (corelog_share_paused_keys) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "group {{ $labels.group }} of tenant {{ $labels.tenant }} has paused keys in {{ $labels.topic }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogkeyspaused

      - alert: CorelogDeliveryStalled
        expr: max by (instance, reason) (avg_over_time(corelog_share_stalled_partitions{reason!="paused"}[5m])) > 0.5
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: a share group receives no new messages ({{ $labels.reason }})"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdeliverystalled

      - alert: CorelogDeadLettersPending
        expr: max by (tenant, group, topic) (corelog_share_messages{state="dead_letter_pending"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "group {{ $labels.group }} of tenant {{ $labels.tenant }} cannot store its dead letters from {{ $labels.topic }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogdeadletterspending

      - alert: CorelogRetentionApproachesGroup
        expr: max by (tenant, group, topic) (corelog_group_retention_used_percent) > 75
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "retention will soon delete messages of {{ $labels.topic }} that group {{ $labels.group }} of tenant {{ $labels.tenant }} has not read"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogretentionapproachesgroup

      - alert: CorelogGroupHoldsData
        expr: max by (tenant, group, topic) (corelog_group_held_bytes) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.topic }} keeps expired messages that group {{ $labels.group }} of tenant {{ $labels.tenant }} has not finished"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#coreloggroupholdsdata

      - alert: CorelogMessagesExpired
        expr: >
          max by (tenant, group, topic) (corelog_group_expired_records)
          > (max by (tenant, group, topic) (last_over_time(corelog_group_expired_records[1h] offset 15m))
          or 0 * max by (tenant, group, topic) (corelog_group_expired_records))
        labels: {severity: page}
        annotations:
          summary: "retention deleted messages of {{ $labels.topic }} before group {{ $labels.group }} of tenant {{ $labels.tenant }} processed them"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogmessagesexpired

      - alert: CorelogStoreFailing
        expr: sum by (instance) (rate(corelog_store_request_failures_total[5m])) > 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: requests to the object store are failing"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogstorefailing

      - alert: CorelogUploadLag
        expr: max by (instance) (corelog_remote_upload_lag_seconds) > 900
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: segments have awaited upload for over 15 minutes"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#coreloguploadlag

      - alert: CorelogObjectLost
        expr: >
          sum by (instance) (increase(corelog_remote_read_failures_total{reason="lost"}[10m])) > 0
          or sum by (instance) (increase(corelog_payload_transfers_total{outcome="object_lost"}[10m])) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: an object in the store is missing, truncated or corrupt"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogobjectlost

      - alert: CorelogOrphanedObjects
        expr: sum by (instance) (increase(corelog_orphaned_objects_deleted_total[1h])) > 1000
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: many unreferenced objects were deleted from the store"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogorphanedobjects

      - alert: CorelogScrubErrors
        expr: sum by (instance) (increase(corelog_scrub_errors_total[1h])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: a segment is corrupt or unreadable"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogscruberrors

      - alert: CorelogTransactionHanging
        # No transaction timeout exceeds one hour.
        expr: >
          max by (tenant, topic, partition) (corelog_partition_last_stable_offset < corelog_partition_high_watermark
          and changes(corelog_partition_last_stable_offset[5m]) == 0)
        for: 65m
        labels: {severity: page}
        annotations:
          summary: "a transaction has blocked {{ $labels.topic }}-{{ $labels.partition }} of tenant {{ $labels.tenant }} for over an hour"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogtransactionhanging

      - alert: CorelogTransactionIncomplete
        expr: max by (instance) (corelog_oldest_open_transaction_seconds) > 3900
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: a transaction has not reached all its partitions after its timeout"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogtransactionincomplete

      - alert: CorelogConnectionsAtLimit
        expr: >
          max by (instance) (sum by (instance, core) (corelog_connections)
          / max by (instance, core) (corelog_connections_limit)) > 0.9
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: a core is at or near its connection limit"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogconnectionsatlimit

      - alert: CorelogReplicasMisplaced
        expr: >
          min by (job) (corelog_cluster_misplaced_replicas) > 0
          and min by (job) (delta(corelog_cluster_misplaced_replicas[30m])) >= 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} replicas are not moving to their tenant's pool"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogreplicasmisplaced

      - alert: CorelogRebalancesFrequent
        expr: sum by (instance) (rate(corelog_group_rebalances_started_total[10m])) > 0.1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: groups keep rebalancing"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogrebalancesfrequent

      - alert: CorelogCutoverStalled
        expr: sum by (instance) (rate(corelog_cutover_proposals_total[5m])) > 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: a cutover does not complete, so publishes to the new partitions fail"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcutoverstalled

      - alert: CorelogJournalFailing
        expr: sum by (instance) (rate(corelog_journal_failures_total[5m])) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: writes or flushes of the journal keep failing"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogjournalfailing

      - alert: CorelogCompactionFailing
        expr: sum by (instance) (rate(corelog_compaction_failures_total[30m])) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: compaction keeps failing"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcompactionfailing

      - alert: CorelogCompactionBehind
        expr: sum by (instance) (corelog_compaction_lagging_partitions) > 0
        for: 6h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: tombstones are kept because another replica has not compacted as far"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcompactionbehind

      - alert: CorelogAuthenticationFailing
        expr: sum by (instance, reason) (rate(corelog_authentication_failures_total{reason!="missing"}[5m])) > 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: logins keep failing ({{ $labels.reason }})"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogauthenticationfailing

      - alert: CorelogTokenKeysStale
        expr: sum by (instance) (rate(corelog_jwks_load_failures_total[15m])) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the keys that verify tokens cannot be loaded"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogtokenkeysstale

      - alert: CorelogAuditEntriesDropped
        expr: sum by (instance) (increase(corelog_audit_entries_dropped_total{log="admin"}[1h])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: administrative changes are missing from the audit log"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogauditentriesdropped

      - alert: CorelogPeerHandshakesFailing
        expr: >
          sum by (instance, reason) (rate(corelog_handshake_failures_total{listener="peer", reason!~"closed|timeout"}[5m])) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: connections between brokers are rejected ({{ $labels.reason }})"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogpeerhandshakesfailing

      - alert: CorelogHotKey
        # Set the thresholds to half the rate that `corelog tune calibrate` measures for one key.
        # The maximum over two minutes covers the gap in the measurement after a leader change.
        expr: >
          max by (tenant, topic) (max_over_time(corelog_topic_hot_key_records_per_second[2m])) > 20000
          or max by (tenant, topic) (max_over_time(corelog_topic_hot_key_bytes_per_second[2m])) > 20e6
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "one key of {{ $labels.topic }} of tenant {{ $labels.tenant }} is approaching the capacity of its partition"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#coreloghotkey

  # These rules assume that canaries are scraped by the job "corelog-canary". See docs/canary.md.
  - name: corelog-canary
    rules:
      - alert: CorelogCanaryLoss
        # increase() would miss a loss that a restarted canary finds before its first scrape.
        expr: time() - (corelog_canary_last_violation_timestamp_seconds{kind="loss"} > 0) < 3600
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the canary lost an acknowledged message, a result or a commit"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcanaryloss

      - alert: CorelogCanaryDuplicateOrReordering
        expr: time() - (corelog_canary_last_violation_timestamp_seconds{kind!="loss"} > 0) < 3600
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the canary found a violation of kind {{ $labels.kind }} in the log"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcanaryduplicateorreordering

      - alert: CorelogCanaryPublishesFail
        expr: >
          sum by (instance, broker) (rate(corelog_canary_failed_total[3m]))
          > 0.5 * sum by (instance, broker) (rate(corelog_canary_published_total[3m]))
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: most publishes of the canary through broker {{ $labels.broker }} fail"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcanarypublishesfail

      - alert: CorelogCanaryStalled
        expr: >
          max by (instance) (corelog_canary_oldest_pending_seconds) > 120
          or max by (instance) (time() - corelog_canary_last_reconciliation_timestamp_seconds) > 120
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the canary cannot consume, commit or verify its messages"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcanarystalled

      - alert: CorelogCanarySlow
        expr: >
          histogram_quantile(0.9, sum by (instance, broker, le)
          (rate(corelog_canary_latency_seconds_bucket{stage="end_to_end"}[5m]))) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: canary messages through broker {{ $labels.broker }} take over a second"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcanaryslow

      - alert: CorelogCanaryBrokerUncovered
        expr: max by (job, broker) (corelog_canary_broker_covered) == 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "no canary publishes through broker {{ $labels.broker }}"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcanarybrokeruncovered

      - alert: CorelogCanaryDown
        expr: up{job="corelog-canary"} == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the canary {{ $labels.instance }} is not responding"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogcanarydown

  # These rules assume that mirrors are scraped by the job "corelog-mirror". See docs/mirror.md.
  - name: corelog-mirror
    rules:
      - alert: CorelogMirrorBehind
        expr: corelog_mirror_lag_seconds > 60
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the mirror of topic {{ $labels.topic }} is {{ $value }} seconds behind"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogmirrorbehind

      - alert: CorelogMirrorStopped
        expr: up{job="corelog-mirror"} == 0 or time() - corelog_mirror_compared_timestamp_seconds > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "the mirror {{ $labels.instance }} is down or cannot reach a cluster"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogmirrorstopped

      - alert: CorelogMirrorIncomplete
        expr: min_over_time(corelog_mirror_problems[10m]) > 0 or increase(corelog_mirror_skipped_records_total[1h]) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "the mirror {{ $labels.instance }} fails to copy a topic or a group, or has skipped records"
          runbook_url: file:///usr/share/doc/corelog/docs/runbooks.md#corelogmirrorincomplete
