{{- if not .Values.control.external }}
{{- $this := list . "control" }}
{{- $name := include "fairlead.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
spec:
  replicas: {{ .Values.control.replicas }}
  serviceName: {{ $name }}-replicas
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "fairlead.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "fairlead.podMetadata" $this | nindent 6 }}
    spec:
      {{- include "fairlead.podSpec" $this | nindent 6 }}
      - name: keys
        secret: {secretName: {{ include "fairlead.keysSecret" . }}, defaultMode: 0444}
      - name: manifests
        configMap: {name: {{ $name }}-manifests}
      containers:
      - {{ include "fairlead.container" $this | indent 8 | trim }}
        args:
        - control
        - --api=:7700
        - --advertise=$(POD_IP)
        - {{ printf "--bucket=%s" .Values.bucket.url | quote }}
        - --ca-dir=/etc/fairlead/keys
        - --secret-key-file=/etc/fairlead/keys/secret.key
        {{- if .Values.gateway.enabled }}
        - --gateway-url=http://{{ include "fairlead.name" . }}-gateway.{{ .Release.Namespace }}/
        {{- end }}
        {{- with .Values.region }}
        - --region={{ . }}
        {{- end }}
        {{- include "fairlead.args" $this | nindent 8 }}
        env:
        - name: FAIRLEAD_STORE
          valueFrom:
            secretKeyRef: {name: {{ quote .Values.database.secretName }}, key: {{ quote .Values.database.secretKey }}}
        {{- with .Values.bucket.region }}
        - {name: AWS_REGION, value: {{ quote . }}}
        {{- end }}
        {{- include "fairlead.env" $this | nindent 8 }}
        {{- with .Values.bucket.credentialsSecret }}
        envFrom:
        - secretRef: {name: {{ quote . }}}
        {{- end }}
        ports:
        - {name: api, containerPort: 7700}
        - {name: ops, containerPort: 7701}
        volumeMounts:
        - {name: keys, mountPath: /etc/fairlead/keys, readOnly: true}
        {{- include "fairlead.volumeMounts" $this | nindent 8 }}
      {{- /* The files are applied separately, so that a mistake in the values cannot keep components from joining. */}}
      {{- range list "chart" (.Values.manifests | empty | ternary "" "values") | compact }}
      - name: apply-{{ . }}
        {{- include "fairlead.image" $ | nindent 8 }}
        args: [apply, --watch, --file=/etc/fairlead/manifests/{{ . }}.yaml, --api=/var/lib/fairlead/data/api.sock]
        resources:
          requests: {cpu: 5m, memory: 32Mi}
          limits: {memory: 128Mi}
        volumeMounts:
        - {name: data, mountPath: /var/lib/fairlead, readOnly: true}
        - {name: manifests, mountPath: /etc/fairlead/manifests, readOnly: true}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "fairlead.metadata" (list . "control" "replicas") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "fairlead.selector" $this | nindent 4 }}
  ports:
  - {name: api, port: 7700, targetPort: api}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "fairlead.metadata" $this | nindent 2 }}
  {{- with .Values.control.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.control.service.type }}
  selector:
    {{- include "fairlead.selector" $this | nindent 4 }}
  ports:
  - {name: api, port: 7700, targetPort: api}
{{- end }}
