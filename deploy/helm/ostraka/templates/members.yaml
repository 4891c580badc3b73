# The list is not part of the pods' template. So a new replicaCount restarts no member, and a pod that has lost its
# volume gets the current list even during an update.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ostraka.hosts" . }}
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
data:
  # For the hook of the next change.
  replicaCount: {{ int .Values.replicaCount | quote }}
  dataNodes: {{ int .Values.dataNodes | quote }}
  # During the switch to peer TLS, pods need either scheme.
  {{- range $scheme := list "http" "https" }}
  {{- $members := list }}
  {{- range $number := until (int $.Values.replicaCount) }}
  {{- $pod := printf "%s-%d" (include "ostraka.name" $) $number }}
  {{- $members = append $members (printf "%s=%s://%s.%s:2380" $pod $scheme $pod (include "ostraka.domain" $)) }}
  {{- end }}
  {{ $scheme }}: {{ join "," $members | quote }}
  {{- end }}
