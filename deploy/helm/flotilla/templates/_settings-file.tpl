{{/*
Adds the settings of `.Values.settingsFile` to `.plan.settings`.

A node accepts more than TOML does (node/src/config/settings_file.rs): a table may appear twice, a whole key such as
`engine.path` may follow another section's table, and booleans may have capitals. So the file is parsed in parts.
*/}}
{{- define "flotilla.readSettingsFile" }}
  {{- $text := .Values.settingsFile | default "" | trimPrefix "\ufeff" | replace "\r\n" "\n" }}
  {{- if regexMatch `^[^=\n#]+\.toml$` $text }}
    {{- fail (printf "settingsFile must be the content of the file, not its path. Pass --set-file settingsFile=%s" $text) }}
  {{- end }}
  {{- $text = regexReplaceAll `(?m)^([^"'#\n]*[=,]\s*)T(?:rue|RUE)\b` $text "${1}true" }}
  {{- $text = regexReplaceAll `(?m)^([^"'#\n]*[=,]\s*)F(?:alse|ALSE)\b` $text "${1}false" }}
  {{- $sections := "admin|admin_ui|auth|cluster|engine|gateway|limits|listen|log|metrics|node|outbox|presence|publish|push|raft|session|socketio|webhook" }}
  {{- $startOfPart := printf `^\s*(\[[^\[]|(%s)\.)` $sections }}

  {{- $part := "" }}
  {{- range $index, $line := splitList "\n" $text }}
    {{- /* Inside a value with several lines, the text so far is not valid, and the part continues. */}}
    {{- if and (regexMatch $startOfPart $line) (not (hasKey (fromToml $part) "Error")) }}
      {{- include "flotilla.addSettingsPart" (dict "plan" $.plan "text" $part) }}
      {{- /* The empty lines give an error its line number in the file. */}}
      {{- $part = repeat $index "\n" }}
    {{- end }}
    {{- $part = print $part $line "\n" }}
  {{- end }}
  {{- include "flotilla.addSettingsPart" (dict "plan" .plan "text" $part) }}

  {{- /* In the project's file, these describe the developer's machine. A pod has its own name, addresses and volume. */}}
  {{- range list "node.name" "data_dir" "listen.address" "admin.address" "gateway.address" "push.address" "cluster.address" "cluster.advertise" "cluster.seeds" "cluster.bootstrap_expect" }}
    {{- $_ := unset $.plan.settings . }}
  {{- end }}
{{- end }}

{{/* Adds the settings of one valid TOML document. */}}
{{- define "flotilla.addSettingsPart" }}
  {{- $table := fromToml .text }}
  {{- with $table.Error }}{{ fail (print "settingsFile: " .) }}{{ end }}
  {{- /* An empty [recovery] enables recovery with its defaults. */}}
  {{- if and (kindIs "map" $table.recovery) (empty $table.recovery) }}{{ $_ := set $table "recovery" true }}{{ end }}
  {{- include "flotilla.flatten" (dict "plan" .plan "prefix" "" "table" $table) }}
{{- end }}
