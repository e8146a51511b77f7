{{- include "flotilla.plan" . }}
{{- $plan := .plan }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "flotilla.fullname" . }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  annotations:
    # The alias in a parent chart. It tells a renamed cluster from a further one.
    flotilla/chart: {{ .Chart.Name | quote }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "flotilla.fullname" . }}-nodes
  # The first node becomes ready only when the others run, too. Updates still restart one node after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "flotilla.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "flotilla.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- include "flotilla.podAnnotations" (dict "given" .Values.podAnnotations "secrets" $plan.written) | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "flotilla.pod" (dict "root" . "values" .Values "user" 10001) | nindent 6 }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        # On different machines, if there are enough.
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "flotilla.labels" . | nindent 14 }}
        {{- end }}
      containers:
        - name: flotilla
          image: {{ print .Values.image.repository ":" (include "flotilla.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- with concat $plan.flags (.Values.args | default list) }}
          args:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            {{- range $name := list "clients" "admin" "nodes" "gateway" "push" }}
            {{- with get $plan.ports $name }}
            - name: {{ $name }}
              containerPort: {{ . }}
            {{- end }}
            {{- end }}
          env:
            {{- $env := list }}
            {{- if not (hasKey $plan.settings "node.name") }}
            {{- $env = append $env (dict "name" "FLOTILLA_NODE__NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name"))) }}
            {{- end }}
            {{- $env = append $env (dict "name" "POD_IP" "valueFrom" (dict "fieldRef" (dict "fieldPath" "status.podIP"))) }}
            {{- range $key, $ref := $plan.refs }}
            {{- $env = append $env (dict "name" (include "flotilla.variable" $key) "valueFrom" (dict "secretKeyRef" $ref)) }}
            {{- end }}
            {{- range $key, $text := $plan.settings }}
            {{- $env = append $env (dict "name" (include "flotilla.variable" $key) "value" $text) }}
            {{- end }}
            {{- include "flotilla.env" (dict "own" $env "extra" .Values.extraEnv) | nindent 12 }}
          # A node with much data answers late. The other two probes begin when this one has succeeded.
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "flotilla.securityContext" (dict "given" .Values.securityContext "isReadOnly" true) | nindent 12 }}
          {{- $volumes := .Values.extraVolumes | default list }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/flotilla
            {{- range $name, $tls := .Values.tls }}
            {{- with $tls.secretName }}
            {{- $volumes = append $volumes (dict "name" (print "tls-" $name) "secret" (dict "secretName" .)) }}
            # A whole directory, because Kubernetes does not renew a file that is mounted with subPath.
            - name: tls-{{ $name }}
              mountPath: /etc/flotilla/tls-{{ $name }}
              readOnly: true
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      {{- with $volumes }}
      volumes:
        {{- toYaml . | nindent 8 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            {{- /* Kubernetes refuses an upgrade that changes the size. */}}
            storage: {{ $plan.installed.storage | default (include "flotilla.text" .Values.storage.size) | quote }}
