# Checks that the recorded usage adds up: promtool test rules docs/monitoring/usage-test.yaml
rule_files: [usage.yaml]
evaluation_interval: 1m

tests:
  - name: every kind of usage is summed over the brokers
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x30"}
      - {series: 'up{job="corelog", instance="b"}', values: "1x30"}
      - {series: 'corelog_tenant_ingress_records_total{job="corelog", instance="a", tenant="shop"}', values: "0x5 1000x25"}
      - {series: 'corelog_tenant_ingress_bytes_total{job="corelog", instance="a", tenant="shop"}', values: "0x5 2000x25"}
      - {series: 'corelog_tenant_egress_bytes_total{job="corelog", instance="a", tenant="shop"}', values: "0x5 3000x25"}
      - {series: 'corelog_tenant_upload_bytes_total{job="corelog", instance="a", tenant="shop"}', values: "0x5 4000x25"}
      - {series: 'corelog_tenant_download_bytes_total{job="corelog", instance="a", tenant="shop"}', values: "0x5 5000x25"}
      - {series: 'corelog_tenant_cpu_microseconds_total{job="corelog", instance="a", tenant="shop"}', values: "0x5 6000x25"}
      - {series: 'corelog_tenant_ingress_records_total{job="corelog", instance="b", tenant="shop"}', values: "0+1x10 10x20"}
      - {series: 'corelog_tenant_ingress_records_total{job="corelog", instance="b", tenant="idle"}', values: "0x30"}
      - {series: 'corelog_tenant_quota_usage{job="corelog", instance="a", tenant="shop", quota="stored_bytes"}', values: "300x30"}
      - {series: 'corelog_tenant_quota_usage{job="corelog", instance="b", tenant="shop", quota="stored_bytes"}', values: "400x30"}
      - {series: 'corelog_tenant_quota_usage{job="corelog", instance="b", tenant="shop", quota="partitions"}', values: "9x30"}
    promql_expr_test:
      - expr: sum_over_time(tenant:corelog_tenant_ingress_records:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 1010}
          - {labels: '{job="corelog", tenant="idle"}', value: 0}
      - expr: sum_over_time(tenant:corelog_tenant_ingress_bytes:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 2000}
      - expr: sum_over_time(tenant:corelog_tenant_egress_bytes:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 3000}
      - expr: sum_over_time(tenant:corelog_tenant_upload_bytes:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 4000}
      - expr: sum_over_time(tenant:corelog_tenant_download_bytes:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 5000}
      - expr: sum_over_time(tenant:corelog_tenant_cpu_microseconds:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 6000}
      - expr: sum by (job, tenant) (tenant:corelog_tenant_stored_bytes:sum)
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 700}

  - name: a tenant publishes before its first scrape
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x30"}
      - {series: 'corelog_tenant_ingress_records_total{job="corelog", instance="a", tenant="shop"}', values: "_x10 10000x20"}
    promql_expr_test:
      - expr: sum_over_time(tenant:corelog_tenant_ingress_records:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 10000}

  - name: a broker restarts
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x9 0x9 1x10"}
      - {series: 'corelog_tenant_ingress_records_total{job="corelog", instance="a", tenant="shop"}', values: "0 500x8 stale _x9 30x10"}
    promql_expr_test:
      - expr: sum_over_time(tenant:corelog_tenant_ingress_records:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 530}

  - name: scrapes fail while the broker runs
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x9 0x9 1x10"}
      - {series: 'corelog_tenant_ingress_records_total{job="corelog", instance="a", tenant="shop"}', values: "0 500x8 stale _x9 700x10"}
    promql_expr_test:
      - expr: sum_over_time(tenant:corelog_tenant_ingress_records:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 700}

  - name: usage from before Prometheus started does not count
    interval: 1m
    input_series:
      - {series: 'up{job="corelog", instance="a"}', values: "1x30"}
      - {series: 'corelog_tenant_ingress_records_total{job="corelog", instance="a", tenant="shop"}', values: "9000x9 9005x20"}
    promql_expr_test:
      - expr: sum_over_time(tenant:corelog_tenant_ingress_records:increase1m[1h])
        eval_time: 30m
        exp_samples:
          - {labels: '{job="corelog", tenant="shop"}', value: 5}
