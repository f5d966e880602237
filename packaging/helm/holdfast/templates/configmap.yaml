apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "holdfast.name" . }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
data:
  holdfastd.toml: | {{- include "holdfast.config" . | nindent 4 }}
  membership.sh: | {{- .Files.Get "files/membership.sh" | nindent 4 }}
  # The nodes that pod 0 asks before it founds a cluster. In the pod template, they would make scaling restart every pod.
  peers: |
    {{- range untilStep 1 (int .Values.replicas) 1 }}
    {{ include "holdfast.name" $ }}-{{ . }}.{{ include "holdfast.domain" $ }}:7400
    {{- end }}
