{{- include "flotilla.plan" . }}
{{- range $name, $content := .plan.written }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
# Not stringData: an upgrade could not remove its keys.
data:
  {{- range $key, $value := $content }}
  {{ $key }}: {{ b64enc $value | quote }}
  {{- end }}
{{- end }}
