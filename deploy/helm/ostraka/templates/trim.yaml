{{- /* The pod of the Job. `.sets`: the members and the data nodes. `.shrinks`: true if Helm sees that nodes must go. */}}
{{- define "ostraka.trimPod" -}}
metadata:
  labels:
    app.kubernetes.io/name: ostraka-trim
    app.kubernetes.io/instance: {{ include "ostraka.instance" . }}
spec:
  restartPolicy: Never
  {{- include "ostraka.commonPod" . | nindent 2 }}
  containers:
    - name: ostraka
      {{- include "ostraka.commonContainer" . | nindent 6 }}
      # Nodes are removed only before lower numbers are applied. `kubectl apply` starts this Job afterwards, when
      # their pods already stop. The applied numbers are unknown at the first installation, and from an earlier chart.
      command:
        - sh
        - -c
        - |
          if [ -n "$APPLIED_MEMBERS" ] && [ "$APPLIED_MEMBERS" -le {{ int .Values.replicaCount }} ] && [ "$APPLIED_DATA_NODES" -le {{ int .Values.dataNodes }} ]
          then echo "no node is removed: the applied numbers are not higher"
          else exec ostraka "$@"
          fi
        - sh
      args:
        - node
        - trim
        {{- range .sets }}
        - {{ include "ostraka.name" . }}={{ include "ostraka.size" . }}
        {{- end }}
        - --timeout=20
        {{- range .shrinks | ternary list .sets }}
        - --if-resolves={{ include "ostraka.name" . }}-{{ include "ostraka.size" . }}.{{ include "ostraka.domain" . }}
        {{- end }}
      env:
        {{- range $variable, $key := dict "APPLIED_MEMBERS" "replicaCount" "APPLIED_DATA_NODES" "dataNodes" }}
        - name: {{ $variable }}
          valueFrom:
            configMapKeyRef:
              name: {{ include "ostraka.hosts" $ }}
              key: {{ $key }}
              optional: true
        {{- end }}
        - name: OSTRAKA_ENDPOINTS  # This member stays.
          value: {{ include "ostraka.firstMember" . }}
        {{- include "ostraka.loginVariables" . | trim | nindent 8 }}
        {{- with .Values.joinSecret }}
        - name: OSTRAKA_USER
          valueFrom:
            secretKeyRef:
              name: {{ . }}
              key: user
              optional: true
        {{- end }}
      volumeMounts:
        {{- include "ostraka.commonMounts" . | nindent 8 }}
  volumes:
    {{- include "ostraka.commonVolumes" . | nindent 4 }}
{{- end }}

{{- $sets := list . (dict "data" true "Values" .Values "Release" .Release "Chart" .Chart "Template" .Template) }}
{{- $shrinks := false }}
{{- range $sets }}
{{- $shrinks = or $shrinks (gt (include "ostraka.installedSize" . | int) (include "ostraka.size" . | int)) }}
{{- end }}
{{- $seesRelease := include "ostraka.installed" . | fromJson | empty | not }}
{{- $pod := include "ostraka.trimPod" (dict "isHook" true "sets" $sets "shrinks" $shrinks "Values" .Values "Release" .Release "Chart" .Chart "Template" .Template) -}}
# Removes nodes from the cluster before their pods go. If it fails, Helm and Argo CD change nothing.
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A Job can't be changed, and `kubectl apply` does not replace it. */}}
  name: {{ include "ostraka.name" . }}-trim{{ if not $seesRelease }}-{{ sha256sum $pod | trunc 7 }}{{ end }}
  annotations:
    helm.sh/hook: pre-rollback{{ if or $shrinks (not $seesRelease) }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    {{- $pod | nindent 4 }}
