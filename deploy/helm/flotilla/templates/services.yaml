{{- include "flotilla.plan" . }}
{{- $service := .Values.service | default dict }}
# For clients, or for the Ingress before them.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.fullname" . }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector:
    {{- include "flotilla.labels" . | nindent 4 }}
  ports:
    - name: clients
      port: {{ include "flotilla.clientPort" . }}
      targetPort: clients
      {{- with $service.appProtocol }}
      appProtocol: {{ quote . }}
      {{- end }}
---
# For the nodes and for Prometheus: its name has the addresses of all nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.fullname" . }}-nodes
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "flotilla.labels" . | nindent 4 }}
  ports:
    - name: nodes
      port: {{ .plan.ports.nodes }}
      targetPort: nodes
    - name: admin
      port: {{ .plan.ports.admin }}
      targetPort: admin
{{- range $name := list "gateway" "push" }}
{{- with get $.plan.ports $name }}
---
# A Service of its own, so that this port stays inside when that for clients is a LoadBalancer.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.fullname" $ }}-{{ $name }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
spec:
  {{- with and (eq $name "gateway") ($.Values.workers | default dict).trafficDistribution }}
  trafficDistribution: {{ quote . }}
  {{- end }}
  selector:
    {{- include "flotilla.labels" $ | nindent 4 }}
  ports:
    - name: {{ $name }}
      port: {{ . }}
      targetPort: {{ $name }}
    {{- if eq $name "gateway" }}
    # A worker passes the clients that reach its own port on to this one.
    - name: clients
      port: {{ $.plan.ports.clients }}
      targetPort: clients
    {{- end }}
{{- end }}
{{- end }}
