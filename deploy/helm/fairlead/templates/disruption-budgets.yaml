{{- range $component := list "control" "relay" "gateway" "prober" }}
{{- if or (and (eq $component "control") (not $.Values.control.external)) (get $.Values $component).enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "fairlead.metadata" (list $ $component) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "fairlead.selector" (list $ $component) | nindent 6 }}
{{- end }}
{{- end }}
