apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}-nodes
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 7400}
    - {name: metrics, port: 7401}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}-nfs
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.nfs.annotations | nindent 4 }}
spec:
  type: {{ .Values.nfs.type }}
  {{- if ne .Values.nfs.type "ClusterIP" }}
  # Exports admit clients by their address, which forwarding between machines would replace.
  externalTrafficPolicy: Local
  {{- end }}
  # A client that reconnects returns to the node that has its session.
  sessionAffinity: ClientIP
  sessionAffinityConfig:
    clientIP:
      timeoutSeconds: 86400
  selector: {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: nfs, port: 2049}
