{{/* Refuses values that the schema cannot judge, or not explain. */}}
{{- define "store.check" -}}
{{- $password := .Values.password -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" .Release.Name) -}}
{{- fail (printf "the release's name %q names a Service, so it needs at most 40 small letters, digits and hyphens, with a letter first: choose another" .Release.Name) -}}
{{- else if and $password.secretName $password.none -}}
{{- fail "password.secretName and password.none exclude each other: remove one" -}}
{{- else if not (or $password.secretName $password.none) -}}
{{- fail (printf "the store needs a password. Make a Secret:\n\n  kubectl -n %s create secret generic %s-password --from-literal=password=\"$(openssl rand -hex 24)\"\n\nand add --set password.secretName=%[2]s-password. To let everybody in, add --set password.none=true" .Release.Namespace .Release.Name) -}}
{{- else if and .Values.acl.secretName $password.none -}}
{{- fail "acl.secretName needs password.secretName, because the user for replication can read all keys: set that instead of password.none" -}}
{{- else if and (gt (int .Values.pods) 0) (lt (int .Values.pods) (int .Values.primaries)) -}}
{{- fail (printf "%d pods cannot be %d primaries: raise pods, or lower primaries" (int .Values.pods) (int .Values.primaries)) -}}
{{- end -}}
{{- $maxmemory := include "store.setting" .Values.maxmemory -}}
{{- $limit := dig "limits" "memory" "" (default dict .Values.resources) | toString -}}
{{- $bytes := include "store.bytes" $maxmemory | float64 -}}
{{- if and $limit (eq $bytes 0.0) -}}
{{- fail (printf "with maxmemory 0 a server grows until resources.limits.memory %s kills it: set maxmemory to less than half of that, or remove the limit" $limit) -}}
{{- else if and $limit (ge (mulf $bytes 2) (include "store.bytes" $limit | float64)) -}}
{{- fail (printf "maxmemory %s does not fit into resources.limits.memory %s, because a server forks to sync a replica and to rewrite its file: raise the limit to more than twice maxmemory" $maxmemory $limit) -}}
{{- end -}}
{{- $ours := "^(port|dir|maxmemory|requirepass|user|aclfile|(primary|master)(user|auth)|tls-(port|cluster|replication)|cluster-(enabled|port|config-file|node-timeout|(replica|slave)-no-failover|allow-replica-migration|require-full-coverage))$" -}}
{{- range $name, $_ := .Values.settings -}}
{{- if regexMatch $ours $name -}}
{{- fail (printf "settings.%s is the chart's own: remove it; memory, passwords, users and TLS have values of their own" $name) -}}
{{- else if regexMatch "^(repl-diskless-sync(-delay)?|cluster-announce-(ip|client-.*))$" $name -}}
{{- fail (printf "settings.%s must keep Valkey's default: remove it; agents know servers by their pods' addresses, and need the delay before a sync to protect a replica" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
A command that runs these files of the chart, given as a list after the root. They stand in the pod's template, so
that a change of one rolls the pods.
*/}}
{{- define "store.script" -}}
{{- $root := first . -}}
- sh
- -c
- |
{{- range rest . }}
{{- $text := $root.Files.Get (printf "files/%s.sh" .) | replace "\r" "" }}
{{- regexReplaceAll "(?m)^# shellcheck .*\n" $text "" | trim | nindent 2 }}
{{- end }}
{{- end -}}

{{/* A size in the units of Valkey or of Kubernetes. */}}
{{- define "store.bytes" -}}
{{- $unit := regexFind "[a-z]*$" (lower .) -}}
{{- $factors := dict "k" 1e3 "m" 1e6 "g" 1e9 "t" 1e12 "kb" 1024 "ki" 1024 "mb" 1048576 "mi" 1048576 "gb" 1073741824 "gi" 1073741824 "ti" 1099511627776 -}}
{{- mulf (trimSuffix $unit (lower .)) (get $factors $unit | default 1) -}}
{{- end -}}

{{/* The value of a setting. YAML reads `no` as a boolean, and Helm prints large numbers with an exponent. */}}
{{- define "store.setting" -}}
{{- if kindIs "bool" . }}{{ ternary "yes" "no" . }}
{{- else if kindIs "string" . }}{{ default "\"\"" . }}
{{- else }}{{ int64 . }}
{{- end -}}
{{- end -}}
