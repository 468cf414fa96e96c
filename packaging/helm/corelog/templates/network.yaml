{{- $name := include "corelog.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "corelog.labels" . | nindent 4 }}
spec:
  # Brokers with full disks are not ready, but clients must still read and delete topics.
  publishNotReadyAddresses: true
  selector: {{- include "corelog.brokerSelector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: http, port: 8080, targetPort: http}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels:
    {{- include "corelog.labels" . | nindent 4 }}
    app.kubernetes.io/component: broker
spec:
  clusterIP: None
  # Brokers must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "corelog.brokerSelector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: http, port: 8080, targetPort: http}
    - {name: peer, port: 9192, targetPort: peer}
{{- if .Values.external.enabled }}
{{- if not (or .Values.security.enabled (and (eq .Values.external.type "LoadBalancer") .Values.external.loadBalancerSourceRanges)) }}
{{- fail "external.enabled would give everyone operator access; set security.enabled, or use a LoadBalancer with external.loadBalancerSourceRanges" }}
{{- end }}
{{- range include "corelog.brokers" . | fromJsonArray }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .pod }}-external
  labels: {{- include "corelog.labels" $ | nindent 4 }}
  annotations:
    external-dns.alpha.kubernetes.io/hostname: {{ .pod }}.{{ $.Values.external.domain }}
    {{- with $.Values.external.annotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  type: {{ $.Values.external.type }}
  # A broker with a full disk is not ready, but serves reads.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ .pod }}
  {{- if eq $.Values.external.type "NodePort" }}
  ports:
    - {name: kafka, port: 9094, targetPort: external, nodePort: {{ .externalPort }}}
  {{- else }}
  loadBalancerSourceRanges: {{ toJson $.Values.external.loadBalancerSourceRanges }}
  ports:
    - {name: kafka, port: 9094, targetPort: external}
    - {name: http, port: 8080, targetPort: http}
  {{- end }}
{{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "corelog.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "corelog.brokerSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Each core has a peer port of its own.
    - from:
        - podSelector:
            matchLabels: {{- include "corelog.brokerSelector" . | nindent 14 }}
    - ports: [{port: 9092}, {port: 8080}, {port: 9094}]
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels: {{- include "corelog.selector" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
