{{- if (.Values.dashboards).enabled }}
{{- $dashboards := .Values.dashboards }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.fullname" . }}-dashboards
  {{- with $dashboards.namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels:
    {{- merge (dict) ($dashboards.labels | default (dict "grafana_dashboard" "1")) (include "flotilla.labels" . | fromYaml) | toYaml | nindent 4 }}
  {{- with $dashboards.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  {{- /* These are copies of the files in deploy/grafana, and a test compares them. */}}
  {{- /* Grafana's sidecar writes the files of all charts into one directory, so the names need a prefix. */}}
  {{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
  flotilla-{{ base $path }}: {{ $.Files.Get $path | toRawJson }}
  {{- end }}
{{- end }}
