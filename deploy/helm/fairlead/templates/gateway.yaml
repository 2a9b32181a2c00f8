{{- if .Values.gateway.enabled }}
# The control plane waits for a gateway that vanishes. A replacement pod has the same name, which ends
# the wait, and it starts only after Kubernetes knows that the old pod has stopped.
{{- include "fairlead.gatewayPods" (list . "gateway") }}
---
{{- include "fairlead.gatewayService" (list . "gateway") }}
{{- end }}
