{{- $name := include "fairlead.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fairlead.metadata" (list . "control" "manifests") | nindent 2 }}
data:
  chart.yaml: |
    apiVersion: fairlead.dev/v1
    kind: Source
    metadata: {name: {{ quote .Values.source.name }}}
    spec:
      kubernetes: {namespaces: {{ toJson .Values.source.namespaces }}}
    {{- range $role := list "relay" "gateway" "agent" "prober" }}
    {{- if (get $.Values $role).enabled }}
    ---
    apiVersion: fairlead.dev/v1
    kind: IdentityBinding
    metadata: {name: {{ $name }}-{{ $role }}}
    spec:
      role: {{ $role }}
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
