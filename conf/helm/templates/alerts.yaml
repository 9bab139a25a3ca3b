{{- /* Alerts on the objects of this release. They use the metrics of kube-state-metrics. */}}
{{- $groups := include "quorumlog.groups" . | fromJsonArray }}
{{- $guarded := list }}
{{- range $groups }}
  {{- if and (gt (int .voters) 1) (dig "enabled" true $.Values.guard) }}
    {{- $guarded = append $guarded . }}
  {{- end }}
{{- end }}
{{- $saved := empty .Values.backup.claimName | ternary list $groups }}
{{- $namespace := .Release.Namespace }}
{{- if and .Values.monitoring.rules (or $guarded $saved) }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}-workloads
  labels: {{- merge (include "quorumlog.labels" . | fromYaml) .Values.monitoring.labels | toYaml | nindent 4 }}
spec:
  groups:
    - name: quorumlog-workloads
      rules:
        {{- range $guarded }}
        {{- $name := print .objectName "-guard" }}
        # The rule also fires if the pod was never created, or if the metric is missing.
        - alert: QuorumlogGuardNotReady
          expr: absent(kube_deployment_status_replicas_available{namespace="{{ $namespace }}",deployment="{{ $name }}"} > 0)
          for: 15m
          labels: {severity: warning, namespace: {{ quote $namespace }}, broker: {{ quote .name }}}
          annotations:
            summary: "{{ $name }} is not ready, so no voter of {{ .name }} can be evicted"
            description: "Read its log and the events of its ReplicaSet. If it is ready, check kube-state-metrics. See docs/guides/kubernetes.md#drain-a-worker."
        {{- end }}
        {{- range $saved }}
        {{- $name := print .objectName "-backup" }}
        {{- $job := printf `{namespace="%s",cronjob="%s"}` $namespace $name }}
        {{- $hours := $.Values.backup.alertAfterHours | default 30 | int }}
        # The rules use the status of the CronJob, because finished jobs are deleted.
        - alert: QuorumlogBackupFailed
          expr: kube_cronjob_status_active{{ $job }} == 0 and (kube_cronjob_status_last_schedule_time{{ $job }} unless kube_cronjob_status_last_successful_time{{ $job }} >= kube_cronjob_status_last_schedule_time{{ $job }})
          for: 5m
          labels: {severity: warning, namespace: {{ quote $namespace }}, broker: {{ quote .name }}}
          annotations:
            summary: "The last backup of {{ .name }} has failed"
            description: "Take a backup now, and read its log. See docs/guides/kubernetes.md#back-up."
        - alert: QuorumlogBackupIsOld
          expr: absent(time() - (kube_cronjob_status_last_successful_time{{ $job }} or kube_cronjob_created{{ $job }}) < {{ $hours }} * 3600)
          for: 1h
          labels: {severity: warning, namespace: {{ quote $namespace }}, broker: {{ quote .name }}}
          annotations:
            summary: "{{ .name }} has no verified backup of the last {{ $hours }} hours"
            description: "Check the CronJob {{ $name }}, the events of its job, and kube-state-metrics."
        {{- end }}
{{- end }}
