{{/* The name of the StatefulSet, and the start of all other names. A parent chart passes `.Subcharts.flotilla`. */}}
{{- define "flotilla.fullname" -}}
  {{- $name := .Release.Name }}
  {{- with .Values.nameOverride }}{{ $name = print $name "-" . }}{{ end }}
  {{- $name = .Values.fullnameOverride | default $name }}
  {{- /* Kubernetes adds 11 characters for a label of the pods, and creates none if that has more than 63. */}}
  {{- if and (ne $name .Release.Name) (gt (len $name) 52) }}
    {{- fail (printf "the name %s has more than 52 characters. Set a shorter fullnameOverride" $name) }}
  {{- end }}
  {{- $name }}
{{- end }}

{{/* Select the nodes. The instance is the full name, because a parent chart may contain several clusters. */}}
{{- define "flotilla.labels" -}}
app.kubernetes.io/name: flotilla
app.kubernetes.io/instance: {{ include "flotilla.fullname" . }}
{{- end }}

{{/* Select the workers. The name differs, so that no selector of the nodes matches them. */}}
{{- define "flotilla.workerLabels" -}}
app.kubernetes.io/name: flotilla-worker
app.kubernetes.io/instance: {{ include "flotilla.fullname" . }}
{{- end }}
