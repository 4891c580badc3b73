{{- $sets := list . (dict "data" true "Values" .Values "Release" .Release "Chart" .Chart "Template" .Template) }}
{{- $shrinks := false }}
{{- range $sets }}
{{- $shrinks = or $shrinks (gt (include "ostraka.installedSize" . | int) (include "ostraka.size" . | int)) }}
{{- end }}
{{- $mayShrink := or $shrinks (empty (include "ostraka.installed" . | fromJson)) -}}
# Removes nodes from the cluster before their pods go. If it fails, Helm changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "ostraka.name" . }}-trim
  annotations:
    helm.sh/hook: pre-rollback{{ if $mayShrink }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ostraka-trim
        app.kubernetes.io/instance: {{ include "ostraka.instance" . }}
    spec:
      restartPolicy: Never
      {{- include "ostraka.commonPod" . | nindent 6 }}
      containers:
        - name: ostraka
          {{- include "ostraka.commonContainer" . | nindent 10 }}
          args:
            - node
            - trim
            {{- range $sets }}
            - {{ include "ostraka.name" . }}={{ include "ostraka.size" . }}
            {{- end }}
            - --timeout=20
            {{- range $shrinks | ternary list $sets }}
            - --if-resolves={{ include "ostraka.name" . }}-{{ include "ostraka.size" . }}.{{ include "ostraka.domain" . }}
            {{- end }}
          env:
            - name: OSTRAKA_ENDPOINTS  # This member stays.
              value: {{ include "ostraka.firstMember" . }}
            {{- include "ostraka.loginVariables" . | trim | nindent 12 }}
            {{- with .Values.joinSecret }}
            - name: OSTRAKA_USER
              valueFrom:
                secretKeyRef:
                  name: {{ . }}
                  key: user
            {{- end }}
          volumeMounts:
            {{- include "ostraka.commonMounts" . | nindent 12 }}
      volumes:
        {{- include "ostraka.commonVolumes" . | nindent 8 }}
