{{- $name := include "corelog.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.security.enabled }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "corelog.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
---
# One budget for all zones, because any two brokers may hold a majority of a partition's replicas.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "corelog.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "corelog.brokerSelector" . | nindent 6 }}
{{- range $index, $zone := .Values.zones }}
{{- $letter := index (list "a" "b" "c") $index }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $letter }}
  labels:
    {{- include "corelog.labels" . | nindent 4 }}
    app.kubernetes.io/component: broker
spec:
  serviceName: {{ $name }}-brokers
  replicas: {{ .Values.brokersPerZone }}
  # No broker is ready before a majority of the voters is running.
  podManagementPolicy: Parallel
  # RollingUpdate would restart all three zones at once. packaging/helm/rolling-restart replaces the pods.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      {{- include "corelog.brokerSelector" . | nindent 6 }}
      zone: {{ $letter }}
  template:
    metadata:
      labels: {{ include "corelog.podLabels" (list . (dict "app.kubernetes.io/component" "broker" "zone" $letter)) }}
      annotations:
        {{- $external := pick .Values.external "type" "domain" "firstNodePort" | toJson }}
        checksum/settings: {{ print (include "corelog.settings" .) $external | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "corelog.name" . }}
      {{- include "corelog.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions: [{key: {{ .Values.zoneLabel }}, operator: In, values: [{{ quote $zone }}]}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "corelog.brokerSelector" . | nindent 18 }}
      containers:
        - name: broker
          {{- include "corelog.container" . | nindent 10 }}
          args: [serve, --config, /etc/corelog/$(POD_NAME).toml]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # For `kubectl exec POD -- corelog ...`.
            - {name: CORELOG_PROFILE, value: /etc/corelog/admin.toml}
            {{- if .Values.objectStore.caConfigMap }}
            - {name: SSL_CERT_FILE, value: /etc/corelog/store-ca.pem}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: http, containerPort: 8080}
            - {name: peer, containerPort: 9192}
            {{- if .Values.external.enabled }}
            - {name: external, containerPort: 9094}
            {{- end }}
          # The disruption budget knows only readiness, and the previous broker may still be catching up. The last five minutes
          # of the grace period are for the handover.
          lifecycle:
            preStop:
              exec: {command: [corelog, cluster, wait, --timeout, {{ max 1 (sub .Values.terminationGracePeriodSeconds 300) }}s]}
          # A broker is live while it waits for the quorum or recovers its logs, so it needs no startup probe.
          livenessProbe:
            httpGet: {path: /health/live, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /health/ready, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 4
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/corelog}
            - {name: configuration, mountPath: /etc/corelog, readOnly: true}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: configuration
          projected:
            defaultMode: 0440
            sources:
              {{- include "corelog.clientFiles" (list . "") | nindent 14 }}
              - secret:
                  name: {{ include "corelog.clusterSecret" . }}
                  items: [{key: secret, path: cluster-secret}]
              {{- if .Values.security.enabled }}
              - secret:
                  name: {{ include "corelog.tlsSecret" . }}
                  items: [{key: tls.crt, path: broker.pem}, {key: tls.key, path: broker.key}]
              {{- end }}
              {{- with .Values.objectStore.credentialsSecret }}
              - secret:
                  name: {{ . }}
                  items: [{key: options, path: store-options}]
              {{- end }}
              {{- with .Values.objectStore.caConfigMap }}
              - configMap:
                  name: {{ . }}
                  items: [{key: ca.crt, path: store-ca.pem}]
              {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
{{- end }}
{{- end }}
