{{- if (.Values.ingress).enabled }}
{{- include "flotilla.plan" . }}
{{- $ingress := .Values.ingress }}
{{- $host := required "ingress.host: name the host at which clients connect, such as chat.example.com" $ingress.host }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "flotilla.fullname" . }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- with $ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecretName }}
  tls:
    - hosts: [{{ quote $host }}]
      secretName: {{ quote . }}
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          {{- range prepend .plan.programPaths (get .plan.settings "engine.path" | default "/socket.io") | uniq }}
          - path: {{ quote . }}
            pathType: {{ $ingress.pathType | default "Prefix" }}
            backend:
              service:
                name: {{ include "flotilla.fullname" $ }}
                port:
                  name: clients
          {{- end }}
          {{- if and (.Values.workers).enabled .Values.workers.port }}
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "flotilla.fullname" . }}-workers
                port:
                  name: http
          {{- end }}
{{- end }}
