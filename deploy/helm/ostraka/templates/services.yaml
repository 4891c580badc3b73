{{- define "ostraka.services" -}}
# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ostraka.name" . }}
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
spec:
  ports:
    - name: client
      port: 2379
      targetPort: client
    {{- range .Values.keyspacePorts }}
    - name: keyspace-{{ . }}
      port: {{ . }}
    {{- end }}
  selector:
    {{- include "ostraka.labels" . | nindent 4 }}
---
# Gives each node a host name. The nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ostraka.hosts" . }}
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - name: client
      port: 2379
      targetPort: client
    {{- range .Values.keyspacePorts }}
    - name: keyspace-{{ . }}
      port: {{ . }}
    {{- end }}
    - name: peer
      port: 2380
      targetPort: peer
    - name: metrics
      port: 2381
      targetPort: metrics
  selector:
    {{- include "ostraka.labels" . | nindent 4 }}
{{- end }}
{{- include "ostraka.forAllNodes" (list "ostraka.services" .) }}
