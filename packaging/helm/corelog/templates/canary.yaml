{{- /* During the bootstrap, the canary could create its topic before all zones have a broker. */}}
{{- if and .Values.canary.enabled (not .Values.bootstrap) }}
{{- $name := print (include "corelog.name" .) "-canary" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "corelog.labels" . | nindent 4 }}
    app.kubernetes.io/component: canary
spec:
  clusterIP: None
  selector:
    {{- include "corelog.selector" . | nindent 4 }}
    app.kubernetes.io/component: canary
  ports:
    - {name: metrics, port: 9464, targetPort: metrics}
---
# A StatefulSet never runs two canaries in one group, and keeps the acknowledgments that are not verified yet.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "corelog.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: 1
  # With OrderedReady, an upgrade could not replace a failing pod.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "corelog.selector" . | nindent 6 }}
      app.kubernetes.io/component: canary
  template:
    metadata:
      labels: {{ include "corelog.podLabels" (list . (dict "app.kubernetes.io/component" "canary")) }}
    spec:
      {{- include "corelog.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "corelog.brokerSelector" . | nindent 20 }}
      containers:
        - name: canary
          {{- include "corelog.container" . | nindent 10 }}
          args:
            - canary
            - --profile=/etc/corelog/admin.toml
            - --state-dir=/var/lib/corelog/canary
            - --metrics-listen=0.0.0.0:9464
            {{- if and .Values.security.enabled .Values.canary.credentialsSecret }}
            - --auth-user=$(CORELOG_USER)
            - --auth-password-file=/etc/corelog/password
            {{- end }}
            {{- with .Values.canary.arguments }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- if and .Values.security.enabled .Values.canary.credentialsSecret }}
          env:
            - name: CORELOG_USER
              valueFrom: {secretKeyRef: {name: {{ .Values.canary.credentialsSecret }}, key: username}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 9464}
          livenessProbe:
            httpGet: {path: /health/live, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson .Values.canary.resources }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/corelog}
            - {name: configuration, mountPath: /etc/corelog, readOnly: true}
      volumes:
        - name: configuration
          projected:
            defaultMode: 0440
            sources: {{- include "corelog.clientFiles" (list . .Values.canary.credentialsSecret) | nindent 14 }}
  volumeClaimTemplates:
    - metadata: {name: state}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: 1Gi}
{{- end }}
