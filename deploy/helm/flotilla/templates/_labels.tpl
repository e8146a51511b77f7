{{/* Select the pods of a release. */}}
{{- define "flotilla.labels" -}}
app.kubernetes.io/name: flotilla
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Select the workers of a release. The name differs, so that no selector of the nodes matches them. */}}
{{- define "flotilla.workerLabels" -}}
app.kubernetes.io/name: flotilla-worker
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
