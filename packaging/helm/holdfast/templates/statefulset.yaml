{{- $name := include "holdfast.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # After an outage, no pod is ready until a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "holdfast.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "holdfast.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "holdfast.config" . | sha256sum | quote }}
        kubectl.kubernetes.io/default-container: node
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      # A node needs up to 28 seconds to shut down.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 740
        runAsGroup: 740
        fsGroup: 740
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      # Pods share a machine only if there are fewer machines than pods.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "holdfast.selector" . | nindent 14 }}
      containers:
        - name: node
          {{- include "holdfast.container" . | nindent 10 }}
          command: [bash, /etc/holdfast/membership.sh, start]
          env:
            - {name: SECRET, value: {{ $name }}-membership}
            - {name: INTERVAL_SECONDS, value: {{ quote .Values.membership.intervalSeconds }}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ADVERTISE, value: "$(POD).{{ include "holdfast.domain" . }}:7400"}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: cluster, containerPort: 7400}
            - {name: metrics, containerPort: 7401}
            - {name: nfs, containerPort: 2049}
          # An empty node may wait long for its token. A member is live at once, even while it rebuilds an index.
          startupProbe:
            {{- include "holdfast.probe" "livez" | nindent 12 }}
            periodSeconds: {{ .Values.probes.periodSeconds }}
            timeoutSeconds: {{ .Values.probes.timeoutSeconds }}
            failureThreshold: 360
          livenessProbe:
            {{- include "holdfast.probe" "livez" | nindent 12 }}
            periodSeconds: {{ mul 3 .Values.probes.periodSeconds }}
            timeoutSeconds: {{ .Values.probes.timeoutSeconds }}
            failureThreshold: 4
          readinessProbe:
            {{- include "holdfast.probe" "readyz" | nindent 12 }}
            periodSeconds: {{ .Values.probes.periodSeconds }}
            timeoutSeconds: {{ .Values.probes.timeoutSeconds }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
        - name: inviter
          {{- include "holdfast.container" . | nindent 10 }}
          command: [bash, /etc/holdfast/membership.sh, invite]
          env:
            - {name: SECRET, value: {{ $name }}-membership}
            - {name: INTERVAL_SECONDS, value: {{ quote .Values.membership.intervalSeconds }}}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: run, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
