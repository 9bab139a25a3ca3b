{{- /* Rejects the mistakes that values.schema.json cannot describe. It creates no object. */}}
{{- if not (regexMatch "^[a-z][^.]*$" .Release.Name) }}
  {{- fail "The release name is the name of a Service. Start it with a letter, and use no dot" }}
{{- end }}
{{- if regexMatch ":[^/]*$" .Values.image.repository }}
  {{- fail "image.repository has a tag or a digest. Set image.tag to TAG or TAG@DIGEST instead" }}
{{- end }}
{{- range $role := list "data" "witness" "guard" "backup" }}
  {{- range $label, $_ := (get $.Values $role).labels }}
    {{- if regexMatch `^(quorumlog/|app\.kubernetes\.io/(name|instance|component)$)` $label }}
      {{- fail (printf "The chart sets %s. Remove it from %s.labels" $label $role) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $names := list "" }}
{{- range .Values.groups }}
  {{- $names = append $names .name }}
{{- end }}
{{- if not (has .Values.recovery $names) }}
  {{- fail (printf "recovery names %s. Set it to the name of a group" .Values.recovery) }}
{{- end }}
{{- $claims := list (print .Release.Name "-nodes") }}
{{- range $group := include "quorumlog.groups" . | fromJsonArray }}
  {{- /* The name of a StatefulSet, which can end in -witness, has at most 52 characters. */}}
  {{- if gt (len .objectName) 44 }}
    {{- fail (printf "%s exceeds 44 characters. Shorten the release or group name" .objectName) }}
  {{- end }}
  {{- if and .witness (ne (int .voters) 3) }}
    {{- fail (printf "%s has a witness. Set voters to 3" .name) }}
  {{- end }}
  {{- $own := list .objectName (print .objectName "-witness") (print .objectName "-external") }}
  {{- range .pods }}
    {{- $own = append $own (print . "-node") }}
  {{- end }}
  {{- range .ports }}
    {{- $own = append $own (printf "%s:%v" $group.host .) }}
  {{- end }}
  {{- range $own }}
    {{- if has . $claims }}
      {{- fail (printf "%s is used twice. Give each group its own name and addresses" .) }}
    {{- end }}
    {{- $claims = append $claims . }}
  {{- end }}
  {{- if .external }}
    {{- if not (regexMatch `^([\w.-]+|\[[0-9A-Fa-f:.]+\])$` .host) }}
      {{- fail (printf "%s is not a host. Omit any port, and put IPv6 in brackets" .host) }}
    {{- end }}
    {{- /* The pods also listen on the external gRPC port. */}}
    {{- if has (int .ports.grpc) (list 5557 9876 10909 10910 10911 10912 40911) }}
      {{- fail (printf "The pods already use port %v. Change external.ports.grpc" .ports.grpc) }}
    {{- end }}
    {{- if not (or $.Values.security.enabled $.Values.security.allowInsecureExternal) }}
      {{- fail "external needs security.enabled or security.allowInsecureExternal" }}
    {{- end }}
    {{- range $port, $_ := omit .ports "vip" }}
      {{- if and (eq $group.external.type "NodePort") (not (dig "ports" $port 0 $group.external)) }}
        {{- fail (printf "%s uses node ports. Set external.ports.%s" $group.name $port) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace .objectName }}
  {{- $peers := dig "metadata" "annotations" "quorumlog/peers" .podPeers $installed }}
  {{- if not (hasPrefix $peers .podPeers) }}
    {{- fail (printf "%s cannot lose or replace a voter. Restore voters and witness" .name) }}
  {{- end }}
{{- end }}
