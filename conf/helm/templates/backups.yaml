{{- $backup := .Values.backup }}
{{- if $backup.claimName }}
{{- range $group := include "quorumlog.groups" . | fromJsonArray }}
{{- $pods := pick $.Values.data "tolerations" "serviceAccountName" }}
{{- $job := dict "root" $ "group" $group "role" "backup" "pods" $pods }}
{{- $source := printf "%s-0" .objectName }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .objectName }}-backup
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  suspend: {{ .recovery | default false }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels: {{- include "quorumlog.toolLabels" $job | nindent 8 }}
    spec:
      # Even a finished pod prevents the deletion of the node's claim, so the node could not refill.
      ttlSecondsAfterFinished: 60
      # The retries outlast a restart of the node. They hold the claim too.
      backoffLimit: 4
      template:
        metadata:
          labels: {{- include "quorumlog.toolLabels" $job | nindent 12 }}
            {{- with $backup.labels }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          annotations: {{ toJson $backup.annotations }}
        spec:
          {{- include "quorumlog.pod" $job | nindent 10 }}
          # With Never, a failed pod would hold the claim while its successor waits for the node.
          restartPolicy: OnFailure
          terminationGracePeriodSeconds: 1
          # Only the pods of one worker can share a volume.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {statefulset.kubernetes.io/pod-name: {{ $source }}}
          containers:
            - {{ include "quorumlog.container" $ | indent 14 | trim }}
              args:
                - backup
                - /var/lib/quorumlog/store
                - /backup/{{ .objectName }}
                - --keep={{ $backup.keep }}
                - --broker={{ $source }}.{{ include "quorumlog.domain" $ }}:10911
              resources: {{- toYaml $backup.resources | nindent 16 }}
              env: {{- include "quorumlog.toolVariables" $ | nindent 16 }}
              volumeMounts:
                - {name: data, mountPath: /var/lib/quorumlog, readOnly: true}
                - {name: backup, mountPath: /backup}
                - {name: secret, mountPath: /run/secrets/quorumlog, readOnly: true}
          volumes:
            - {name: data, persistentVolumeClaim: {claimName: data-{{ $source }}}}
            - {name: backup, persistentVolumeClaim: {claimName: {{ quote $backup.claimName }}}}
            {{- include "quorumlog.loginVolume" $ | nindent 12 }}
{{- end }}
{{- end }}
