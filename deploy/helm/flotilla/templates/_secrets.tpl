{{/*
Takes the secrets out of `.plan.settings`. `.plan.refs` gets the place of each in a Secret, and `.plan.written` the
content of the chart's Secrets.
*/}}
{{- define "flotilla.planSecrets" }}
  {{- $plan := .plan }}
  {{- $settings := $plan.settings }}
  {{- $existing := .Values.existingSecret }}
  {{- include "flotilla.readSecrets" . }}

  {{- $given := dict }}
  {{- if and .Values.clusterSecret (not $existing) }}
    {{- $_ := set $given "cluster.secret" (include "flotilla.text" .Values.clusterSecret) }}
  {{- end }}
  {{- if and .Values.adminToken (not (and $existing (hasKey $plan.secrets.own "admin-token"))) }}
    {{- $_ := set $given "admin.token" (include "flotilla.text" .Values.adminToken) }}
  {{- end }}

  {{- /* A running cluster gets no secret or token by itself: its image may have one, and its scripts may send none. */}}
  {{- /* The Service shows an installation whose StatefulSet was deleted to resize the volumes. */}}
  {{- $service := lookup "v1" "Service" .Release.Namespace (print (include "flotilla.fullname" .) "-nodes") }}
  {{- $isNew := and $plan.secrets.canRead (not $plan.installed) (not $service) }}
  {{- $_ := set $plan "allowsPlain" (eq (get $settings "cluster.allow_plain" | lower) "true") }}
  {{- $hasTokens := and (regexMatch `[/*]` (get $settings "auth.namespaces")) (not (hasKey $settings "auth.jwks")) }}
  {{- $hasSessions := and (regexMatch `\w` (get $settings "session.sources")) (ne (lower (get $settings "session.require_signed")) "false") }}
  {{- $hasWebhook := or (get $settings "webhook.url") (has "FLOTILLA_WEBHOOK__URL" $plan.extraVariables) }}
  {{- $secrets := list
    (dict "setting" "admin.token" "key" "admin-token" "isForNodes" true "isNeeded" (and $isNew (not $existing)))
    (dict "setting" "gateway.keys" "key" "gateway-key" "isForCallers" true "isNeeded" (hasKey $plan.ports "gateway"))
    (dict "setting" "push.keys" "key" "push-key" "isForCallers" true "isNeeded" (hasKey $plan.ports "push"))
    (dict "setting" "auth.secrets" "key" "auth-secret" "isNeeded" $hasTokens)
    (dict "setting" "webhook.secrets" "key" "webhook-secret" "isForCallers" true "isNeeded" $hasWebhook "prefix" "whsec_")
    (dict "setting" "session.secrets" "key" "session-secret" "isNeeded" $hasSessions)
    (dict "setting" "admin_ui.password" "key" "admin-ui-password" "isNeeded" (has "admin" $plan.apps)) }}
  {{- if not (hasKey $settings "cluster.tls.key") }}
    {{- /* With an API server, flotilla.planEncryption refuses a running cluster that has no secret. */}}
    {{- $isNeeded := or $isNew $existing (not (or $plan.secrets.canRead $plan.allowsPlain)) }}
    {{- $secrets = prepend $secrets (dict "setting" "cluster.secret" "key" "cluster-secret" "isForNodes" true "isNeeded" $isNeeded) }}
  {{- else if or (get $given "cluster.secret") (get $settings "cluster.secret") }}
    {{- fail "clusterSecret: certificates for the nodes replace the secret. Remove one of the two" }}
  {{- end }}

  {{- range $secrets }}
    {{- $value := get $settings .setting | default (get $given .setting) }}
    {{- $_ := unset $settings .setting }}
    {{- $variable := include "flotilla.variable" .setting }}
    {{- $isInFile := or (hasKey $settings (print .setting "_file")) (has (print $variable "_FILE") $plan.extraVariables) }}
    {{- $isInArgs := contains (print .setting "=") (join " " $.Values.args) }}
    {{- if not (or $isInFile $isInArgs (has $variable $plan.extraVariables)) }}
      {{- include "flotilla.placeSecret" (set (set . "root" $) "value" $value) }}
    {{- end }}
  {{- end }}
  {{- if not (or $plan.secrets.canRead $existing) }}{{ include "flotilla.checkGivenSecrets" . }}{{ end }}
  {{- include "flotilla.planEncryption" . }}
{{- end }}

