{{/* Fills `.plan.settings` with the text of each setting by its key, and notes the applications and their ports. */}}
{{- define "flotilla.planSettings" }}
  {{- $plan := .plan }}
  {{- $settings := $plan.settings }}
  {{- include "flotilla.readSettingsFile" . }}
  {{- $given := deepCopy (.Values.settings | default dict) }}
  {{- /* `settings` overrides the file, except with the two defaults from values.yaml. */}}
  {{- range $key, $default := dict "drain_delay" "5s" "log.format" "json" }}
    {{- if and (hasKey $settings $key) (eq (toString (get $given $key)) $default) }}{{ $_ := unset $given $key }}{{ end }}
  {{- end }}
  {{- include "flotilla.flatten" (dict "plan" $plan "prefix" "" "table" $given) }}
  {{- /* A node has no environment variable for a whole section. The empty table enables recovery, and keeps its other keys. */}}
  {{- with get $settings "recovery" }}
    {{- $_ := unset $settings "recovery" }}
    {{- $_ := set $plan "flags" (append $plan.flags (print "--set=recovery=" (ternary "{}" . (eq . "true")))) }}
  {{- end }}

  {{- $apps := regexFindAll "[a-z-]+" (lower (get $settings "apps")) -1 }}
  {{- if and (.Values.workers).enabled (not (has "gateway" $apps)) }}
    {{- with without $apps "admin" }}
      {{- fail (printf "workers.enabled: workers cannot run alongside %s. Remove it from settings.apps. For the HTTP API, set push.enabled" (join ", " .)) }}
    {{- end }}
    {{- $apps = append $apps "gateway" }}
    {{- $_ := set $settings "apps" (join "," $apps) }}
  {{- end }}
  {{- $_ := set $plan "apps" $apps }}

  {{- /* [::] also works on a machine without IPv6. */}}
  {{- $own := dict
    "listen.address" "[::]:3001"
    "admin.address" "[::]:4001"
    "cluster.address" "[::]:5001"
    "cluster.advertise" "$(POD_IP):5001"
    "cluster.seeds" (print (include "flotilla.fullname" .) "-nodes:5001")
    "cluster.bootstrap_expect" (min (int .Values.voters) (int .Values.replicas | default .Values.voters) | toString) }}
  {{- if has "gateway" $apps }}
    {{- $_ := set $own "gateway.address" "[::]:6001" }}
  {{- end }}
  {{- if or (.Values.push).enabled (has "push" $apps) }}
    {{- $_ := set $own "push.address" "[::]:7001" }}
  {{- end }}
  {{- if has "push" $apps }}
    {{- $_ := set $own "auth.namespaces" "/" }}
  {{- end }}
  {{- if ((.Values.tls).clients).secretName }}
    {{- $_ := set $own "listen.tls.certificate" "/etc/flotilla/tls-clients/tls.crt" }}
    {{- $_ := set $own "listen.tls.key" "/etc/flotilla/tls-clients/tls.key" }}
  {{- end }}
  {{- if ((.Values.tls).nodes).secretName }}
    {{- $_ := set $own "cluster.tls.ca" "/etc/flotilla/tls-nodes/ca.crt" }}
    {{- $_ := set $own "cluster.tls.certificate" "/etc/flotilla/tls-nodes/tls.crt" }}
    {{- $_ := set $own "cluster.tls.key" "/etc/flotilla/tls-nodes/tls.key" }}
  {{- end }}
  {{- $_ := merge $settings $own }}

  {{- $ports := dict }}
  {{- range $name, $section := dict "clients" "listen" "admin" "admin" "nodes" "cluster" "gateway" "gateway" "push" "push" }}
    {{- with get $settings (print $section ".address") }}
      {{- $port := regexFind ":[1-9][0-9]*$" . | trimPrefix ":" }}
      {{- $_ := set $ports $name (required (printf "settings: %s.address needs a fixed port, or leave it to the chart" $section) $port) }}
    {{- end }}
  {{- end }}
  {{- $_ := set $plan "ports" (ternary $ports (omit $ports "gateway") (has "gateway" $apps)) }}
{{- end }}

{{/* YAML reads a bare `off` as false, which a node does not accept as a duration. */}}
{{- define "flotilla.planOff" }}
  {{- $settings := .plan.settings }}
  {{- range $key, $value := pick $settings "cluster.isolation_timeout" "cluster.rebalance_after" }}
    {{- if has $value (list "false" "") }}{{ $_ := set $settings $key "off" }}{{ end }}
  {{- end }}
{{- end }}

{{/* Refuses removed settings and values before a rollout stops a pod. */}}
{{- define "flotilla.checkRemoved" }}
  {{- $given := deepCopy .plan.settings }}
  {{- range .Values.extraEnv }}
    {{- if hasPrefix "FLOTILLA_CLUSTER__" .name }}
      {{- $_ := set $given (trimPrefix "FLOTILLA_" .name | lower | replace "__" ".") (toString .value) }}
    {{- end }}
  {{- end }}
  {{- range .Values.args }}
    {{- $setting := toString . | trimPrefix "--set=" | splitn "=" 2 }}
    {{- if contains "=" (toString .) }}{{ $_ := set $given $setting._0 (index $setting "_1") }}{{ end }}
  {{- end }}
  {{- $rules := list
    (list "compatibility" `` "was removed; delete it")
    (list "cluster.relay_timeout" `` "was removed; delete it")
    (list "cluster.stall_grace" `^0+ *[a-z]*$` "can no longer be 0; delete it")
    (list "cluster.max_feature_level" `^10$` "must be at least 11; first roll out Flotilla 0.2.0 without it") }}
  {{- range $rules }}
    {{- $key := first . }}
    {{- if and (hasKey $given $key) (regexMatch (index . 1) (toString (get $given $key))) }}
      {{- fail (printf "the setting %s %s. In place of --reuse-values, use --reset-then-reuse-values --set settings.%s=null. See the upgrade steps of 0.3.0 in CHANGELOG.md" $key (last .) $key) }}
    {{- end }}
  {{- end }}
{{- end }}

