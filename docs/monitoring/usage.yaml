# Prometheus recording rules for the usage of each tenant. See docs/metrics.md for the metrics.
#
#   promtool test rules docs/monitoring/usage-test.yaml
#
# Each series that ends in increase1m has the growth of a counter in one minute, so sum_over_time() gives the total of any period.
# Unlike increase(), this does not extrapolate, and counts what a tenant has used before the first scrape of its counter.
#
# A rule takes the difference of two samples. If the counter is new or has restarted, it takes the whole value, unless the broker
# itself is new to Prometheus. The offset of one minute gives a slow scrape the time to finish.

groups:
  - name: corelog-usage
    # The rules add up only at this interval.
    interval: 1m
    rules:
      - record: tenant:corelog_tenant_ingress_records:increase1m
        expr: >
          sum by (job, tenant) (
          (corelog_tenant_ingress_records_total offset 1m - last_over_time(corelog_tenant_ingress_records_total[1h] offset 2m)) >= 0
          or corelog_tenant_ingress_records_total offset 1m and on (job, instance) max_over_time(up[1h] offset 2m) == 1)

      - record: tenant:corelog_tenant_ingress_bytes:increase1m
        expr: >
          sum by (job, tenant) (
          (corelog_tenant_ingress_bytes_total offset 1m - last_over_time(corelog_tenant_ingress_bytes_total[1h] offset 2m)) >= 0
          or corelog_tenant_ingress_bytes_total offset 1m and on (job, instance) max_over_time(up[1h] offset 2m) == 1)

      - record: tenant:corelog_tenant_egress_bytes:increase1m
        expr: >
          sum by (job, tenant) (
          (corelog_tenant_egress_bytes_total offset 1m - last_over_time(corelog_tenant_egress_bytes_total[1h] offset 2m)) >= 0
          or corelog_tenant_egress_bytes_total offset 1m and on (job, instance) max_over_time(up[1h] offset 2m) == 1)

      - record: tenant:corelog_tenant_upload_bytes:increase1m
        expr: >
          sum by (job, tenant) (
          (corelog_tenant_upload_bytes_total offset 1m - last_over_time(corelog_tenant_upload_bytes_total[1h] offset 2m)) >= 0
          or corelog_tenant_upload_bytes_total offset 1m and on (job, instance) max_over_time(up[1h] offset 2m) == 1)

      - record: tenant:corelog_tenant_download_bytes:increase1m
        expr: >
          sum by (job, tenant) (
          (corelog_tenant_download_bytes_total offset 1m - last_over_time(corelog_tenant_download_bytes_total[1h] offset 2m)) >= 0
          or corelog_tenant_download_bytes_total offset 1m and on (job, instance) max_over_time(up[1h] offset 2m) == 1)

      - record: tenant:corelog_tenant_cpu_microseconds:increase1m
        expr: >
          sum by (job, tenant) (
          (corelog_tenant_cpu_microseconds_total offset 1m - last_over_time(corelog_tenant_cpu_microseconds_total[1h] offset 2m)) >= 0
          or corelog_tenant_cpu_microseconds_total offset 1m and on (job, instance) max_over_time(up[1h] offset 2m) == 1)

      - record: tenant:corelog_tenant_stored_bytes:sum
        expr: sum by (job, tenant) (corelog_tenant_quota_usage{quota="stored_bytes"})
