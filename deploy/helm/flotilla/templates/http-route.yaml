{{- if (.Values.httpRoute).enabled }}
{{- include "flotilla.plan" . }}
{{- $route := .Values.httpRoute }}
{{- if not $route.parentRefs }}{{ fail "httpRoute.parentRefs: name your Gateway, such as [{name: public}]" }}{{ end }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ include "flotilla.fullname" . }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- with $route.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs:
    {{- toYaml $route.parentRefs | nindent 4 }}
  {{- with $route.hostnames }}
  hostnames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - matches:
        - path:
            type: PathPrefix
            value: {{ get .plan.settings "engine.path" | default "/socket.io" | quote }}
      backendRefs:
        - name: {{ include "flotilla.fullname" . }}
          port: {{ include "flotilla.clientPort" . }}
      {{- with $route.rule }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
    {{- with .plan.programPaths }}
    {{- /* Without the fields of `rule`: its retries could run a route twice. */}}
    - matches:
        {{- range . }}
        - path:
            type: PathPrefix
            value: {{ quote . }}
        {{- end }}
      backendRefs:
        - name: {{ include "flotilla.fullname" $ }}
          port: {{ include "flotilla.clientPort" $ }}
    {{- end }}
    {{- if and (.Values.workers).enabled .Values.workers.port }}
    - matches:
        - path:
            type: PathPrefix
            value: /
      backendRefs:
        - name: {{ include "flotilla.fullname" . }}-workers
          port: 80
    {{- end }}
{{- end }}