{{/* Without an API server and without existingSecret, the values must hold each secret that the nodes need. */}}
{{- define "flotilla.checkGivenSecrets" }}
  {{- $missing := list }}
  {{- $flags := list }}
  {{- range $setting, $ref := .plan.refs }}
    {{- if not (dig $ref.name $ref.key "" $.plan.written) }}
      {{- if not $ref.optional }}{{ $missing = append $missing (print "settings." $setting) }}{{ end }}
      {{- $prefix := ternary "whsec_" "" (eq $ref.key "webhook-secret") }}
      {{- $flags = append $flags (printf "--from-literal=%s=%s$(openssl rand -hex 32)" $ref.key $prefix) }}
    {{- end }}
  {{- end }}
  {{- $problem := printf "without an API server, the chart cannot generate %s" (join ", " $missing) }}
  {{- if and $missing .Values.clusterSecret }}
    {{- fail (print $problem ". `openssl rand -hex 32` prints a value: docs/operations/docker-and-kubernetes.md#secrets") }}
  {{- else if $missing }}
    {{- $name := print (include "flotilla.fullname" .) "-secrets" }}
    {{- $command := printf "kubectl --namespace %s create secret generic %s %s" .Release.Namespace $name (join " " $flags) }}
    {{- $running := "If the nodes are running already, keep their secrets. If they have none, also set settings.cluster.allow_plain=true for the first rollout" }}
    {{- fail (printf "%s. Run this once, and set existingSecret=%s:\n\n  %s\n\n%s: docs/operations/docker-and-kubernetes.md#secrets" $problem $name $command $running) }}
  {{- end }}
{{- end }}

{{/* Sets `.plan.secrets`: the operator's own Secret, and what the chart has written before. */}}
{{- define "flotilla.readSecrets" }}
  {{- $name := include "flotilla.fullname" . }}
  {{- $namespace := .Release.Namespace }}
  {{- $first := lookup "v1" "Secret" $namespace $name }}
  {{- $isByHand := and $first (ne (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $first) .Release.Name) }}
  {{- $isNameFree := not (or $isByHand (eq (toString .Values.existingSecret) $name)) }}
  {{- $ownName := .Values.existingSecret | default $name }}
  {{- $own := dict }}
  {{- if or .Values.existingSecret $isByHand }}
    {{- $own = (lookup "v1" "Secret" $namespace $ownName).data | default dict }}
  {{- end }}
  {{- $before := (lookup "v1" "Secret" $namespace (print $name "-keys")).data | default dict }}
  {{- if $isNameFree }}{{ $before = merge $before ($first.data | default dict) }}{{ end }}
  {{- /* Without an API server, even a list is nothing. A generated secret would then change with each run. */}}
  {{- $canRead := not (empty (lookup "apps/v1" "StatefulSet" $namespace "")) }}
  {{- $_ := set .plan "secrets" (dict "ownName" $ownName "own" $own "before" $before "isNameFree" $isNameFree "canRead" $canRead) }}
{{- end }}

{{/* Chooses the source of one secret: the values, the operator's Secret, the last upgrade, or chance. */}}
{{- define "flotilla.placeSecret" }}
  {{- $plan := .root.plan }}
  {{- $secrets := $plan.secrets }}
  {{- $key := .key }}
  {{- $value := .value }}
  {{- $isOwn := hasKey $secrets.own $key }}
  {{- $mayBeOwn := or $isOwn .root.Values.existingSecret }}
  {{- if and (not $value) (not $mayBeOwn) (or .isNeeded .isForNodes) }}
    {{- $value = get $secrets.before (print $key "-next") | default (get $secrets.before $key) | b64dec }}
    {{- if and (not $value) .isNeeded $secrets.canRead }}{{ $value = print (.prefix | default "") (randAlphaNum 48) }}{{ end }}
  {{- end }}

  {{- $ownRef := dict "name" $secrets.ownName "key" $key }}
  {{- if $value }}
    {{- /* Backends may read the second Secret. It has no secret of the nodes, unless the first name is taken. */}}
    {{- $name := print (include "flotilla.fullname" .root) "-keys" }}
    {{- if and .isForNodes $secrets.isNameFree }}{{ $name = include "flotilla.fullname" .root }}{{ end }}
    {{- $content := get $plan.written $name | default dict }}
    {{- $_ := set $plan.written $name $content }}
    {{- if .isForCallers }}
      {{- /* Nodes accept a list, which may hold hashes. A caller presents the first key that is no hash. */}}
      {{- if $mayBeOwn }}{{ $_ := set $plan.callerRefs $key $ownRef }}{{ end }}
      {{- range include "flotilla.items" $value | fromJsonArray | reverse }}
        {{- if not (hasPrefix "sha256:" .) }}
          {{- $_ := set $content $key . }}
          {{- $_ := set $plan.callerRefs $key (dict "name" $name "key" $key) }}
        {{- end }}
      {{- end }}
      {{- if ne $value (get $content $key) }}{{ $key = print $key "s" }}{{ end }}
    {{- end }}
    {{- $_ := set $content $key $value }}
    {{- $_ := set $plan.refs .setting (dict "name" $name "key" $key) }}
  {{- else if or .isNeeded (and $isOwn .isForNodes) }}
    {{- $_ := set $plan.refs .setting $ownRef }}
    {{- $_ := set $plan.callerRefs $key $ownRef }}
  {{- else if .isForNodes }}
    {{- $_ := set $plan.refs .setting (set $ownRef "optional" true) }}
  {{- end }}
{{- end }}
