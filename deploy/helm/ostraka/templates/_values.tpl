{{/*
A warning about values that the chart does not know; empty if there are none. Earlier charts have ignored such values,
so they are an error only together with the values of `ostraka init`.
*/}}
{{- define "ostraka.unknownValues" -}}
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
{{- if $unknown -}}
  {{- $text := printf "the values %s are unknown, and have no effect: see values.yaml for the right names" (toJson $unknown) -}}
  {{- if or (.Values.init).files (.Values.init).secret }}{{ fail $text }}{{ end -}}
WARNING: {{ $text }}
{{- end -}}
{{- end -}}
