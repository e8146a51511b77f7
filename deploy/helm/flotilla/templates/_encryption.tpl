{{/*
A rollout restarts one node and waits until it is ready. So the new node must be able to talk to the old ones. This adds
the step between two secrets, or between none and one, and refuses other changes that would stop the rollout. The next
upgrade after the rollout removes the step. Nodes without a secret or certificates need cluster.allow_plain.
*/}}
{{- define "flotilla.planEncryption" }}
  {{- $plan := .plan }}
  {{- $installed := $plan.installed }}
  {{- $ref := get $plan.refs "cluster.secret" | default dict }}
  {{- $content := get $plan.written (toString $ref.name) | default dict }}
  {{- $wantedText := get $content "cluster-secret" | default (get $plan.secrets.own "cluster-secret" | b64dec) }}
  {{- $wanted := include "flotilla.items" $wantedText | fromJsonArray }}
  {{- $to := "unknown" }}
  {{- if hasKey $plan.settings "cluster.tls.key" }}{{ $to = "certificates" }}
  {{- else if and $ref $wanted }}{{ $to = "a secret" }}
  {{- else if $ref.optional }}{{ $to = "no encryption" }}
  {{- end }}
  {{- $allowsPlain := $plan.allowsPlain }}
  {{- $help := "docs/operations/docker-and-kubernetes.md#change-a-secret" }}
  {{- range $wanted }}
    {{- if lt (len .) 32 }}{{ fail "the secret of the cluster needs at least 32 characters. `openssl rand -hex 32` prints one" }}{{ end }}
  {{- end }}

  {{- if and $installed.replicas (gt (max $installed.replicas .Values.replicas) 1) }}
    {{- $variables := $installed.variables }}
    {{- $variable := $variables.FLOTILLA_CLUSTER__SECRET | default dict }}
    {{- $runningText := $variable.value | default "" }}
    {{- with ($variable.valueFrom).secretKeyRef }}
      {{- $runningText = dig "data" .key "" (lookup "v1" "Secret" $.Release.Namespace .name) | b64dec }}
    {{- end }}
    {{- $running := include "flotilla.items" $runningText | fromJsonArray }}
    {{- $from := "unknown" }}
    {{- if $variables.FLOTILLA_CLUSTER__TLS__KEY }}{{ $from = "certificates" }}
    {{- else if $running }}{{ $from = "a secret" }}
    {{- else if $variable }}{{ $from = "no encryption" }}
    {{- end }}
    {{- $allowedPlain := eq (dig "FLOTILLA_CLUSTER__ALLOW_PLAIN" "value" "" $variables | lower) "true" }}

    {{- if has "unknown" (list $from $to) }}
    {{- else if eq $from "no encryption" }}
      {{- $_ := set $plan "needsPlain" (ne $to $from) }}
    {{- else if ne $from $to }}
      {{- if not (and $allowedPlain $installed.isRolledOut $allowsPlain) }}
        {{- fail (printf "the nodes run with %s, and could not communicate with a new node that uses %s. If you have left out values, add --reuse-values. Otherwise first roll out settings.cluster.allow_plain=true: %s" $from $to $help) }}
      {{- end }}
    {{- else }}
      {{- $_ := set $plan "needsPlain" (and $allowedPlain (not $installed.isRolledOut)) }}
    {{- end }}
    {{- if and $plan.needsPlain (not $allowsPlain) }}
      {{- $_ := set $plan.settings "cluster.allow_plain" "true" }}
      {{- $_ := set $plan "step" "also accept unencrypted peer connections" }}
    {{- end }}

    {{- if and (eq $from "a secret") (eq $to "a secret") }}
      {{- $isShared := false }}
      {{- range $wanted }}{{ $isShared = or $isShared (has . $running) }}{{ end }}
      {{- $isHalfway := and (gt (len $running) 1) (not $installed.isRolledOut) }}
      {{- $canAdd := and (hasKey $content "cluster-secret") (eq (len $wanted) 1) }}
      {{- $both := list }}
      {{- if and $isShared $isHalfway $canAdd }}
        {{- $both = $running }}
      {{- else if $isShared }}
      {{- else if $isHalfway }}
        {{- fail (print "the last change of the secret has not reached all nodes. Wait for: kubectl rollout status statefulset/" (include "flotilla.fullname" .)) }}
      {{- else if $canAdd }}
        {{- $both = append $wanted (first $running) }}
      {{- else }}
        {{- fail (print "the nodes run with another secret, and could not communicate with a node that has the new secret. First give them both, as NEW,OLD: " $help) }}
      {{- end }}
      {{- with $both }}
        {{- $_ := set $content "cluster-secret-next" (first $wanted) }}
        {{- $_ := set $content "cluster-secret" (join "," .) }}
        {{- $_ := set $plan "step" "also accept the old secret" }}
      {{- end }}
    {{- end }}
  {{- end }}

  {{- if and (eq $to "no encryption") (not $allowsPlain) }}
    {{- fail (print "the nodes have no secret, so any pod could join them. Upgrade with --set clusterSecret=$(openssl rand -hex 32). If you trust the network, set settings.cluster.allow_plain=true instead: " $help) }}
  {{- end }}
{{- end }}
