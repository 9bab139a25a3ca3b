{{- range $group := include "quorumlog.groups" . | fromJsonArray }}
{{- if gt (int .voters) 1 }}
{{- $pods := merge (deepCopy $.Values.guard) (pick $.Values.data "tolerations") }}
{{- $guard := dict "root" $ "group" $group "role" "guard" "pods" $pods }}
{{- $hasGuard := dig "enabled" true $.Values.guard }}
---
# The budget counts the data nodes, the witness and the guard, and spares one of them.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .objectName }}
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
spec:
  # maxUnavailable would not count a witness whose pod does not exist.
  minAvailable: {{ sub .voters (ternary 0 1 $hasGuard) }}
  # After the eviction of a voter, the unready guard must not hold the rest of the drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ $.Release.Name | quote }}
      quorumlog/group: {{ .name | quote }}
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [quorumlog{{ if $hasGuard }}, quorumlog-guard{{ end }}]
{{- if $hasGuard }}
---
# A node that is cut off stays ready, so that its clients receive a refusal. The guard is ready only
# while every voter is in sync.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .objectName }}-guard
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
spec:
  replicas: 1
  # Two ready guards would let the budget spare two voters.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "quorumlog.toolLabels" $guard | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorumlog.toolLabels" $guard | nindent 8 }}
        {{- with $.Values.guard.labels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations: {{ toJson $.Values.guard.annotations }}
    spec:
      {{- include "quorumlog.pod" $guard | nindent 6 }}
      terminationGracePeriodSeconds: 1
      # The pods of a dead worker count as ready for a while. A guard elsewhere closes at once.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "quorumlog.selector" $ | nindent 20 }}
                    quorumlog/group: {{ .name | quote }}
      containers:
        - {{ include "quorumlog.container" $ | indent 10 | trim }}
          args: {{ include "quorumlog.guardArgs" $guard }}
          readinessProbe:
            tcpSocket: {port: 5558}
            periodSeconds: 1
            failureThreshold: 1
          resources: {{- toYaml $.Values.guard.resources | nindent 12 }}
          env: {{- include "quorumlog.toolVariables" $ | nindent 12 }}
          volumeMounts: [{name: secret, mountPath: /run/secrets/quorumlog, readOnly: true}]
      volumes: {{- include "quorumlog.loginVolume" $ | nindent 8 }}
{{- end }}
{{- end }}
{{- end }}
