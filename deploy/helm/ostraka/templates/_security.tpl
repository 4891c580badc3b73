{{- /* The Secret with the folder `pods` of `ostraka init`; empty without one. */}}
{{- define "ostraka.initSecret" -}}
{{- if (.Values.init).secret }}{{ .Values.init.secret }}
{{- else if (.Values.init).files }}{{ include "ostraka.name" (.members | default .) }}-init
{{- end }}
{{- end }}

{{- define "ostraka.initSettings" -}}
{{ dig "files" "ostraka.yaml" "" (.Values.init | default dict) }}
{{- end }}

{{- /* Identifies the output of `ostraka init`, as far as the chart can see it. */}}
{{- define "ostraka.initToken" -}}
{{ (.Values.init).secret | default (get (include "ostraka.initSettings" . | fromYaml) "initial-cluster-token") }}
{{- end }}

{{- define "ostraka.requiresUsers" -}}
{{- if has (get (.Values.settings | default dict) "require-users" | toString | lower) (list "true" "t" "1") }}true{{ end }}
{{- end }}

{{- /* Refuses values with which no pod would start, or the cluster would be open by mistake. */}}
{{- define "ostraka.checkSecurity" -}}
{{- $init := include "ostraka.initSecret" . }}
{{- $own := printf "%s/%s" .Release.Namespace (include "ostraka.name" .) }}
{{- if ne ((.Values.init).release | default $own) $own }}
{{- fail (printf "the certificates are for %s: use that namespace and name, or run `ostraka init --kubernetes %s`" .Values.init.release $own) }}
{{- else if and (.Values.global).ostrakaInit (not $init) }}
{{- fail (printf "the values of `ostraka init` went to the parent chart, so this cluster would be open to all: put `init` below `%s`, or set %s.init.secret" .Chart.Name .Chart.Name) }}
{{- else if and $init (or .Values.tls.clientSecret .Values.tls.peerSecret .Values.tls.rootSecret) }}
{{- fail "init has all certificates: leave tls out" }}
{{- else if and (or (include "ostraka.requiresUsers" .) .Values.tls.rootSecret) (not (or $init .Values.tls.clientSecret)) }}
{{- fail "root logs in with a certificate: use `ostraka init --kubernetes`, or set tls.clientSecret and tls.rootSecret" }}
{{- end }}
{{- end }}

{{- /* Refuses a cluster with a port that needs no certificate, unless `open` asks for it, or it is installed so. */}}
{{- define "ostraka.checkOpenness" -}}
{{- $isClosed := or (include "ostraka.initSecret" .) (and .Values.tls.clientSecret .Values.tls.peerSecret) }}
{{- $wasOpen := false }}
{{- range include "ostraka.installed" . | fromJson | dig "spec" "template" "spec" "containers" list }}
{{- $flags := join " " .args }}
{{- $wasOpen = not (and (contains "--trusted-ca-file=" $flags) (contains "--peer-trusted-ca-file=" $flags)) }}
{{- end }}
{{- if not (or $isClosed $wasOpen .Values.open) }}
{{- fail "any pod could read and change all data: give the values of `ostraka init --kubernetes`, or both tls.clientSecret and tls.peerSecret, or accept that with open=true; nothing was changed" }}
{{- end }}
{{- end }}

{{- /* The Secrets of a pod, as a map of volume names to their `secret` and `path`. */}}
{{- define "ostraka.secrets" -}}
{{- with include "ostraka.initSecret" . }}
init: {secret: {{ quote . }}, path: /tls/init}
{{- end }}
{{- range $kind := list "client" "peer" "root" }}
{{- with get $.Values.tls (printf "%sSecret" $kind) }}
{{ $kind }}-tls: {secret: {{ quote . }}, path: /tls/{{ $kind }}}
{{- end }}
{{- end }}
{{- end }}

{{- define "ostraka.commonMounts" -}}
- name: tmp  # For backups.
  mountPath: /tmp
{{- range $name, $each := include "ostraka.secrets" . | fromYaml }}
- name: {{ $name }}
  mountPath: {{ $each.path }}
  readOnly: true
{{- end }}
{{- end }}

{{- define "ostraka.commonVolumes" -}}
- name: tmp
  emptyDir: {}
{{- range $name, $each := include "ostraka.secrets" . | fromYaml }}
- name: {{ $name }}
  secret:
    secretName: {{ quote $each.secret }}
    {{- if $.isHook }}
    optional: true  # A hook may run before the Secret exists.
    {{- end }}
{{- end }}
{{- end }}

{{- /* The files with which commands in a pod log in, by their options. */}}
{{- define "ostraka.login" -}}
{{- if include "ostraka.initSecret" . }}
{cacert: /tls/init/ca.crt, cert: /tls/init/client.crt, key: /tls/init/client.key}
{{- else if .Values.tls.clientSecret }}
{{- $folder := empty .Values.tls.rootSecret | ternary "client" "root" }}
{cacert: /tls/client/ca.crt, cert: /tls/{{ $folder }}/tls.crt, key: /tls/{{ $folder }}/tls.key}
{{- end }}
{{- end }}

{{- define "ostraka.loginVariables" -}}
{{- range $option, $path := include "ostraka.login" . | fromYaml }}
- name: OSTRAKA_{{ upper $option }}
  value: {{ $path }}
{{- end }}
{{- end }}

{{- /* The fields that all pods share. */}}
{{- define "ostraka.commonPod" -}}
automountServiceAccountToken: false
enableServiceLinks: false  # A Service named etcd or ostraka would add variables that look like settings.
securityContext:
  runAsNonRoot: true
  {{- with dig "userId" 10001 .Values.AsMap }}
  runAsUser: {{ int64 . }}
  runAsGroup: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  seccompProfile:
    type: RuntimeDefault
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "ostraka.commonContainer" -}}
image: "{{ .Values.image.repository }}:{{ include "ostraka.text" (.Values.image.tag | default .Chart.AppVersion) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}
