{{- $name := include "fairlead.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fairlead.metadata" (list . "control" "manifests") | nindent 2 }}
data:
  chart.yaml: |
    {{- if not .Values.control.external }}
    apiVersion: fairlead.dev/v1
    kind: Source
    metadata: {name: {{ quote .Values.source.name }}}
    spec:
      kubernetes:
        namespaces: {{ .Values.source.namespaces | default list | toJson }}
        clusterDomain: {{ quote .Values.clusterDomain }}
        {{- if .Values.controller.enabled }}
        controller: {namespace: {{ quote .Release.Namespace }}, gatewayTemplate: {{ $name }}-gateway-template, administer: true}
        {{- end }}
    {{- if and .Values.runtime.enabled .Values.runtime.default }}
    ---
    apiVersion: fairlead.dev/v1
    kind: DefaultRuntime
    spec: {runtime: {{ include "fairlead.runtimeName" . | quote }}}
    {{- end }}
    {{- end }}
    {{- range $role := list "relay" "gateway" "agent" "prober" "runtime" }}
    {{- if (get $.Values $role).enabled }}
    ---
    apiVersion: fairlead.dev/v1
    kind: IdentityBinding
    metadata: {name: {{ $name }}-{{ $role }}{{ if $.Values.control.external }}-{{ $.Values.source.name }}{{ end }}}
    spec:
      role: {{ eq $role "runtime" | ternary (printf "host/%s" (include "fairlead.runtimeName" $)) $role }}
      kubernetes:
        source: {{ quote $.Values.source.name }}
        namespace: {{ quote $.Release.Namespace }}
        serviceAccount: {{ $name }}-{{ $role }}
    {{- end }}
    {{- end }}
  {{- with .Values.manifests }}
  values.yaml: |
    {{- range . }}
    ---
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- end }}
