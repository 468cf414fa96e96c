{{- /* Generated values are read back on an upgrade. Like the volumes, they outlast `helm uninstall`. */}}
{{- define "corelog.secret" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  labels: {{- include "corelog.labels" .root | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data: {{ toJson .data }}
{{- end }}

{{- $security := .Values.security }}
{{- if not $security.clusterSecret }}
{{- $name := include "corelog.clusterSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data | default (dict "secret" (randAlphaNum 43 | b64enc)) }}
{{- include "corelog.secret" (dict "root" . "name" $name "data" $data) }}
{{- end }}

{{- if and $security.enabled (not $security.operatorSecret) }}
{{- $name := include "corelog.operatorSecret" . }}
{{- $new := dict "username" (b64enc "admin") "password" (randAlphaNum 32 | b64enc) }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data | default $new }}
{{- include "corelog.secret" (dict "root" . "name" $name "data" $data) }}
{{- end }}

{{- if and $security.enabled (not $security.tlsSecret) }}
{{- /* The CA has a Secret of its own, which no pod mounts. */}}
{{- $name := include "corelog.name" . }}
{{- $ca := (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
{{- if not $ca }}
{{- $new := genCA (print $name "-ca") 3650 }}
{{- $ca = dict "ca.crt" (b64enc $new.Cert) "ca.key" (b64enc $new.Key) }}
{{- end }}
{{- include "corelog.secret" (dict "root" . "name" (print $name "-ca") "data" $ca) }}

{{- $service := print $name "." .Release.Namespace }}
{{- $hosts := list (print "*." (include "corelog.domain" .)) (include "corelog.host" .) $name $service (print $service ".svc") "localhost" }}
{{- with .Values.external.domain }}{{ $hosts = append $hosts (print "*." .) }}{{ end }}
{{- /* The certificate is issued again if the hosts or the CA change, and by the first upgrade in each period of 180 days. */}}
{{- $inputs := print $hosts (get $ca "ca.crt") (div (now | unixEpoch) 15552000) | sha256sum | b64enc }}
{{- $tls := (lookup "v1" "Secret" .Release.Namespace (include "corelog.tlsSecret" .)).data | default dict }}
{{- if ne (get $tls "inputs") $inputs }}
{{- $new := genSignedCert $name nil $hosts 730 (buildCustomCert (get $ca "ca.crt") (get $ca "ca.key")) }}
{{- $tls = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (get $ca "ca.crt") "inputs" $inputs }}
{{- end }}
{{- include "corelog.secret" (dict "root" . "name" (include "corelog.tlsSecret" .) "data" $tls) }}
{{- end }}
