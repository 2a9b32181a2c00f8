{{- if .Values.agent.enabled }}
{{- $this := list . "agent" }}
{{- $hostPath := include "fairlead.agentHostPath" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fairlead.metadata" (list . "agent" "upstreams") | nindent 2 }}
data:
  upstreams: {{ join "\n" .Values.agent.upstreams | quote }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  updateStrategy:
    rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "fairlead.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "fairlead.podMetadata" $this | nindent 6 }}
    spec:
      {{- include "fairlead.podSpec" $this | nindent 6 }}
      - name: upstreams
        configMap: {name: {{ include "fairlead.name" . }}-upstreams}
      {{- with $hostPath }}
      - name: state
        hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}
      {{- end }}
      {{- with .Values.agent.tokensSecret }}
      - name: tokens
        secret: {secretName: {{ quote . }}, defaultMode: 0444}
      {{- end }}
      containers:
      - {{ include "fairlead.container" $this | indent 8 | trim }}
        args:
        - agent
        - --name=$(NODE_NAME)
        - --xds=[$(POD_IP)]:7730
        - --xds-plaintext
        - --xds-upstreams=/etc/fairlead/upstreams/upstreams
        - --dns=[$(POD_IP)]:8600
        {{- if .Values.agent.tokensSecret }}
        - --tokens=/etc/fairlead/tokens/tokens
        {{- end }}
        {{- include "fairlead.args" $this | nindent 8 }}
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- include "fairlead.env" $this | nindent 8 }}
        volumeMounts:
        {{- include "fairlead.volumeMounts" $this | nindent 8 }}
        - {name: upstreams, mountPath: /etc/fairlead/upstreams, readOnly: true}
        {{- if $hostPath }}
        - {name: state, mountPath: /var/lib/fairlead/data/agent}
        {{- end }}
        {{- if .Values.agent.tokensSecret }}
        - {name: tokens, mountPath: /etc/fairlead/tokens, readOnly: true}
        {{- end }}
        ports:
        - {name: xds, containerPort: 7730}
        - {name: dns, containerPort: 8600, protocol: UDP}
        - {name: dns-tcp, containerPort: 8600}
        - {name: ops, containerPort: 7701}
        lifecycle:
          preStop: {sleep: {seconds: 3}} # until the node's proxy uses the new agent
---
apiVersion: v1
kind: Service
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  # Clients reach the agent on their own node, so their traffic stays on it and they get its zone.
  internalTrafficPolicy: Local
  {{- with .Values.agent.service.clusterIP }}
  clusterIP: {{ quote . }}
  {{- end }}
  selector:
    {{- include "fairlead.selector" $this | nindent 4 }}
  ports:
  - {name: xds, port: 7730, targetPort: xds}
  - {name: dns, port: 53, targetPort: dns, protocol: UDP}
  - {name: dns-tcp, port: 53, targetPort: dns-tcp}
{{- end }}