{{/* Adds the settings of a table. Nested tables come last, so that they override the defaults, which have dots. */}}
{{- define "flotilla.flatten" }}
  {{- $plan := .plan }}
  {{- $prefix := .prefix }}
  {{- range $wantsTable := list false true }}
    {{- range $name, $value := $.table }}
      {{- $key := print $prefix $name }}
      {{- $isTable := and (kindIs "map" $value) (not (empty $value)) }}
      {{- $setting := lower $key | replace "__" "." }}
      {{- if ne $isTable $wantsTable }}
      {{- else if kindIs "invalid" $value }}
        {{- $_ := unset $plan.settings $setting }}
      {{- else if regexMatch `^namespaces(\.|$)` $key }}
        {{- /* The name of a namespace does not fit into the name of a variable. */}}
        {{- $_ := set $plan "flags" (append $plan.flags (printf "--set=%s=%s" $key (include "flotilla.text" $value))) }}
      {{- else if $isTable }}
        {{- include "flotilla.flatten" (dict "plan" $plan "prefix" (print $key ".") "table" $value) }}
      {{- else if or (contains "." $setting) (not (kindIs "map" $value)) }}
        {{- if has $setting (list "auth.audience" "auth.issuer") }}
          {{- include "flotilla.checkDigits" (dict "setting" $setting "value" $value) }}
          {{- if kindIs "slice" $value }}
            {{- /* In a list, the node accepts only strings. */}}
            {{- $strings := list }}
            {{- range $value }}{{ $strings = append $strings (include "flotilla.text" .) }}{{ end }}
            {{- $value = $strings }}
          {{- end }}
        {{- end }}
        {{- if eq (toString $value) "false" }}
          {{- /* `recovery: false` also overrides the keys of an earlier [recovery]. */}}
          {{- range keys $plan.settings }}
            {{- if hasPrefix (print $setting ".") . }}{{ $_ := unset $plan.settings . }}{{ end }}
          {{- end }}
        {{- end }}
        {{- $_ := set $plan.settings $setting (include "flotilla.text" $value) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{/*
Refuses an identifier whose digits Helm may have rounded. Helm reads the numbers of a file as floats, which hold
integers below 2^53, and about 15 digits of a fraction. The integers of --set are exact.
*/}}
{{- define "flotilla.checkDigits" }}
  {{- range ternary .value (list .value) (kindIs "slice" .value) }}
    {{- if kindIs "float64" . }}
      {{- $isLongFraction := and (ne . (floor .)) (ge (len (toRawJson .)) 15) }}
      {{- if or $isLongFraction (ge . 9007199254740992.0) (le . -9007199254740992.0) }}
        {{- fail (printf "settings.%s: Helm rounds long numbers, and has read %s. Put the value in quotes, or use --set-string" $.setting (toRawJson .)) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{/* A value as the node reads it from a variable or a flag. */}}
{{- define "flotilla.text" }}
  {{- if kindIs "string" . }}{{ . }}{{ else }}{{ include "flotilla.toml" . }}{{ end }}
{{- end }}

{{/* A value in TOML. Single values are written as JSON, so that large numbers keep all their digits. */}}
{{- define "flotilla.toml" }}
  {{- $items := list }}
  {{- if kindIs "map" . }}
    {{- range $key, $value := . }}
      {{- $items = append $items (printf "%s=%s" (toRawJson $key) (include "flotilla.toml" $value)) }}
    {{- end }}
    {{- printf "{%s}" (join "," $items) }}
  {{- else if kindIs "slice" . }}
    {{- range . }}{{ $items = append $items (include "flotilla.toml" .) }}{{ end }}
    {{- printf "[%s]" (join "," $items) }}
  {{- else }}
    {{- toRawJson . }}
  {{- end }}
{{- end }}

{{/* The variable that sets a key. */}}
{{- define "flotilla.variable" }}FLOTILLA_{{ replace "." "__" . | upper }}{{ end }}

{{/* The items of a list in a variable, as a JSON array. Tables are left out. */}}
{{- define "flotilla.items" }}
  {{- $items := list }}
  {{- range regexReplaceAll `\{[^}]*\}` . "" | trim | trimAll "[]" | splitList "," }}
    {{- $items = append $items (trim . | trimAll `"'`) }}
  {{- end }}
  {{- compact $items | toJson }}
{{- end }}

{{/* The port of the Service for clients. */}}
{{- define "flotilla.clientPort" }}
  {{- (.Values.service).port | default (ternary 80 443 (empty ((.Values.tls).clients).secretName)) }}
{{- end }}
