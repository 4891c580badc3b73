{{- /* Empty if the members certainly save no backups. */}}
{{- define "ostraka.hasBackups" -}}
{{- $settings := merge (include "ostraka.initSettings" . | fromYaml) (.Values.settings | default dict) }}
{{- if or (.Values.backups).url (.Values.backups).claim (get $settings "backup-dir") (.Values.init).secret }}true{{ end }}
{{- end }}

{{- /* The pod of a member, or with `.data` of a data node. */}}
{{- define "ostraka.pod" -}}
metadata:
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
  annotations:
    ostraka/settings: {{ include "ostraka.initSettings" . | sha256sum | quote }}  # New certificates need no restart.
    {{- range $name, $value := .Values.podAnnotations }}
    {{- if not (kindIs "invalid" $value) }}
    {{ quote $name }}: {{ include "ostraka.text" $value | quote }}
    {{- end }}
    {{- end }}
spec:
  {{- $backups := empty .data | ternary (.Values.backups | default dict) dict }}
  {{- with $backups.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- include "ostraka.commonPod" . | nindent 2 }}
  terminationGracePeriodSeconds: 30
  topologySpreadConstraints:
    {{- range list .Values.topologyKey (dig "zoneKey" "topology.kubernetes.io/zone" .Values.AsMap) | compact | uniq }}
    - maxSkew: 1
      topologyKey: {{ . }}
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "ostraka.labels" $ | nindent 10 }}
    {{- end }}
  affinity:
    podAntiAffinity:  # This also works on machines without a zone, which the rules above ignore.
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 50
          podAffinityTerm:
            topologyKey: {{ .Values.topologyKey }}
            labelSelector:
              matchLabels:
                {{- include "ostraka.labels" . | nindent 16 }}
  containers:
    - name: ostraka
      {{- include "ostraka.commonContainer" . | nindent 6 }}
      args:
        - serve
        - --name=$(POD_NAME)
        - --data-dir=/data/member
        - --listen-client-urls={{ include "ostraka.clientScheme" . }}://0.0.0.0:2379
        - --advertise-client-urls={{ include "ostraka.clientScheme" . }}://$(POD_NAME).{{ include "ostraka.domain" . }}:2379
        - --listen-peer-urls={{ include "ostraka.peerScheme" . }}://0.0.0.0:2380
        - --initial-advertise-peer-urls={{ include "ostraka.peerScheme" . }}://$(POD_NAME).{{ include "ostraka.domain" . }}:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        {{- if .data }}
        {{- /* The Service has no pods during a restore, which may need the capacity of data nodes. */}}
        - --join={{ include "ostraka.clientScheme" . }}://{{ include "ostraka.name" .members }}.{{ .Release.Namespace }}.svc:2379,{{ include "ostraka.firstMember" .members }}
        {{- range $option, $path := include "ostraka.login" . | fromYaml }}
        - --join-{{ $option }}={{ $path }}
        {{- end }}
        {{- else }}
        - --initial-cluster=$(MEMBERS)
        - --initial-cluster-state={{ .Values.initialClusterState }}
        {{- end }}
        {{- if include "ostraka.initSecret" . }}
        - --config-file=/tls/init/ostraka.yaml
        {{- else if not .data }}
        - --initial-cluster-token={{ .Release.Namespace }}/{{ include "ostraka.instance" . }}
        {{- end }}
        {{- with .Values.keyspacePorts }}
        {{- $urls := list }}
        {{- range $keyspace, $port := . }}
        {{- $urls = append $urls (printf "%s=%s://0.0.0.0:%v" $keyspace (include "ostraka.clientScheme" $) $port) }}
        {{- end }}
        - --listen-keyspace-urls={{ join "," $urls }}
        {{- end }}
        {{- if or (include "ostraka.requiresUsers" .) .Values.tls.rootSecret }}
        - --client-cert-auth=true
        {{- end }}
        {{- if .Values.tls.clientSecret }}
        - --cert-file=/tls/client/tls.crt
        - --key-file=/tls/client/tls.key
        - --trusted-ca-file=/tls/client/ca.crt
        {{- end }}
        {{- if .Values.tls.peerSecret }}
        - --peer-cert-file=/tls/peer/tls.crt
        - --peer-key-file=/tls/peer/tls.key
        - --peer-trusted-ca-file=/tls/peer/ca.crt
        - --peer-tls-upgrade=true
        {{- end }}
        {{- if or $backups.url $backups.claim }}
        - {{ printf "--backup-dir=%s" ($backups.url | default "/mnt/backups") | quote }}
        {{- end }}
        {{- range $name, $value := .Values.settings }}
        {{- if not (kindIs "invalid" $value) }}{{/* null unsets a value. */}}
        - {{ printf "--%s=%s" $name (include "ostraka.text" $value) | quote }}
        {{- end }}
        {{- end }}
      {{- with $backups.secret }}
      envFrom:
        - secretRef:
            name: {{ quote . }}
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: OSTRAKA_REJOIN_ID
          valueFrom:
            fieldRef:
              fieldPath: metadata.uid
        {{- /* After `--reuse-values`, a release of an older chart lacks the defaults of newer settings. */}}
        {{- $zoneField := dig "zoneField" "metadata.labels['topology.kubernetes.io/zone']" .Values.AsMap }}
        {{- if and (int .Values.dataNodes) $zoneField }}
        - name: OSTRAKA_ZONE
          valueFrom:
            fieldRef:
              fieldPath: {{ $zoneField }}
        {{- end }}
        {{- if and .data .Values.joinSecret }}
        - name: OSTRAKA_JOIN_USER
          valueFrom:
            secretKeyRef:
              name: {{ .Values.joinSecret }}
              key: user
        {{- end }}
        {{- if not .data }}
        - name: MEMBERS
          valueFrom:
            configMapKeyRef:
              name: {{ include "ostraka.hosts" . }}
              key: {{ include "ostraka.peerScheme" . }}
        {{- /* As variables, since an earlier image would refuse the flags. */}}
        {{- $isAutomatic := and (ne .Values.initialClusterState "new") (ne (toString (.Values.settings).consensus) "pbft") }}
        - name: OSTRAKA_AUTO_JOIN
          value: {{ quote $isAutomatic }}
        {{- $hadBackups := false }}
        {{- $installed := dict }}
        {{- range include "ostraka.installed" . | fromJson | dig "spec" "template" "spec" "containers" list }}
        {{- range .env }}{{ $_ := set $installed .name .value }}{{ end }}
        {{- $hadBackups = or $hadBackups (regexMatch "--(backup-dir|config-file)=" (join " " .args)) }}
        {{- end }}
        {{- /* Only backups that are certainly new, and have no settings of their own, become incremental and keep a week. */}}
        {{- $settings := .Values.settings | default dict }}
        {{- $hasSchedule := or (get $settings "backup-keep") (get $settings "backup-interval") (include "ostraka.initSecret" .) }}
        {{- $isNew := and (not $hadBackups) (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
        {{- $takesDefaults := and $isNew (not $hasSchedule) (include "ostraka.hasBackups" .) }}
        {{- if or $installed.OSTRAKA_DEFAULT_BACKUP_RETENTION $takesDefaults }}
        - name: OSTRAKA_DEFAULT_BACKUP_RETENTION
          value: "7d"
        {{- end }}
        {{- if or $installed.OSTRAKA_DEFAULT_BACKUP_INCREMENTAL $takesDefaults }}
        - name: OSTRAKA_DEFAULT_BACKUP_INCREMENTAL
          value: "true"
        {{- end }}
        {{- /* Only a release that is certainly new limits its history. The settings of `ostraka init` decide for themselves. */}}
        {{- $isFirst := and (not $installed) (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
        {{- $hasRetention := or (hasKey $settings "auto-compaction-retention") (include "ostraka.initSecret" .) }}
        {{- if or $installed.OSTRAKA_DEFAULT_KEEP_HISTORY (and $isFirst .Release.IsInstall (not $hasRetention)) }}
        - name: OSTRAKA_DEFAULT_KEEP_HISTORY
          value: 24h
        {{- end }}
        {{- if or $isAutomatic (include "ostraka.initSecret" .) }}{{/* Otherwise the server's default decides. */}}
        - name: OSTRAKA_AWAIT_RESTORE
          value: {{ quote $isAutomatic }}
        {{- end }}
        {{- /* Pods ask before they restore, unless the release is installed otherwise. */}}
        {{- $restores := kindIs "bool" $backups.autoRestore | ternary (toString $backups.autoRestore) $installed.OSTRAKA_AUTO_RESTORE }}
        {{- if or $restores (not $isAutomatic) }}{{/* Otherwise the settings of `ostraka init` decide. */}}
        - name: OSTRAKA_AUTO_RESTORE
          value: {{ and $isAutomatic (or (include "ostraka.hasBackups" .) (include "ostraka.initSecret" .)) (eq (toString $restores) "true") | empty | not | quote }}
        {{- end }}
        {{- end }}
        {{- if include "ostraka.login" . }}
        # For `kubectl exec … -- ostraka`.
        - name: OSTRAKA_ENDPOINTS
          value: https://$(POD_NAME).{{ include "ostraka.domain" . }}:2379
        {{- include "ostraka.loginVariables" . | trim | nindent 8 }}
        {{- end }}
      ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        - name: metrics
          containerPort: 2381
        {{- range .Values.keyspacePorts }}
        - name: keyspace-{{ . }}
          containerPort: {{ . }}
        {{- end }}
      startupProbe:
        httpGet:
          path: /livez
          port: metrics
        periodSeconds: 2
        failureThreshold: 150
      livenessProbe:
        httpGet:
          path: /livez
          port: metrics
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet:
          path: /readyz
          port: metrics
        periodSeconds: 5
        timeoutSeconds: 5
      volumeMounts:
        - name: data
          mountPath: /data
        {{- include "ostraka.commonMounts" . | nindent 8 }}
        {{- if $backups.claim }}
        - name: backups
          mountPath: /mnt/backups
        {{- end }}
  volumes:
    {{- include "ostraka.commonVolumes" . | nindent 4 }}
    {{- with $backups.claim }}
    - name: backups
      persistentVolumeClaim:
        claimName: {{ quote . }}
    {{- end }}
{{- end }}
