{{- define "ostraka.statefulset" -}}
{{- include "ostraka.checkGrowth" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ostraka.name" . }}
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
  annotations:  # For the next upgrade.
    ostraka/chart: {{ .Chart.Name }}
    ostraka/init: {{ include "ostraka.initToken" . | quote }}
    ostraka/pods: {{ include "ostraka.pod" . | sha256sum | quote }}
    ostraka/rolling: {{ .Values.rolling | default "" | quote }}
    ostraka/size: {{ include "ostraka.size" . | quote }}
spec:
  serviceName: {{ include "ostraka.hosts" . }}
  {{- $pods := include "ostraka.size" . }}
  replicas: {{ empty .Values.recover | ternary $pods 0 }}
  podManagementPolicy: Parallel  # The members of a new cluster wait for each other.
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # A group may have replicas in both sets, so only one of them restarts its pods.
      partition: {{ eq (include "ostraka.rolling" (.members | default .)) (empty .data | ternary "members" "dataNodes") | ternary 0 $pods }}
  selector:
    matchLabels:
      {{- include "ostraka.labels" . | nindent 6 }}
  template:
    {{- include "ostraka.pod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
{{- end }}
{{- include "ostraka.checkNames" . }}
{{- include "ostraka.checkValues" . }}
{{- include "ostraka.checkSecurity" . }}
{{- include "ostraka.checkIdentity" . }}
{{- include "ostraka.checkOpenness" . }}
{{- include "ostraka.forAllNodes" (list "ostraka.statefulset" .) }}
