{{- range $group := include "quorumlog.groups" . | fromJsonArray }}
{{- $voters := set (include "quorumlog.selector" $ | fromYaml) "quorumlog/group" .name | toYaml }}
{{- range $role := empty .witness | ternary (list "data") (list "data" "witness") }}
{{- $isData := eq $role "data" }}
{{- $pods := get $.Values $role }}
{{- $node := dict "root" $ "group" $group "role" $role "pods" $pods }}
{{- $isIdle := and $isData $group.recovery }}
{{- $backups := and $isIdle $.Values.backup.claimName }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $group.objectName }}{{ if not $isData }}-witness{{ end }}
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
  annotations:
    quorumlog/peers: {{ $group.podPeers }}
spec:
  {{- if $isData }}
  # Scaling does not change the voters.
  replicas: {{ len $group.dataHosts }}
  {{- else }}
  replicas: 1
  # Kubernetes updates StatefulSets concurrently, which would stop two of the three voters.
  updateStrategy: {type: OnDelete}
  {{- end }}
  serviceName: {{ $.Release.Name }}-nodes
  # A new group forms only when all its pods run.
  podManagementPolicy: Parallel
  minReadySeconds: {{ $.Values.minReadySeconds }}
  selector:
    matchLabels: {{- $voters | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
  template:
    metadata:
      labels: {{- $voters | nindent 8 }}
        app.kubernetes.io/component: {{ $role }}
        quorumlog/name-server: {{ and $isData $group.isNameServer (not $isIdle) | quote }}
        {{- with $pods.labels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $pods.annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorumlog.pod" $node | nindent 6 }}
      {{- if $isIdle }}
      terminationGracePeriodSeconds: 1
      {{- end }}
      affinity:
        {{- with $pods.nodeAffinity }}
        nodeAffinity: {{- toYaml . | nindent 10 }}
        {{- end }}
        podAntiAffinity:
          {{- with $.Values.topologyKey }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ . }}
              labelSelector:
                matchLabels: {{- $voters | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {{- $voters | nindent 20 }}
      containers:
        - {{ include "quorumlog.container" $ | indent 10 | trim }}
          {{- if $isIdle }}
          # The image has no shell. This command keeps the pod running, and opens no data.
          args: {{ include "quorumlog.guardArgs" $node }}
          {{- else }}
          args: [serve, -c, /dev/null]
          {{- include "quorumlog.probes" $node | nindent 10 }}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- include "quorumlog.commonVariables" $ | nindent 12 }}
            {{- include "quorumlog.variables" $node | trim | nindent 12 }}
            {{- with $pods.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: broker, containerPort: 10911}
            - {name: peer, containerPort: 40911}
            - {name: http, containerPort: 5557}
            {{- if $isData }}
            - {name: vip, containerPort: 10909}
            - {name: grpc, containerPort: {{ $group.ports.grpc }}}
            {{- if $group.isNameServer }}
            - {name: namesrv, containerPort: 9876}
            {{- end }}
            {{- end }}
          resources: {{- toYaml $pods.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumlog}
            - {name: secret, mountPath: /run/secrets/quorumlog, readOnly: true}
            {{- if $backups }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- with $pods.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with $pods.containers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: secret
          secret:
            secretName: {{ $.Values.security.secretName | quote }}
            defaultMode: 288 # 0440
        {{- with $backups }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with $pods.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $pods.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $pods.storage }}}
{{- end }}
{{- end }}
