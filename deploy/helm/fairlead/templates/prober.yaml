{{- if .Values.prober.enabled }}
{{- $this := list . "prober" }}
# A replacement pod has the same name, so it does not leave an unreachable prober behind.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  replicas: {{ .Values.prober.replicas }}
  serviceName: {{ include "fairlead.name" . }}-prober
  podManagementPolicy: Parallel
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
        - prober
        {{- include "fairlead.args" $this | nindent 8 }}
        env:
        {{- include "fairlead.env" $this | nindent 8 }}
        volumeMounts:
        {{- include "fairlead.volumeMounts" $this | nindent 8 }}
        ports:
        - {name: ops, containerPort: 7701}
{{- end }}
