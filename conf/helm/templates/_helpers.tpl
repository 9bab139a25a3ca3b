{{/* The labels that select all pods of the release. */}}
{{- define "quorumlog.selector" -}}
app.kubernetes.io/name: quorumlog
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorumlog.labels" -}}
{{ include "quorumlog.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The labels of a pod that is not a node. Arguments: root, group, role. */}}
{{- define "quorumlog.toolLabels" -}}
app.kubernetes.io/name: quorumlog-{{ .role }}
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
quorumlog/group: {{ .group.name | quote }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "quorumlog.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/*
The groups as a JSON array, with their defaults, object names and addresses. `peers` has the Service
of each voter. `podPeers` has the names of the pods, and only identifies the voters: the charts of all
versions compare it in an upgrade or a return.
*/}}
{{- define "quorumlog.groups" }}
  {{- $groups := list }}
  {{- $domain := include "quorumlog.domain" . }}
  {{- range $index, $group := deepCopy .Values.groups }}
    {{- $name := printf "%s-%s" $.Release.Name .name | lower | replace "_" "-" }}
    {{- $voters := .voters | default 3 | int }}
    {{- $pods := list }}
    {{- $hosts := list }}
    {{- $peers := list }}
    {{- $podPeers := list }}
    {{- range $id := until $voters }}
      {{- $isWitness := and (not (empty $group.witness)) (eq $id 2) }}
      {{- $pod := printf "%s-%s" $name (ternary "witness-0" (toString $id) $isWitness) }}
      {{- $host := printf "%s-node.%s.svc" $pod $.Release.Namespace }}
      {{- $pods = append $pods $pod }}
      {{- $peers = append $peers (printf "n%d-%s:40911" $id $host) }}
      {{- $podPeers = append $podPeers (printf "n%d-%s.%s:40911" $id $pod $domain) }}
      {{- if not $isWitness }}
        {{- $hosts = append $hosts $host }}
      {{- end }}
    {{- end }}
    {{- $ports := dict "broker" 10911 "grpc" 8081 "namesrv" 9876 }}
    {{- $ports = mergeOverwrite $ports (dig "external" "ports" dict $group) }}
    {{- $_ := set $ports "vip" (sub $ports.broker 2) }}
    {{- if ge $index 2 }}
      {{- $ports = omit $ports "namesrv" }}
    {{- end }}
    {{- $host := dig "external" "host" (printf "%s.%s.svc" $name $.Release.Namespace) $group }}
    {{- $groups = append $groups (merge $group (dict
      "objectName" $name "voters" $voters "dataHosts" $hosts "peers" (join ";" $peers)
      "pods" $pods "podPeers" (join ";" $podPeers)
      "host" $host "ports" $ports "isNameServer" (lt $index 2)
      "recovery" (eq .name $.Values.recovery))) }}
  {{- end }}
  {{- toJson $groups }}
{{- end }}

{{/* The configuration keys that the chart sets. Arguments: root, group, role. */}}
{{- define "quorumlog.keys" }}
{{- $groups := include "quorumlog.groups" .root | fromJsonArray }}
storePathRootDir: /var/lib/quorumlog/store
listenPort: 10911
metricsExporterType: PROM
metricsPromExporterHost: 0.0.0.0
metricsPromExporterPort: 5557
enableDLegerCommitLog: true
brokerName: {{ .group.name | quote }}
dLegerGroup: {{ .group.name | quote }}
dLegerPeers: {{ .group.peers }}
witness: {{ eq .role "witness" }}
# A sidecar proxy makes every client look local. Commands prove the cluster secret, or log in.
localAdminEnabled: false
{{- if .root.Values.security.enabled }}
securityDir: /run/secrets/quorumlog
# A certificate cannot list the IP addresses of future pods.
brokerIP1: $(POD_NAME).{{ include "quorumlog.domain" .root }}
{{- else }}
clusterSecretFile: /run/secrets/quorumlog/cluster.secret
brokerIP1: $(POD_IP)
{{- end }}
{{- if eq .role "witness" }}
dLegerSelfId: n2
{{- else }}
dLegerSelfId: n$(POD_INDEX)
brokerGroupAddress: "{{ .group.host }}:{{ .group.ports.broker }}"
# gRPC routes contain the host of the group address with this port.
grpcServerPort: {{ .group.ports.grpc }}
namesrvListenPort: {{ ternary 9876 0 .group.isNameServer }}
{{- if gt (len $groups) 1 }}
namesrvAddr: {{ concat (index $groups 0).dataHosts (index $groups 1).dataHosts | join ":9876;" }}:9876
{{- end }}
{{- end }}
{{- end }}

{{/* All configuration keys as environment variables. Arguments: root, group, role. */}}
{{- define "quorumlog.variables" }}
{{- $keys := dict }}
{{- range $key, $value := include "quorumlog.keys" . | fromYaml }}
  {{- $_ := set $keys (upper $key) $value }}
{{- end }}
{{- $reserved := keys $keys }}
{{- range $config := list .root.Values.config .group.config }}
  {{- range $key, $value := $config }}
    {{- /* A node rejects two spellings of one key. */}}
    {{- $name := regexReplaceAll "[._]" $key "" | upper }}
    {{- if has $name $reserved }}
      {{- fail (printf "The chart sets %s. Remove the key from config" $key) }}
    {{- end }}
    {{- $_ := set $keys $name $value }}
  {{- end }}
{{- end }}
{{- $hasLogins := dig "AUTHENTICATIONENABLED" .root.Values.security.enabled $keys | toString | lower }}
{{- if not (or (eq $hasLogins "true") (get $keys "CLIENTWHITELIST")) }}
  {{- fail (print "Nothing states who may send and read messages. Set config.clientWhitelist to the "
    "network of your applications' pods, such as 10.244.0.0/16, or to 0.0.0.0/0;::/0 for everybody. "
    "To require logins instead, set security.enabled (docs/guides/kubernetes.md)") }}
{{- end }}
{{- $resources := (get .root.Values .role).resources | default dict }}
{{- $hasSize := or (hasKey $keys "MACHINEMEMORYBYTES") (dig "limits" "memory" "" $resources) }}
{{- if and (not $hasSize) (dig "requests" "memory" "" $resources) }}
- name: QUORUMLOG_MACHINEMEMORYBYTES
  valueFrom: {resourceFieldRef: {resource: requests.memory}}
{{- end }}
{{- range $key, $value := $keys }}
- name: QUORUMLOG_{{ $key }}
  {{- /* Without toJson, a large number would have an exponent. */}}
  value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
{{- end }}
{{- end }}
