{{/*
These take a list of the root context, the label of the component, and "gateway". The label dedicated-gateway selects
the pods of a Kubernetes Gateway, to which the controller adds a name, listeners and certificates.
*/}}

{{- define "fairlead.gatewayPods" }}
{{- $ := first . }}
{{- $this := . }}
{{- $values := $.Values.gateway }}
{{- $shared := eq (index . 1) "gateway" }}
{{- $tlsSecret := $shared | ternary $values.tlsSecret "" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  serviceName: {{ include "fairlead.name" $ }}-gateway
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
      {{- with $tlsSecret }}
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
        {{- range $shared | ternary $values.localNetworks list }}
        - --local-network={{ . }}
        {{- end }}
        {{- if $tlsSecret }}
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
        {{- if $tlsSecret }}
        - {name: tls, mountPath: /etc/fairlead/tls, readOnly: true}
        {{- end }}
        ports:
        - {name: http, containerPort: 8080}
        {{- if $tlsSecret }}
        - {name: https, containerPort: 8443}
        {{- end }}
        - {name: hosts, containerPort: 7702}
        - {name: ops, containerPort: 7701}
        {{- with $values.shutdownDelaySeconds }}
        lifecycle:
          preStop: {sleep: {seconds: {{ . }}}}
        {{- end }}
{{- end }}

{{- define "fairlead.gatewayService" }}
{{- $ := first . }}
{{- $this := . }}
{{- $values := $.Values.gateway }}
{{- $shared := eq (index . 1) "gateway" }}
{{- $tlsSecret := $shared | ternary $values.tlsSecret "" }}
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
  {{- if $tlsSecret }}
  - {name: https, port: 443, targetPort: https}
  {{- end }}
{{- end }}
