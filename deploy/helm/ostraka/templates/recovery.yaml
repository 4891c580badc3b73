{{- with .Values.recover }}
{{- $pods := splitList " " . | compact | uniq -}}
# Has the volumes of the surviving nodes for `ostraka recover`, while all nodes are stopped.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "ostraka.name" $ }}-recovery
spec:
  {{- include "ostraka.commonPod" $ | nindent 2 }}
  terminationGracePeriodSeconds: 1
  containers:
    - name: ostraka
      {{- include "ostraka.commonContainer" $ | nindent 6 }}
      command: [sleep, infinity]
      volumeMounts:
        {{- include "ostraka.commonMounts" $ | nindent 8 }}
        {{- range $pods }}
        - name: {{ . }}
          mountPath: /data/{{ . }}
        {{- end }}
  volumes:
    {{- include "ostraka.commonVolumes" $ | nindent 4 }}
    {{- range $pods }}
    - name: {{ . }}
      persistentVolumeClaim:
        claimName: data-{{ . }}
    {{- end }}
{{- end }}
