{{- if .Values.runtime.enabled }}
{{- $this := list . "runtime" }}
{{- $values := .Values.runtime }}
{{- $name := include "fairlead.name" . }}
{{- $runtime := include "fairlead.runtimeName" . }}
{{- if eq $runtime "hosts" }}{{ fail "set runtime.name: hosts stands for Fairlead's own hosts" }}{{ end }}
{{- /* Only one release can have this name and namespace, and neither changes with an upgrade. */}}
{{- $clusterID := $values.clusterID | default (printf "%s-%s" $name (printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 12)) }}
{{- $owner := printf "%s/%s" $clusterID $runtime }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-runtime" $name) | dig "metadata" "annotations" "fairlead.dev/owner" $owner }}
{{- if ne $installed $owner }}
{{- fail (printf "changing the runtime's cluster ID and name from %s to %s would abandon its pods: keep runtime.clusterID and runtime.name, or remove its workloads and upgrade with runtime.enabled=false first" $installed $owner) }}
{{- end }}
{{- $entries := prepend $values.allow.namespaces (include "fairlead.runtimeNamespace" .) }}
{{- $namespaces := list }}
{{- range $entries }}{{ $namespaces = splitList "=" . | first | append $namespaces | uniq }}{{ end }}
{{- if has .Release.Namespace $namespaces }}
{{- fail (printf "workloads cannot run in the release's namespace %s, where pods can read Fairlead's keys: change runtime.namespace or runtime.allow.namespaces" .Release.Namespace) }}
{{- end }}
{{- if and $values.standby $values.existingClaim }}{{ fail "two pods cannot share a claim: remove runtime.standby or runtime.existingClaim" }}{{ end }}
# A StatefulSet starts a replacement only after the old pod has stopped, so two runtimes never share the pods. With a
# standby, a Lease ensures that.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
  annotations:
    fairlead.dev/owner: {{ quote $owner }}
spec:
  replicas: {{ $values.standby | ternary 2 1 }}
  serviceName: {{ $name }}-runtime
  podManagementPolicy: Parallel # an update can then replace a pod that is not ready
  selector:
    matchLabels:
      {{- include "fairlead.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "fairlead.podMetadata" $this | nindent 6 }}
    spec:
      {{- include "fairlead.podSpec" $this | nindent 6 }}
      containers:
      - {{ include "fairlead.container" $this | indent 8 | trim }}
        args:
        - host
        - --kubernetes
        - --name={{ $runtime }}
        - --cluster-id={{ $clusterID }}
        {{- if $values.standby }}
        - --standby
        - --replica=$(POD_INDEX)
        {{- end }}
        - --port-range={{ $values.portRange }}
        - --advertise=$(POD_IP)
        - --instance-api-url=http://{{ $name }}-runtime.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:7707
        - {{ join "," $entries | printf "--namespaces=%s" | quote }}
        {{- if include "fairlead.proxyEnabled" . }}
        - --name-server={{ regexReplaceAll "[0-9]+/[0-9]+$" .Values.proxy.network "53" }}
        - --cluster-domain={{ .Values.clusterDomain }}
        {{- end }}
        {{- range $key, $list := omit $values.allow "namespaces" }}
        {{- with $list }}
        - {{ printf "--allow-%s=%s" (kebabcase $key) (join "," .) | quote }}
        {{- end }}
        {{- end }}
        {{- with $values.volumes.storageClass }}
        - {{ printf "--storage-class=%s" . | quote }}
        {{- end }}
        {{- with $values.volumes.size }}
        - {{ printf "--volume-size=%s" . | quote }}
        {{- end }}
        {{- include "fairlead.args" $this | nindent 8 }}
        env:
        {{- include "fairlead.env" $this | nindent 8 }}
        {{- if $values.standby }}
        - name: POD_INDEX
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
        {{- end }}
        volumeMounts:
        {{- include "fairlead.volumeMounts" $this | nindent 8 }}
        ports:
        - {name: instances, containerPort: 7707}
        - {name: ops, containerPort: 7701}
---
# Pods report their health and use queues here. It keeps its address when the runtime is replaced.
apiVersion: v1
kind: Service
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  publishNotReadyAddresses: {{ not $values.standby }}
  selector:
    {{- include "fairlead.selector" $this | nindent 4 }}
  ports:
  - {name: instances, port: 7707, targetPort: instances}
{{- if not $values.namespace }}
---
apiVersion: v1
kind: Namespace
metadata:
  name: {{ first $namespaces }}
  labels:
    pod-security.kubernetes.io/enforce: {{ $values.podSecurityStandard }}
  annotations:
    # Deleting it would stop every workload, and delete their claims.
    helm.sh/resource-policy: keep
{{- end }}
{{- $qualified := printf "%s:%s:runtime" .Release.Namespace $name }}
{{- range $namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ quote $qualified }}, namespace: {{ quote . }}}
rules:
# OwnerReferencesPermissionEnforcement needs no more, because a pod's reference to its Secret does not block deletion.
- {apiGroups: [""], resources: [pods], verbs: [create, delete, list, watch]}
- {apiGroups: [""], resources: [pods/status], verbs: [patch]}
- {apiGroups: [""], resources: [pods/log], verbs: [get]}
- {apiGroups: [""], resources: [pods/attach, pods/exec], verbs: [create, get]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, delete, list]}
- {apiGroups: [""], resources: [secrets], verbs: [create, delete, get, list, patch]}
- {apiGroups: [""], resources: [events], verbs: [list]}
- {apiGroups: [metrics.k8s.io], resources: [pods], verbs: [list]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [create, delete, list, patch]}
{{- if and $values.standby (eq . (first $namespaces)) }}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create, get, update]}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: {{ quote $qualified }}, namespace: {{ quote . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $qualified }}}
subjects:
- {kind: ServiceAccount, name: {{ $name }}-runtime, namespace: {{ quote $.Release.Namespace }}}
---
# Other pods reach a service with mutual TLS only through its node's proxy. The runtime probes the program itself.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $clusterID | lower | replace "_" "-" }}-mtls
  namespace: {{ quote . }}
  annotations:
    helm.sh/resource-policy: keep # as long as the pods may run
spec:
  podSelector:
    matchLabels: {fairlead.dev/mtls: "true", fairlead.dev/cluster: {{ quote $clusterID }}}
  policyTypes: [Ingress]
  ingress:
  - from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: {{ quote $.Release.Namespace }}}
      podSelector:
        matchLabels:
          {{- include "fairlead.selector" $this | nindent 10 }}
{{- end }}
{{- end }}
