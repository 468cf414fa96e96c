{{/* The prefix of all names. Its length leaves room for the suffixes of pods and of their revision labels. */}}
{{- define "corelog.name" -}}
{{- ternary .Release.Name (print .Release.Name "-corelog") (contains "corelog" .Release.Name) | trunc 45 | trimSuffix "-" -}}
{{- end }}

{{- define "corelog.selector" -}}
app.kubernetes.io/name: corelog
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "corelog.labels" -}}
{{ include "corelog.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ print .Chart.Name "-" .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "corelog.brokerSelector" -}}
{{ include "corelog.selector" . }}
app.kubernetes.io/component: broker
{{- end }}

{{/* The labels of a pod, as JSON. Takes the root and the labels that distinguish the pod. */}}
{{- define "corelog.podLabels" -}}
{{- $root := first . }}
{{- $labels := include "corelog.selector" $root | fromYaml }}
{{- $version := $root.Values.image.tag | default $root.Chart.AppVersion | splitList "@" | first | trunc 63 | trimAll "-_." }}
{{- $usual := dict "app.kubernetes.io/version" $version "app.kubernetes.io/managed-by" $root.Release.Service }}
{{- merge $labels (last .) $root.Values.podLabels $usual | toJson }}
{{- end }}

{{/* The host of the client Service, and the domain of the brokers' own hosts. */}}
{{- define "corelog.host" -}}
{{ include "corelog.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}
{{- define "corelog.domain" -}}
{{ include "corelog.name" . }}-brokers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* A JSON list of the brokers, ordered by id. The ids stay the same when `brokersPerZone` changes. */}}
{{- define "corelog.brokers" -}}
{{- $brokers := list }}
{{- range $ordinal := until (int .Values.brokersPerZone) }}
{{- range $index, $zone := $.Values.zones }}
{{- $pod := printf "%s-%s-%d" (include "corelog.name" $) (index (list "a" "b" "c") $index) $ordinal }}
{{- $id := add (mul $ordinal (len $.Values.zones)) $index 1 }}
{{- $port := ternary (add $.Values.external.firstNodePort $id -1) 9094 (eq $.Values.external.type "NodePort") }}
{{- $host := print $pod "." (include "corelog.domain" $) }}
{{- $brokers = append $brokers (dict "id" $id "zone" $zone "pod" $pod "host" $host "externalPort" $port) }}
{{- end }}
{{- end }}
{{- toJson $brokers }}
{{- end }}

{{- define "corelog.clusterSecret" -}}
{{ .Values.security.clusterSecret | default (print (include "corelog.name" .) "-cluster") }}
{{- end }}
{{- define "corelog.operatorSecret" -}}
{{ .Values.security.operatorSecret | default (print (include "corelog.name" .) "-operator") }}
{{- end }}
{{- define "corelog.tlsSecret" -}}
{{ .Values.security.tlsSecret | default (print (include "corelog.name" .) "-tls") }}
{{- end }}

{{/* The fields that the pods of the brokers and of the canary share. */}}
{{- define "corelog.pod" -}}
automountServiceAccountToken: false
# Service links would add variables whose names start with CORELOG_.
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {{ toJson .Values.seccompProfile }}
{{- end }}

{{- define "corelog.container" -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The files that a client needs, as sources of a projected volume. Takes the root and a Secret, or "" for the operator's. */}}
{{- define "corelog.clientFiles" -}}
{{- $credentials := last . }}
{{- with first . -}}
- configMap: {name: {{ include "corelog.name" . }}}
{{- if .Values.security.enabled }}
- secret:
    name: {{ $credentials | default (include "corelog.operatorSecret" .) }}
    items: [{key: password, path: password}]
- secret:
    name: {{ include "corelog.tlsSecret" . }}
    items: [{key: ca.crt, path: ca.pem}]
{{- end }}
{{- end }}
{{- end }}

{{/* The settings that all brokers share, as JSON. */}}
{{- define "corelog.settings" -}}
{{- $settings := dict "data_dir" "/var/lib/corelog/data" "cluster_secret_file" "/etc/corelog/cluster-secret" }}
{{- $settings = merge $settings (dict "kafka_listen" "0.0.0.0:9092" "http_listen" "0.0.0.0:8080" "peer_listen" "0.0.0.0:9192") }}
{{- if .Values.security.enabled }}
{{- $settings = merge $settings (dict "authentication" "required" "initial_operator_password_file" "/etc/corelog/password") }}
{{- $settings = merge $settings (dict "tls" "required" "tls_certificate_file" "/etc/corelog/broker.pem" "tls_key_file" "/etc/corelog/broker.key") }}
{{- $settings = merge $settings (dict "peer_tls" "required" "peer_tls_ca_file" "/etc/corelog/ca.pem") }}
{{- else }}
{{- $settings = merge $settings (dict "authentication" "optional" "allow_unauthenticated" true) }}
{{- end }}
{{- if .Values.external.enabled }}
{{- $_ := set $settings "external_kafka_listen" "0.0.0.0:9094" }}
{{- if eq .Values.external.type "LoadBalancer" }}
{{- $_ := set $settings "external_http_advertised_port" 8080 }}
{{- end }}
{{- end }}
{{- with .Values.objectStore }}
{{- $options := list }}
{{- range $key, $value := .options }}
{{- $options = append $options (printf "%s=%v" $key $value) }}
{{- end }}
{{- if .url }}
{{- $settings = merge $settings (dict "object_store_url" .url "object_store_options" (join "," $options)) }}
{{- end }}
{{- if .credentialsSecret }}
{{- $_ := set $settings "object_store_options_file" "/etc/corelog/store-options" }}
{{- end }}
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- $_ := set $settings $key $value }}
{{- end }}
{{- /* The names of the Services, which no broker advertises. Those in `settings` are added. */}}
{{- $hosts := compact (list (get $settings "http_allowed_hosts")) }}
{{- range list (include "corelog.name" .) (print (include "corelog.name" .) "-brokers") }}
{{- $short := print . "." $.Release.Namespace }}
{{- $hosts = concat $hosts (list $short (print $short ".svc") (print $short ".svc." $.Values.clusterDomain)) }}
{{- end }}
{{- $_ := set $settings "http_allowed_hosts" (join "," $hosts) }}
{{- toJson $settings }}
{{- end }}
