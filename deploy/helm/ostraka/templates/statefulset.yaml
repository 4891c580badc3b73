{{- define "ostraka.statefulset" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ostraka.name" . }}
  labels:
    {{- include "ostraka.labels" . | nindent 4 }}
  {{- if not .data }}
  {{- include "ostraka.requireBackupsRolled" . }}
  annotations:
    ostraka/backups: {{ include "ostraka.backups" . | quote }}
  {{- end }}
spec:
  serviceName: {{ include "ostraka.hosts" . }}
  {{- $pods := empty .data | ternary .Values.replicaCount .Values.dataNodes }}
  replicas: {{ $pods }}
  podManagementPolicy: Parallel  # The members of a new cluster wait for each other.
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # A group may have replicas in both sets, so only one of them restarts its pods.
      partition: {{ eq (include "ostraka.rolling" .) (empty .data | ternary "members" "dataNodes") | ternary 0 $pods }}
  selector:
    matchLabels:
      {{- include "ostraka.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ostraka.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- $backups := empty .data | ternary (.Values.backups | default dict) dict }}
      {{- with $backups.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list .Values.topologyKey (dig "zoneKey" "topology.kubernetes.io/zone" .Values.AsMap) | compact | uniq }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "ostraka.labels" $ | nindent 14 }}
        {{- end }}
      affinity:
        podAntiAffinity:  # This also works on machines without a zone, which the rules above ignore.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 50
              podAffinityTerm:
                topologyKey: {{ .Values.topologyKey }}
                labelSelector:
                  matchLabels:
                    {{- include "ostraka.labels" . | nindent 20 }}
      containers:
        - name: ostraka
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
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
            - --join={{ include "ostraka.clientScheme" . }}://{{ include "ostraka.name" .members }}.{{ .Release.Namespace }}.svc:2379
            {{- if .Values.tls.clientSecret }}
            - --join-cacert=/tls/client/ca.crt
            - --join-cert=/tls/client/tls.crt
            - --join-key=/tls/client/tls.key
            {{- end }}
            {{- else }}
            - --initial-cluster={{ include "ostraka.initialCluster" . }}
            - --initial-cluster-state={{ .Values.initialClusterState }}
            - --initial-cluster-token={{ .Release.Namespace }}/{{ .Release.Name }}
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
            {{- /* Helm reads numbers as floats, and would write large ones as 4e+09. */}}
            - {{ printf "--%s=%s" $name (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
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
            {{- if .Values.tls.clientSecret }}
            # For `kubectl exec … -- ostraka`.
            - name: OSTRAKA_ENDPOINTS
              value: https://$(POD_NAME).{{ include "ostraka.domain" . }}:2379
            - name: OSTRAKA_CACERT
              value: /tls/client/ca.crt
            - name: OSTRAKA_CERT
              value: /tls/client/tls.crt
            - name: OSTRAKA_KEY
              value: /tls/client/tls.key
            {{- end }}
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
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
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: tmp  # For backups.
              mountPath: /tmp
            {{- if $backups.claim }}
            - name: backups
              mountPath: /mnt/backups
            {{- end }}
            {{- if .Values.tls.clientSecret }}
            - name: client-tls
              mountPath: /tls/client
              readOnly: true
            {{- end }}
            {{- if .Values.tls.peerSecret }}
            - name: peer-tls
              mountPath: /tls/peer
              readOnly: true
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- with $backups.claim }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ quote . }}
        {{- end }}
        {{- with .Values.tls.clientSecret }}
        - name: client-tls
          secret:
            secretName: {{ . }}
        {{- end }}
        {{- with .Values.tls.peerSecret }}
        - name: peer-tls
          secret:
            secretName: {{ . }}
        {{- end }}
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
{{- include "ostraka.forAllNodes" (list "ostraka.statefulset" .) }}
