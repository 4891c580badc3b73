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
