{{/*
Decides once what the objects of a release contain, and stores that as `.plan`. Templates call this first.

`helm upgrade --reuse-values` takes the defaults of the installed chart, not those of this one. It passes them on with
each upgrade. So a value that was added to the chart may be missing, and a path to it needs parentheses: (.Values.push).enabled
*/}}
{{- define "flotilla.plan" }}
  {{- if not (hasKey . "plan") }}
    {{- $extra := list }}
    {{- range .Values.extraEnv }}{{ $extra = append $extra .name }}{{ end }}
    {{- $plan := dict "settings" (dict) "flags" (list) "refs" (dict) "callerRefs" (dict) "written" (dict) "extraVariables" $extra }}
    {{- $_ := set . "plan" $plan }}
    {{- include "flotilla.readInstalled" . }}
    {{- include "flotilla.checkName" . }}
    {{- include "flotilla.planSettings" . }}
    {{- include "flotilla.checkRemoved" . }}
    {{- include "flotilla.planOff" . }}
    {{- include "flotilla.planPaths" . }}
    {{- include "flotilla.checkScaling" . }}
    {{- include "flotilla.planSecrets" . }}
  {{- end }}
{{- end }}

{{/* Sets `.plan.installed` to what runs now. It is empty before the installation, and for `helm template`. */}}
{{- define "flotilla.readInstalled" }}
  {{- $installed := dict }}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "flotilla.fullname" .) }}
    {{- $variables := dict }}
    {{- range .spec.template.spec.containers }}
      {{- if eq .name "flotilla" }}
        {{- range .env }}{{ $_ := set $variables .name . }}{{ end }}
      {{- end }}
    {{- end }}
    {{- $isSeen := eq (int .metadata.generation) (int .status.observedGeneration) }}
    {{- $isRolledOut := and $isSeen (eq (int .status.updatedReplicas) (int .spec.replicas)) }}
    {{- $storage := (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
    {{- $installed = dict "replicas" (int .spec.replicas) "variables" $variables "isRolledOut" $isRolledOut "storage" $storage }}
  {{- end }}
  {{- $_ := set .plan "installed" $installed }}
{{- end }}

{{/* Sets `.plan.programPaths` to the paths that lead to the nodes, beside that of Socket.IO. */}}
{{- define "flotilla.planPaths" }}
  {{- $_ := set .plan "programPaths" ((.Values.program).paths | default list) }}
  {{- if and (has "/" .plan.programPaths) (.Values.workers).enabled (.Values.workers).port }}
    {{- fail "program.paths: the path / already leads to workers.port. Name longer prefixes, such as /api" }}
  {{- end }}
{{- end }}

{{/* Under another name, the nodes would get empty volumes and new secrets, and Helm would delete the old secrets. */}}
{{- define "flotilla.checkName" }}
  {{- if not .plan.installed }}
    {{- range get (lookup "apps/v1" "StatefulSet" .Release.Namespace "") "items" | default list }}
      {{- $hasNodes := eq (dig "metadata" "labels" "app.kubernetes.io/name" "" .) "flotilla" }}
      {{- $isOfRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
      {{- $isOfAlias := eq (dig "metadata" "annotations" "flotilla/chart" "" .) $.Chart.Name }}
      {{- if and $hasNodes $isOfRelease $isOfAlias }}
        {{- fail (printf "a new name would replace the cluster %s with an empty one. Set fullnameOverride=%s, or install another release" .metadata.name .metadata.name) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{/* Kubernetes stops all surplus pods at once. A voter that finds no learner for its vote stays a voter. */}}
{{- define "flotilla.checkScaling" }}
  {{- $wanted := int .Values.replicas }}
  {{- with .plan.installed }}
    {{- $voters := max 3 (int (.variables.FLOTILLA_CLUSTER__BOOTSTRAP_EXPECT).value) }}
    {{- if and (gt $wanted 0) (lt $wanted .replicas) (lt $wanted $voters) }}
      {{- fail (printf "replicas: going from %d to %d nodes would stop voters that no other node can replace, and could break the quorum. Remove one node at a time first: docs/operations/docker-and-kubernetes.md#scale" .replicas $wanted) }}
    {{- end }}
  {{- end }}
{{- end }}
