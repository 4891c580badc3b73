{{- if and (.Values.init).files (not .Values.init.secret) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ostraka.initSecret" . }}
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
data:
  {{- range $name, $text := .Values.init.files }}
  {{ $name }}: {{ b64enc $text | quote }}
  {{- end }}
{{- end }}
