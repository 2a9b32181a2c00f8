{{- if include "fairlead.proxyEnabled" . }}
{{- $this := list . "proxy" }}
{{- $name := include "fairlead.name" . }}
{{- $hostPath := include "fairlead.agentHostPath" . }}
{{- if not (and .Values.agent.enabled $hostPath) }}
{{- fail "proxy.enabled needs agent.enabled, agent.hostPath, and a namespace with the privileged Pod Security Standard, and cannot run on GKE Autopilot" }}
{{- end }}
{{- /* A second agent on each node. The first stays off the node's network, where other machines could reach it. */}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  # Until a new pod listens, its predecessor answers its probes. This outlasts that readiness.
  minReadySeconds: 15
  updateStrategy:
    rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "fairlead.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "fairlead.podMetadata" $this | nindent 6 }}
    spec:
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: {{ .Values.proxy.drainSeconds | int }}
      {{- include "fairlead.podSpec" $this | nindent 6 }}
      - name: state
        hostPath: {path: {{ printf "%s.proxy" $hostPath | quote }}, type: DirectoryOrCreate}
      {{- if .Values.runtime.enabled }}
      - name: pods
        hostPath: {path: {{ printf "%s/pods" .Values.proxy.kubeletDir | quote }}, type: Directory}
      {{- end }}
      containers:
      {{- /* It declares no ports, because Kubernetes would then not run two of these pods on one node. */}}
      - {{ include "fairlead.container" $this | indent 8 | trim }}
        args:
        - agent
        - --name=$(NODE_NAME)
        - --listen=127.0.0.1:0
        - --proxy
        - --proxy-pods=$(NODE_NAME)
        - --proxy-network={{ .Values.proxy.network }}
        - --proxy-port-range={{ .Values.runtime.portRange }}
        {{- include "fairlead.args" $this | nindent 8 }}
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- include "fairlead.env" $this | nindent 8 }}
        volumeMounts:
        {{- include "fairlead.volumeMounts" $this | nindent 8 }}
        - {name: state, mountPath: /var/lib/fairlead/data/agent}
        {{- if .Values.runtime.enabled }}
        {{- /* Each of the runtime's pods proves its identity with the certificate in its own volume. */}}
        - {name: pods, mountPath: /var/lib/kubelet/pods, readOnly: true, mountPropagation: HostToContainer}
        {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}:{{ $name }}:proxy
rules:
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}:{{ $name }}:proxy
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "{{ .Release.Namespace }}:{{ $name }}:proxy"}
subjects:
- {kind: ServiceAccount, name: {{ $name }}-agent, namespace: {{ quote .Release.Namespace }}}
{{- end }}
