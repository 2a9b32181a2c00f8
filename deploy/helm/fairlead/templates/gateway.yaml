{{- if .Values.gateway.enabled }}
{{- $this := list . "gateway" }}
{{- $values := .Values.gateway }}
# The control plane waits for a gateway that vanishes. A replacement pod has the same name, which ends
# the wait, and it starts only after Kubernetes knows that the old pod has stopped.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  serviceName: {{ include "fairlead.name" . }}-gateway
  podManagementPolicy: Parallel
  minReadySeconds: {{ $values.shutdownDelaySeconds }}
  selector:
    matchLabels:
      {{- include "fairlead.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "fairlead.podMetadata" $this | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ add $values.shutdownDelaySeconds $values.drainSeconds 10 }}
      {{- include "fairlead.podSpec" $this | nindent 6 }}
      {{- with $values.tlsSecret }}
      - name: tls
        secret: {secretName: {{ quote . }}}
      {{- end }}
      containers:
      - {{ include "fairlead.container" $this | indent 8 | trim }}
        args:
        - gateway
        - --listen=:8080
        - --host-listen=[$(POD_IP)]:7702
        - --drain={{ $values.drainSeconds }}s
        {{- range $values.localNetworks }}
        - --local-network={{ . }}
        {{- end }}
        {{- if $values.tlsSecret }}
        - --https=:8443
        - --https-port=443
        - --https-redirect={{ $values.httpsRedirect }}
        - --tls-cert=/etc/fairlead/tls/tls.crt
        - --tls-key=/etc/fairlead/tls/tls.key
        {{- end }}
        {{- include "fairlead.args" $this | nindent 8 }}
        env:
        {{- include "fairlead.env" $this | nindent 8 }}
        volumeMounts:
        {{- include "fairlead.volumeMounts" $this | nindent 8 }}
        {{- if $values.tlsSecret }}
        - {name: tls, mountPath: /etc/fairlead/tls, readOnly: true}
        {{- end }}
        ports:
        - {name: http, containerPort: 8080}
        {{- if $values.tlsSecret }}
        - {name: https, containerPort: 8443}
        {{- end }}
        - {name: hosts, containerPort: 7702}
        - {name: ops, containerPort: 7701}
        {{- with $values.shutdownDelaySeconds }}
        lifecycle:
          preStop: {sleep: {seconds: {{ . }}}}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
  {{- with $values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $values.service.type }}
  selector:
    {{- include "fairlead.selector" $this | nindent 4 }}
  ports:
  - {name: http, port: 80, targetPort: http}
  {{- if $values.tlsSecret }}
  - {name: https, port: 443, targetPort: https}
  {{- end }}
{{- end }}
