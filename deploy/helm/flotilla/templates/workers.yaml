{{- if (.Values.workers).enabled }}
{{- include "flotilla.plan" . }}
{{- $plan := .plan }}
{{- $workers := .Values.workers }}
{{- $image := required "workers.image.repository: name the image of your application" ($workers.image).repository }}
{{- with $workers.image.tag }}{{ $image = print $image ":" (include "flotilla.text" .) }}{{ end }}
{{- $s := ternary "s" "" (hasKey $plan.settings "listen.tls.key") }}
{{- $env := list (dict "name" "FLOTILLA_URL" "value" (printf "ws%s://%s-gateway:%s" $s (include "flotilla.fullname" .) $plan.ports.gateway)) }}
{{- with $plan.ports.push }}
  {{- $env = append $env (dict "name" "FLOTILLA_PUSH_URL" "value" (printf "http%s://%s-push:%s" $s (include "flotilla.fullname" $) .)) }}
{{- end }}
{{- with $workers.standbyEmits }}
  {{- $env = append $env (dict "name" "FLOTILLA_STANDBY_EMITS" "value" .) }}
{{- end }}
{{- $keys := dict }}
{{- range $name, $key := dict "FLOTILLA_KEY" "gateway-key" "FLOTILLA_PUSH_KEY" "push-key" }}
  {{- with get $plan.callerRefs $key }}
    {{- $env = append $env (dict "name" $name "valueFrom" (dict "secretKeyRef" .)) }}
    {{- with dig .name $key "" $plan.written }}{{ $_ := set $keys $key . }}{{ end }}
  {{- end }}
{{- end }}
{{- if not (or (hasKey $plan.callerRefs "gateway-key") $workers.extraEnvFrom (contains `"FLOTILLA_KEY"` (toJson $workers.extraEnv))) }}
  {{- fail "workers.enabled: the chart does not know a key of gateway.keys. Leave that setting out, or set FLOTILLA_KEY in workers.extraEnv" }}
{{- end }}
{{- $volumes := $workers.extraVolumes | default list }}
{{- $mounts := $workers.extraVolumeMounts | default list }}
{{- $startupProbe := dict }}
{{- if ($workers.linkProbe).enabled }}
  {{- $file := "/run/flotilla/ready" }}
  {{- if contains `"FLOTILLA_READY_FILE"` (toJson $workers.extraEnv) }}
    {{- fail "workers.linkProbe: the chart sets FLOTILLA_READY_FILE for this probe. Remove it from workers.extraEnv" }}
  {{- end }}
  {{- /* A volume, because the root may be read-only. */}}
  {{- $volumes = append $volumes (dict "name" "flotilla-ready" "emptyDir" (dict)) }}
  {{- $mounts = append $mounts (dict "name" "flotilla-ready" "mountPath" (dir $file)) }}
  {{- $env = append $env (dict "name" "FLOTILLA_READY_FILE" "value" $file) }}
  {{- /* A startup probe ends at its first success, so pages outlast the nodes. With this threshold, it never restarts a worker. */}}
  {{- $command := $workers.linkProbe.command | default (list "cat" $file) }}
  {{- $startupProbe = dict "exec" (dict "command" $command) "periodSeconds" 2 "timeoutSeconds" 5 "failureThreshold" 100000000 }}
{{- end }}
{{- /* Requests keep arriving until the Ingress controller and each machine have learned that the pod is stopping. */}}
{{- $preStopSeconds := 0 }}
{{- $lifecycle := dict }}
{{- if and $workers.port (ne (toString $workers.strategy) "Recreate") }}
  {{- $preStopSeconds = ternary 5 (int $workers.preStopSeconds) (kindIs "invalid" $workers.preStopSeconds) }}
{{- end }}
{{- with $preStopSeconds }}
  {{- /* Since Kubernetes 1.30, the kubelet can wait by itself, so the image needs no `sleep` command. */}}
  {{- $hasSleep := semverCompare ">=1.30-0" $.Capabilities.KubeVersion.Version }}
  {{- $hook := ternary (dict "sleep" (dict "seconds" .)) (dict "exec" (dict "command" (list "sleep" (toString .)))) $hasSleep }}
  {{- $lifecycle = dict "preStop" $hook }}
{{- end }}
{{- $tls := (.Values.tls).clients | default dict }}
{{- if and $tls.secretName $tls.privateCa }}
  {{- /* Only the CA: the private key stays with the nodes. */}}
  {{- $volumes = append $volumes (dict "name" "flotilla-ca" "secret" (dict "secretName" $tls.secretName "items" (list (dict "key" "ca.crt" "path" "ca.crt")))) }}
  {{- $mounts = append $mounts (dict "name" "flotilla-ca" "mountPath" "/etc/flotilla" "readOnly" true) }}
  {{- $env = append $env (dict "name" "FLOTILLA_TLS_CA" "value" "/etc/flotilla/ca.crt") }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "flotilla.fullname" . }}-workers
  labels:
    {{- include "flotilla.workerLabels" . | nindent 4 }}
