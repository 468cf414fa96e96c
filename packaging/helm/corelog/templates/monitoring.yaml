{{- define "corelog.monitoringMetadata" -}}
labels:
  {{- include "corelog.labels" . | nindent 2 }}
  {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- $name := include "corelog.name" . }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- include "corelog.monitoringMetadata" . | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "corelog.selector" . | nindent 6 }}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [broker, canary]}]
  # The alert rules expect these job names. The name of a pod, unlike its address, survives a restart.
  endpoints:
    - port: http
      relabelings:
        - {action: replace, targetLabel: job, replacement: corelog}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if .Values.security.enabled }}
      {{- $credentials := .Values.monitoring.credentialsSecret | default (include "corelog.operatorSecret" .) }}
      scheme: https
      tlsConfig:
        serverName: {{ include "corelog.host" . }}
        ca: {secret: {name: {{ include "corelog.tlsSecret" . }}, key: ca.crt}}
      basicAuth:
        username: {name: {{ $credentials }}, key: username}
        password: {name: {{ $credentials }}, key: password}
      {{- end }}
    - port: metrics
      relabelings:
        - {action: replace, targetLabel: job, replacement: corelog-canary}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- include "corelog.monitoringMetadata" . | nindent 2 }}
{{- $runbooks := "file:///usr/share/doc/corelog/docs/runbooks.md" }}
{{- $alerts := .Files.Get "files/alerts.yaml" | replace $runbooks (.Values.monitoring.runbookUrl | default $runbooks) | fromYaml }}
{{- $usage := .Files.Get "files/usage.yaml" | fromYaml }}
spec:
  groups: {{- concat $alerts.groups $usage.groups | toYaml | nindent 4 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  {{- include "corelog.monitoringMetadata" . | nindent 2 }}
    grafana_dashboard: "1"
data:
  corelog.json: {{ .Files.Get "files/dashboard.json" | fromJson | toJson | quote }}
{{- end }}
