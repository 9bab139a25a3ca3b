{{- $image := .Values.image }}
{{- $repository := required "Set image.repository to your copy of the image" $image.repository }}
{{- range $group := include "quorumlog.groups" . | fromJsonArray }}
{{- $voters := set (include "quorumlog.selector" $ | fromYaml) "quorumlog/group" .name | toYaml }}
{{- range $role := empty .witness | ternary (list "data") (list "data" "witness") }}
{{- $isData := eq $role "data" }}
{{- $pods := get $.Values $role }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $group.objectName }}{{ if not $isData }}-witness{{ end }}
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
  annotations:
    quorumlog/peers: {{ $group.peers }}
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
        quorumlog/name-server: {{ and $isData $group.isNameServer | quote }}
      {{- with $pods.annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with $image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $key, $value := pick $pods "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      affinity:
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
      securityContext: {{- toYaml $.Values.podSecurityContext | nindent 8 }}
      containers:
        - name: quorumlog
          image: "{{ $repository }}:{{ $image.tag | default $.Chart.AppVersion }}"
          imagePullPolicy: {{ $image.pullPolicy }}
          args: [serve, -c, /dev/null]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- if $.Values.security.enabled }}
            - name: QUORUMLOG_CLIENT_CONFIG
              value: /run/secrets/quorumlog/client.conf
            {{- end }}
            {{- $node := dict "root" $ "group" $group "role" $role }}
            {{- include "quorumlog.variables" $node | trim | nindent 12 }}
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
          # Updates and evictions wait for this probe. The threshold is a week, because a restart
          # would not help a pod that waits for its peers.
          startupProbe:
            {{- if $isData }}
            httpGet: {path: "/readyz?for=replica", port: http}
            {{- else }}
            # A witness has no /readyz. It opens this port when it has read its log.
            tcpSocket: {port: broker}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 302400
          # Afterwards, a pod stays in the Service while it responds. With /readyz, a lost majority
          # would empty the Service, and clients would not receive IN_SYNC_REPLICAS_NOT_ENOUGH.
          readinessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 1
            failureThreshold: 2
          # A Service does not close connections. Only a restart frees the clients of a hung pod.
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
            terminationGracePeriodSeconds: 1
          resources: {{- toYaml $pods.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumlog}
            - {name: secret, mountPath: /run/secrets/quorumlog, readOnly: true}
      volumes:
        - name: secret
          secret:
            secretName: {{ $.Values.security.secretName | quote }}
            defaultMode: 288 # 0440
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
