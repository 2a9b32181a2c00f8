{{- if .Values.controller.enabled }}
{{- if or .Values.source.namespaces (not .Values.gateway.enabled) }}
{{- fail "controller.enabled needs gateway.enabled, and reads the whole cluster, so source.namespaces must be empty" }}
{{- end }}
{{- $name := include "fairlead.name" . }}
{{- $role := printf "%s:%s:controller" .Release.Namespace $name }}
{{- $dedicated := list . "dedicated-gateway" "gateway" }}
{{- /* The controller is part of the control plane's leader. An external one uses these permissions through a kubeconfig. */}}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
rules:
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [secrets, configmaps]
  verbs: [get]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses, gateways, httproutes, grpcroutes, referencegrants]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses/status, gateways/status, httproutes/status, grpcroutes/status]
  verbs: [patch]
- apiGroups: [fairlead.dev]
  resources: ["*"]
  verbs: [list, watch]
- apiGroups: [fairlead.dev]
  resources: ["*/status"]
  verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "{{ $role }}"}
subjects:
- {kind: ServiceAccount, name: {{ $name }}-control, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "fairlead.metadata" (list . "control" "controller") | nindent 2 }}
rules:
- apiGroups: [""]
  resources: [services, secrets]
  verbs: [create, patch, delete]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [list, watch, create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "fairlead.metadata" (list . "control" "controller") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-controller}
subjects:
- {kind: ServiceAccount, name: {{ $name }}-control, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fairlead.metadata" (list . "control" "gateway-template") | nindent 2 }}
data:
  statefulset.yaml: |
    {{- include "fairlead.gatewayPods" $dedicated | trim | nindent 4 }}
  service.yaml: |
    {{- include "fairlead.gatewayService" $dedicated | trim | nindent 4 }}
{{- if .Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1" }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: {{ .Values.controller.gatewayClass }}
spec:
  controllerName: fairlead.dev/gateway
{{- end }}
{{ .Files.Get "files/crds.yaml" }}
{{- end }}
