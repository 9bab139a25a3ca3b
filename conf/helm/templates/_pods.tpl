{{/* The fields that all pods have. Arguments: root, and the values of the pods. */}}
{{- define "quorumlog.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .root.Values.podSecurityContext | nindent 2 }}
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- $fields := pick .pods "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName"
  "topologySpreadConstraints" "initContainers" }}
{{- range $key, $value := $fields }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers of the image have. */}}
{{- define "quorumlog.container" -}}
{{- $image := .Values.image }}
{{- $repository := required "Set image.repository to your copy of the image" $image.repository -}}
name: quorumlog
image: "{{ $repository }}:{{ $image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ $image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
The variables that all containers of the image have. Every command fails if the two namespaces
differ. Addresses that followed the pod's namespace would instead give a copy that runs, with the
external address and the backups of the original.
*/}}
{{- define "quorumlog.commonVariables" -}}
- {name: QUORUMLOG_RELEASE_NAMESPACE, value: {{ quote .Release.Namespace }}}
- name: QUORUMLOG_POD_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
{{- if .Values.security.enabled }}
- {name: QUORUMLOG_CLIENT_CONFIG, value: /run/secrets/quorumlog/client.conf}
{{- end }}
{{- end }}

{{/* The variables of a pod that is not a node. Without a login, it proves the cluster secret. */}}
{{- define "quorumlog.toolVariables" -}}
{{ include "quorumlog.commonVariables" . }}
{{- if not .Values.security.enabled }}
- {name: QUORUMLOG_LOCALADMINENABLED, value: "false"}
- {name: QUORUMLOG_CLUSTERSECRETFILE, value: /run/secrets/quorumlog/cluster.secret}
{{- end }}
{{- end }}

{{/* The volume with the login or the cluster secret, for a pod that is not a node. */}}
{{- define "quorumlog.loginVolume" -}}
- name: secret
  secret:
    secretName: {{ .Values.security.secretName | quote }}
    defaultMode: 288 # 0440
    {{- if .Values.security.enabled }}
    items: [{key: client.conf, path: client.conf}, {key: ca.pem, path: ca.pem}]
    {{- else }}
    items: [{key: cluster.secret, path: cluster.secret}]
    {{- end }}
{{- end }}

{{/* The arguments of `quorumlog guard`. Arguments: root, group. */}}
{{- define "quorumlog.guardArgs" -}}
[guard, --broker, "{{ .group.objectName }}.{{ .root.Release.Namespace }}.svc:10911"]
{{- end }}

{{/* The probes and the hook of a running node. Arguments: root, role. */}}
{{- define "quorumlog.probes" -}}
# Updates and evictions wait for this probe. The threshold is a week, because a restart
# would not help a pod that waits for its peers.
startupProbe:
  {{- if eq .role "data" }}
  httpGet: {path: "/readyz?for=replica", port: http}
  {{- else }}
  # A witness has no /readyz. It opens this port when it has read its log.
  tcpSocket: {port: broker}
  {{- end }}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 302400
# Afterwards, a pod leaves the Service only if another pod would serve its clients better. A lost
# majority must not empty the Service, or clients would not receive IN_SYNC_REPLICAS_NOT_ENOUGH.
readinessProbe:
  httpGet: {path: "{{ eq .role "data" | ternary "/readyz?for=response" "/livez" }}", port: http}
  periodSeconds: 1
  timeoutSeconds: 3
  failureThreshold: 3
# A Service does not close connections. Only a restart frees the clients of a hung pod.
livenessProbe:
  httpGet: {path: /livez, port: http}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 5
  terminationGracePeriodSeconds: 1
{{- $canSleep := semverCompare ">=1.30-0" .root.Capabilities.KubeVersion.Version }}
{{- if and $canSleep (eq .role "data") .root.Values.preStopSeconds }}
lifecycle:
  preStop: {sleep: {seconds: {{ .root.Values.preStopSeconds }}}}
{{- end }}
{{- end }}
