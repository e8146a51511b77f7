{{- if (.Values.prometheusRule).enabled }}
{{- $labels := .Values.prometheusRule.labels | default .Values.serviceMonitor.labels | default dict }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "flotilla.fullname" . }}
  labels:
    {{- merge (dict) $labels (include "flotilla.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  {{- /* Helm reads no file outside of the chart. So this is a copy of deploy/alerts.yml, and a test compares the two. */}}
  {{- .Files.Get "alerts.yml" | replace `job="flotilla"` (printf "job=%q,namespace=%q" .Values.serviceMonitor.job .Release.Namespace) | fromYaml | toYaml | nindent 2 }}
{{- end }}