spec:
  {{- if not (kindIs "invalid" $workers.replicas) }}
  replicas: {{ $workers.replicas }}
  {{- end }}
  # An old worker stops only when a new one has run for a while. A worker with a wrong key ends before that.
  minReadySeconds: 10
  strategy:
    {{- if eq (toString $workers.strategy) "Recreate" }}
    type: Recreate
    {{- else }}
    rollingUpdate:
      maxUnavailable: 0
    {{- end }}
  selector:
    matchLabels:
      {{- include "flotilla.workerLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "flotilla.workerLabels" . | fromYaml) ($workers.podLabels | default dict) | toYaml | nindent 8 }}
      {{- include "flotilla.podAnnotations" (dict "given" $workers.podAnnotations "secrets" $keys) | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ add ($workers.terminationGracePeriodSeconds | default 30) $preStopSeconds }}
      automountServiceAccountToken: {{ not (empty $workers.serviceAccountName) }}
      enableServiceLinks: false
      {{- include "flotilla.pod" (dict "root" . "values" $workers "user" 1000) | nindent 6 }}
      {{- if ($workers.spread).enabled }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "flotilla.workerLabels" . | nindent 14 }}
          # The pods that a rollout is about to stop do not count.
          matchLabelKeys: [pod-template-hash]
      {{- end }}
      containers:
        - name: worker
          image: {{ quote $image }}
          imagePullPolicy: {{ $workers.image.pullPolicy | default "IfNotPresent" }}
          env:
            {{- include "flotilla.env" (dict "own" $env "extra" $workers.extraEnv) | nindent 12 }}
          securityContext:
            {{- include "flotilla.securityContext" (dict "given" $workers.securityContext "isReadOnly" false) | nindent 12 }}
          {{- $optional := merge (dict "envFrom" $workers.extraEnvFrom "volumeMounts" $mounts "startupProbe" $startupProbe "lifecycle" $lifecycle) (pick $workers "command" "args" "resources" "readinessProbe" "livenessProbe") }}
          {{- with $workers.port }}
          {{- $_ := set $optional "ports" (list (dict "name" "http" "containerPort" (int .))) }}
          {{- $_ := set $optional "readinessProbe" ($workers.readinessProbe | default (dict "tcpSocket" (dict "port" "http"))) }}
          {{- end }}
          {{- range $name, $value := $optional }}
          {{- with $value }}
          {{- dict $name . | toYaml | nindent 10 }}
          {{- end }}
          {{- end }}
      {{- with $volumes }}
      volumes:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- if ($workers.disruptionBudget).enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "flotilla.fullname" . }}-workers
  labels:
    {{- include "flotilla.workerLabels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # Workers that wait for their link must not block the drain of a machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "flotilla.workerLabels" . | nindent 6 }}
{{- end }}
{{- if $workers.port }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.fullname" . }}-workers
  labels:
    {{- include "flotilla.workerLabels" . | nindent 4 }}
spec:
  selector:
    {{- include "flotilla.workerLabels" . | nindent 4 }}
  ports:
    - name: http
      port: 80
      targetPort: http
{{- end }}
{{- end }}
