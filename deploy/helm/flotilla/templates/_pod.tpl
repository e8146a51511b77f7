{{/* What the pods of nodes and of workers have in common. `values` are the values of one of the two. */}}
{{- define "flotilla.pod" }}
  {{- $security := dict "runAsNonRoot" true "runAsUser" .user "runAsGroup" .user "fsGroup" .user "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- $pod := dict "securityContext" (mergeOverwrite $security (.values.podSecurityContext | default dict)) }}
  {{- range $name, $value := pick .values "nodeSelector" "tolerations" "affinity" "priorityClassName" "serviceAccountName" }}
    {{- with $value }}{{ $_ := set $pod $name . }}{{ end }}
  {{- end }}
  {{- with .root.Values.imagePullSecrets }}{{ $_ := set $pod "imagePullSecrets" . }}{{ end }}
  {{- toYaml $pod }}
{{- end }}

{{- define "flotilla.securityContext" }}
  {{- $own := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" .isReadOnly "capabilities" (dict "drop" (list "ALL")) }}
  {{- mergeOverwrite $own (.given | default dict) | toYaml }}
{{- end }}

{{/* Pods read a Secret only when they start. With its checksum in the pod, a change restarts them. */}}
{{- define "flotilla.podAnnotations" }}
  {{- $annotations := .given | default dict | deepCopy }}
  {{- with .secrets }}{{ $_ := set $annotations "checksum/secrets" (toJson . | sha256sum) }}{{ end }}
  {{- with $annotations }}{{ dict "annotations" . | toYaml }}{{ end }}
{{- end }}

{{/* Each variable once, because server-side apply refuses a name that comes twice. */}}
{{- define "flotilla.env" }}
  {{- $extra := .extra | default list }}
  {{- $names := list }}
  {{- range $extra }}{{ $names = append $names .name }}{{ end }}
  {{- $env := list }}
  {{- range .own }}
    {{- if not (has .name $names) }}{{ $env = append $env . }}{{ end }}
  {{- end }}
  {{- $lines := list }}
  {{- range concat $env $extra }}
    {{- $lines = append $lines (printf "- name: %s" .name) }}
    {{- if hasKey . "value" }}{{ $lines = append $lines (printf "  value: %s" (toRawJson .value)) }}{{ end }}
    {{- with .valueFrom }}{{ $lines = append $lines (dict "valueFrom" . | toYaml | indent 2) }}{{ end }}
  {{- end }}
  {{- join "\n" $lines }}
{{- end }}
