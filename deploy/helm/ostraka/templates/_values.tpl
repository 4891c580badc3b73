{{/*
A warning about unknown values and unsafe paths; empty if there are none. Earlier charts have accepted such values,
so they are an error only together with the values of `ostraka init`.
*/}}
{{- define "ostraka.warning" -}}
{{- $sections := dict
  "image" (list "repository" "tag" "pullPolicy")
  "init" (list "release" "files" "secret")
  "storage" (list "size" "storageClassName")
  "backups" (list "claim" "url" "secret" "serviceAccountName" "autoRestore")
  "tls" (list "clientSecret" "peerSecret" "rootSecret")
  "resources" (list "requests" "limits" "claims") -}}
{{- $others := list "global" "enabled" "imagePullSecrets" "fullnameOverride" "replicaCount" "dataNodes" "rolling"
  "joinSecret" "zoneField" "initialClusterState" "recover" "keyspacePorts" "settings" "userId" "topologyKey" "zoneKey"
  "nodeSelector" "tolerations" "podAnnotations" -}}
{{- $unknown := list -}}
{{- range $name, $value := .Values -}}
  {{- if hasKey $sections $name -}}
    {{- range $inner, $_ := $value -}}
      {{- if not (has $inner (get $sections $name)) -}}
        {{- $unknown = append $unknown (printf "%s.%s" $name $inner) -}}
      {{- end -}}
    {{- end -}}
  {{- else if not (has $name $others) -}}
    {{- $unknown = append $unknown $name -}}
  {{- end -}}
{{- end -}}
{{- $problems := list -}}
{{- if $unknown -}}
  {{- $problems = append $problems (printf "the values %s are unknown, and have no effect: see values.yaml for the right names" (toJson $unknown)) -}}
{{- end -}}
{{- range $name := list "data-dir" "wal-dir" -}}
  {{- if not (get ($.Values.settings | default dict) $name | default "/data" | toString | clean | regexMatch "^/data(/|$)") -}}
    {{- $problems = append $problems (printf "settings.%s must be below /data, or the data is lost with the pod" $name) -}}
  {{- end -}}
{{- end -}}
{{- with (.Values.backups).url -}}
  {{- if not (or (hasPrefix "s3://" .) (and $.Values.backups.claim (hasPrefix "/mnt/backups" .))) -}}
    {{- $problems = append $problems "backups.url must be s3://BUCKET/PREFIX: for a volume, set backups.claim instead" -}}
  {{- end -}}
{{- end -}}
{{- if $problems -}}
  {{- if or (.Values.init).files (.Values.init).secret }}{{ fail (join "; " $problems) }}{{ end -}}
WARNING: {{ join "; " $problems }}
{{- end -}}
{{- end -}}

{{- /* A value as text. Helm reads numbers as floats, and would write large ones as 4e+09. */}}
{{- define "ostraka.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{- /* Refuses values that would stop the cluster, and that the schema can't describe. */}}
{{- define "ostraka.checkValues" -}}
{{- $ports := values (.Values.keyspacePorts | default dict) | toStrings }}
{{- if ne (len $ports) (len (uniq $ports)) }}
{{- fail "two keyspaces have the same port in keyspacePorts: give each its own" }}
{{- end }}
{{- $pods := list }}
{{- range $set := list . (dict "data" true "Values" .Values "Release" .Release "Chart" .Chart "Template" .Template) }}
{{- range until (include "ostraka.size" $set | int) }}
{{- $pods = append $pods (printf "%s-%d" (include "ostraka.name" $set) .) }}
{{- end }}
{{- end }}
{{- range .Values.recover | default "" | splitList " " | compact }}
{{- if not (has . $pods) }}
{{- fail (printf "recover names %q, which is no pod: give some of %q, separated by spaces; nothing was changed" . (join " " $pods)) }}
{{- end }}
{{- end }}
{{- end }}
