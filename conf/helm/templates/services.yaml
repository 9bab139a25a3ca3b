# The address that clients in the cluster are configured with.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "quorumlog.labels" . | nindent 4 }}
spec:
  selector: {{- include "quorumlog.selector" . | nindent 4 }}
    quorumlog/name-server: "true"
  ports:
    - {name: namesrv, port: 9876, targetPort: namesrv}
---
# The names of the pods, which commands use. They must resolve before a pod is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "quorumlog.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quorumlog.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 40911}
    - {name: http, port: 5557}
{{- range $group := include "quorumlog.groups" . | fromJsonArray }}
{{- range .pods }}
---
# The address at which other nodes reach one pod. It outlives the pod, so a DNS cache cannot hold an
# outdated address. A pod becomes ready only after it has reached its peers.
apiVersion: v1
kind: Service
metadata:
  name: {{ . }}-node
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
    app.kubernetes.io/component: node-address
spec:
  publishNotReadyAddresses: true
  selector: {{- include "quorumlog.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ . }}
  ports:
    - {name: peer, port: 40911}
    - {name: namesrv, port: 9876}
{{- end }}
---
# The group address, unless the group has an external Service.
apiVersion: v1
kind: Service
metadata:
  name: {{ .objectName }}
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
spec:
  selector: {{- include "quorumlog.selector" $ | nindent 4 }}
    app.kubernetes.io/component: data
    quorumlog/group: {{ .name | quote }}
  ports:
    - {name: broker, port: 10911, targetPort: broker}
    - {name: grpc, port: 8081, targetPort: grpc}
    - {name: vip, port: 10909, targetPort: vip}
{{- with .external }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $group.objectName }}-external
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- $type := .type | default "LoadBalancer" }}
  type: {{ $type }}
  {{- if eq $type "LoadBalancer" }}
  # This policy preserves the addresses of clients.
  externalTrafficPolicy: Local
  {{- end }}
  {{- with .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector: {{- include "quorumlog.selector" $ | nindent 4 }}
    app.kubernetes.io/component: data
    quorumlog/group: {{ $group.name | quote }}
  ports:
    {{- range $name, $port := $group.ports }}
    - name: {{ $name }}
      port: {{ $port }}
      targetPort: {{ $name }}
      {{- if eq $type "NodePort" }}
      nodePort: {{ $port }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
