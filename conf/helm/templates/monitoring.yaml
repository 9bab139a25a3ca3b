{{- $monitoring := .Values.monitoring }}
{{- $labels := merge (include "quorumlog.labels" . | fromYaml) $monitoring.labels | toYaml }}
{{- if $monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- $labels | nindent 4 }}
spec:
  # The alert rules expect the job quorumlog.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "quorumlog.selector" . | nindent 6 }}
      {{- if .Values.security.enabled }}
      # A witness cannot verify a login. The leader reports its metrics.
      app.kubernetes.io/component: data
      {{- end }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 15s
      {{- if .Values.security.enabled }}
      {{- $problem := "The metrics need a login. Set monitoring.loginSecretName" }}
      {{- $login := required $problem $monitoring.loginSecretName | quote }}
      scheme: https
      tlsConfig:
        serverName: {{ .Release.Name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ .Values.security.secretName | quote }}, key: ca.pem}
      basicAuth:
        username: {name: {{ $login }}, key: username}
        password: {name: {{ $login }}, key: password}
      {{- end }}
{{- range include "quorumlog.groups" . | fromJsonArray }}
---
# The group address is its own prober, so `up` shows whether it responds.
apiVersion: monitoring.coreos.com/v1
kind: Probe
metadata:
  name: {{ .objectName }}
  labels: {{- $labels | nindent 4 }}
spec:
  jobName: quorumlog-address
  interval: 15s
  prober:
    url: "{{ .host }}:{{ .ports.broker }}"
    path: /probe
  targets:
    staticConfig:
      static: ["{{ .host }}:{{ .ports.broker }}"]
{{- end }}
{{- end }}
{{- with $monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name | quote }}
  labels: {{- $labels | nindent 4 }}
spec: {{- nindent 2 . }}
{{- end }}
{{- with $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-dashboard
  labels: {{- $labels | nindent 4 }}
    grafana_dashboard: "1"
data:
  quorumlog.json: {{ toJson . }}
{{- end }}
