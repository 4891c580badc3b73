{{- /* With `.data`, the names are those of the data nodes. */}}
{{- define "ostraka.name" -}}
{{ .Release.Name | trunc (empty .data | ternary 50 45) | trimSuffix "-" }}{{ if .data }}-data{{ end }}
{{- end }}

{{- define "ostraka.labels" -}}
app.kubernetes.io/name: ostraka{{ if .data }}-data{{ end }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "ostraka.clientScheme" -}}
{{ empty .Values.tls.clientSecret | ternary "http" "https" }}
{{- end }}

{{- define "ostraka.peerScheme" -}}
{{ empty .Values.tls.peerSecret | ternary "http" "https" }}
{{- end }}

{{- define "ostraka.hosts" -}}
{{ include "ostraka.name" . }}-{{ empty .data | ternary "members" "nodes" }}
{{- end }}

{{- /* Renders a template for the members, and again for the data nodes. Its argument: (list NAME $). */}}
{{- define "ostraka.forAllNodes" -}}
{{- $root := last . }}
{{- include (first .) $root }}
{{- if int $root.Values.dataNodes }}
---
{{ include (first .) (dict "data" true "members" $root "Values" $root.Values "Release" $root.Release "Chart" $root.Chart) }}
{{- end }}
{{- end }}

{{- /* The StatefulSet whose pods an update restarts. */}}
{{- define "ostraka.rolling" -}}
{{- $rolling := .Values.rolling | default "members" }}
{{- if not (has $rolling (list "members" "dataNodes")) }}
{{- fail (printf "rolling is %v: give members or dataNodes" $rolling) }}
{{- end }}
{{- empty (int .Values.dataNodes) | ternary "members" $rolling }}
{{- end }}

{{- /* The settings of backups that are in use. */}}
{{- define "ostraka.backups" -}}
{{- $given := dict }}
{{- range $name, $value := .Values.backups }}
{{- if $value }}{{ $_ := set $given $name $value }}{{ end }}
{{- end }}
{{- range $name, $value := .Values.settings }}
{{- if hasPrefix "backup-" $name }}{{ $_ := set $given $name $value }}{{ end }}
{{- end }}
{{- toJson $given }}
{{- end }}

{{- /* Only members save backups, and `--reuse-values` keeps the `rolling` of the last upgrade. */}}
{{- define "ostraka.requireBackupsRolled" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ostraka.name" .) }}
{{- if and $running (ne (include "ostraka.rolling" .) "members") }}
{{- if ne (dig "metadata" "annotations" "ostraka/backups" "{}" $running) (include "ostraka.backups" .) }}
{{- fail "rolling is dataNodes, so no member would get the settings of backups: add --set rolling=members" }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The domain of the nodes: a node's host is its pod's name and this. */}}
{{- define "ostraka.domain" -}}
{{ include "ostraka.hosts" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "ostraka.initialCluster" -}}
{{- $members := list }}
{{- range $number := until (int .Values.replicaCount) }}
{{- $pod := printf "%s-%d" (include "ostraka.name" $) $number }}
{{- $members = append $members (printf "%s=%s://%s.%s:2380" $pod (include "ostraka.peerScheme" $) $pod (include "ostraka.domain" $)) }}
{{- end }}
{{- join "," $members }}
{{- end }}
