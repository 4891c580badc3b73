{{- /* Refuses unknown values and unsafe paths. A value of null is none: that removes one from an installed release. */}}
{{- define "ostraka.checkNames" -}}
{{- $sections := dict
  "image" (list "repository" "tag" "pullPolicy")
  "init" (list "release" "files" "secret")
  "storage" (list "size" "storageClassName")
  "backups" (list "claim" "url" "secret" "serviceAccountName" "autoRestore")
  "tls" (list "clientSecret" "peerSecret" "rootSecret")
  "resources" (list "requests" "limits" "claims") -}}
{{- $others := list "global" "enabled" "imagePullSecrets" "fullnameOverride" "replicaCount" "dataNodes" "rolling"
  "joinSecret" "zoneField" "initialClusterState" "recover" "keyspacePorts" "open" "settings" "userId" "topologyKey" "zoneKey"
  "nodeSelector" "tolerations" "podAnnotations" -}}
{{- $unknown := list -}}
{{- range $name, $value := .Values -}}
  {{- if hasKey $sections $name -}}
    {{- range $inner, $innerValue := $value -}}
      {{- if not (or (has $inner (get $sections $name)) (kindIs "invalid" $innerValue)) -}}
        {{- $unknown = append $unknown (printf "%s.%s" $name $inner) -}}
      {{- end -}}
    {{- end -}}
  {{- else if not (or (has $name $others) (kindIs "invalid" $value)) -}}
    {{- $unknown = append $unknown $name -}}
  {{- end -}}
{{- end -}}
{{- $problems := list -}}
{{- if $unknown -}}
  {{- $problems = append $problems (printf "the values %s are unknown: see values.yaml for the right names, and remove one from an installed release with --reset-then-reuse-values --set NAME=null" (toJson $unknown)) -}}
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
  {{- fail (printf "%s; nothing was changed" (join "; " $problems)) -}}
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
