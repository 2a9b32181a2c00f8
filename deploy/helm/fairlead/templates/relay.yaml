{{- if .Values.relay.enabled }}
{{- $this := list . "relay" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  replicas: {{ .Values.relay.replicas }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "fairlead.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "fairlead.podMetadata" $this | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 75 # a relay takes up to 60 s to move its clients
      {{- include "fairlead.podSpec" $this | nindent 6 }}
      containers:
      - {{ include "fairlead.container" $this | indent 8 | trim }}
        args:
        - relay
        - --listen=[$(POD_IP)]:7710
        {{- include "fairlead.args" $this | nindent 8 }}
        env:
        {{- include "fairlead.env" $this | nindent 8 }}
        volumeMounts:
        {{- include "fairlead.volumeMounts" $this | nindent 8 }}
        ports:
        - {name: views, containerPort: 7710}
        - {name: ops, containerPort: 7701}
{{- end }}
