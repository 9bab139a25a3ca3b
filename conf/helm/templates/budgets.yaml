{{- range include "quorumlog.groups" . | fromJsonArray }}
---
# One budget covers the data nodes and the witness.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .objectName }}
  labels: {{- include "quorumlog.labels" $ | nindent 4 }}
spec:
  # maxUnavailable would not count a witness whose pod does not exist.
  minAvailable: {{ sub .voters 1 }}
  selector:
    matchLabels: {{- include "quorumlog.selector" $ | nindent 6 }}
      quorumlog/group: {{ .name | quote }}
{{- end }}
