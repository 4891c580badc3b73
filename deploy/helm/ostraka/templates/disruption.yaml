# Maintenance of the nodes stops one member or data node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "ostraka.name" . }}
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ include "ostraka.instance" . }}
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [ostraka, ostraka-data]
