{{- $brokers := include "corelog.brokers" . | fromJsonArray }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "corelog.name" . }}
  labels: {{- include "corelog.labels" . | nindent 4 }}
data:
  admin.toml: |
    {{- $hosts := list }}
    {{- range $brokers }}{{ $hosts = append $hosts (print .host ":9092") }}{{ end }}
    bootstrap = {{ join "," $hosts | quote }}
    {{- if .Values.security.enabled }}
    ca_file = "/etc/corelog/ca.pem"
    user = "admin"
    password_file = "/etc/corelog/password"
    {{- end }}
  {{- range $broker := $brokers }}
  {{- $seeds := list }}
  {{- range slice $brokers 0 (min 3 (len $brokers)) }}
  {{- if ne .pod $broker.pod }}{{ $seeds = append $seeds (print .host ":9192") }}{{ end }}
  {{- end }}
  {{ .pod }}.toml: |
    broker_id = {{ .id }}
    zone = {{ toJson .zone }}
    advertised_host = {{ quote .host }}
    seed_brokers = {{ join "," $seeds | quote }}
    {{- if and $.Values.bootstrap (eq (int .id) 1) }}
    create_cluster = true
    {{- end }}
    {{- if $.Values.external.enabled }}
    external_advertised_host = "{{ .pod }}.{{ required "external.enabled requires external.domain" $.Values.external.domain }}"
    external_advertised_port = {{ .externalPort }}
    {{- end }}
    {{- range $key, $value := include "corelog.settings" $ | fromJson }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}
  {{- end }}
