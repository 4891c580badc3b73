{{- define "ostraka.instance" -}}
{{ with .Values.fullnameOverride }}{{ tpl . $ }}{{ else }}{{ .Release.Name }}{{ end }}
{{- end }}

{{- /* With `.data`, the names are those of the data nodes. */}}
{{- define "ostraka.name" -}}
{{ include "ostraka.instance" . | trunc (empty .data | ternary 50 45) | trimSuffix "-" }}{{ if .data }}-data{{ end }}
{{- end }}

{{- define "ostraka.labels" -}}
app.kubernetes.io/name: ostraka{{ if .data }}-data{{ end }}
app.kubernetes.io/instance: {{ include "ostraka.instance" . }}
{{- end }}

{{- define "ostraka.clientScheme" -}}
{{ or .Values.tls.clientSecret (include "ostraka.initSecret" .) | empty | ternary "http" "https" }}
{{- end }}

{{- define "ostraka.peerScheme" -}}
{{ or .Values.tls.peerSecret (include "ostraka.initSecret" .) | empty | ternary "http" "https" }}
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
{{ include (first .) (dict "data" true "members" $root "Values" $root.Values "Release" $root.Release "Chart" $root.Chart "Template" $root.Template) }}
{{- end }}
{{- end }}

{{- define "ostraka.size" -}}
{{ empty .data | ternary .Values.replicaCount .Values.dataNodes | int }}
{{- end }}

{{- define "ostraka.firstMember" -}}
{{ include "ostraka.clientScheme" . }}://{{ include "ostraka.name" . }}-0.{{ include "ostraka.domain" . }}:2379
{{- end }}

{{- /* The domain of the nodes: a node's host is its pod's name and this. */}}
{{- define "ostraka.domain" -}}
{{ include "ostraka.hosts" . }}.{{ .Release.Namespace }}.svc
{{- end }}
