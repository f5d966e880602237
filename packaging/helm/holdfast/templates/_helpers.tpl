{{/* The name of the StatefulSet, and the prefix of all others. The labels that Kubernetes derives from it need room. */}}
{{- define "holdfast.name" -}}
{{- $name := contains "holdfast" .Release.Name | ternary .Release.Name (printf "%s-holdfast" .Release.Name) -}}
{{- if gt (len $name) 52 }}{{ fail (printf "the name %s has more than 52 characters: choose a shorter release name" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{/* The DNS domain in which each pod has a stable name. */}}
{{- define "holdfast.domain" -}}
{{ include "holdfast.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "holdfast.labels" -}}
{{ include "holdfast.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* What both containers have in common. */}}
{{- define "holdfast.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
volumeMounts:
  - {name: data, mountPath: /var/lib/holdfast}
  - {name: config, mountPath: /etc/holdfast}
  - {name: run, mountPath: /run/holdfast}
  - {name: tmp, mountPath: /tmp}
{{- end }}

{{/* The metrics port admits only loopback by default, so the kubelet cannot send the request itself. */}}
{{- define "holdfast.probe" -}}
exec:
  command: [curl, --silent, --show-error, --fail-with-body, --noproxy, "*", "http://127.0.0.1:7401/{{ . }}"]
{{- end }}

{{- define "holdfast.config" -}}
data_dir = "/var/lib/holdfast/data"
volumes = ["/var/lib/holdfast/volume-1"]

[network]
listen = "0.0.0.0:7400"

[admin]
socket = "/run/holdfast/holdfastd.sock"

[nfs]
listen = "0.0.0.0:2049"

[metrics]
{{- with .Values.metrics.clients }}
listen = "0.0.0.0:7401"
clients = {{ toJson . }}
{{- end }}

{{ .Values.config }}
{{- end }}
