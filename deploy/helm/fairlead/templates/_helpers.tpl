{{/* The prefix of all names. It leaves room for a component and a StatefulSet's revision hash. */}}
{{- define "fairlead.name" -}}
{{- $name := contains "fairlead" .Release.Name | ternary .Release.Name (printf "%s-fairlead" .Release.Name) -}}
{{- if gt (len $name) 40 }}{{ fail (printf "the name %s is longer than 40 characters: choose a shorter release name" $name) }}{{ end -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $name) }}{{ fail (printf "%s is not a valid Service name: choose a release name that starts with a letter and has no dots" $name) }}{{ end -}}
{{- $name -}}
{{- end -}}

{{- define "fairlead.keysSecret" -}}
{{- .Values.keys.existingSecret | default (printf "%s-keys" (include "fairlead.name" .)) -}}
{{- end -}}

{{/* The addresses of all replicas. Members fail over between them, whether or not they are ready. */}}
{{- define "fairlead.controlAddresses" -}}
{{- $name := include "fairlead.name" . -}}
{{- join "," .Values.control.external -}}
{{- range $i := until (.Values.control.external | empty | ternary (int .Values.control.replicas) 0) -}}
{{- if $i }},{{ end }}{{ $name }}-control-{{ $i }}.{{ $name }}-replicas.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}:7700
{{- end -}}
{{- end -}}

{{/* It is not empty on GKE Autopilot. Standard clusters can serve its API group too, but their nodes are named gke-*. */}}
{{- define "fairlead.autopilot" -}}
{{- if hasKey .Values "autopilot" -}}
{{- if .Values.autopilot }}true{{ end -}}
{{- else if .Capabilities.APIVersions.Has "auto.gke.io/v1" -}}
{{- $standard := false -}}
{{- range lookup "v1" "Node" "" "" | dig "items" list }}{{ $standard = or $standard (hasPrefix "gke-" .metadata.name) }}{{ end -}}
{{- if not $standard }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/* The directory of each node in which its agent keeps its state. It is empty if the namespace or Autopilot forbids that. */}}
{{- define "fairlead.agentHostPath" -}}
{{- if and .Values.agent.hostPath (not (include "fairlead.autopilot" .)) -}}
{{- $level := lookup "v1" "Namespace" "" .Release.Namespace | dig "metadata" "labels" "pod-security.kubernetes.io/enforce" "privileged" -}}
{{- if eq $level "privileged" }}{{ .Values.agent.hostPath | trimSuffix "/" }}/{{ .Release.Namespace }}/{{ include "fairlead.name" . }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* It is not empty if nodes run the proxy. Unless proxy.enabled is set, they do with the runtime, where they may. */}}
{{- define "fairlead.proxyEnabled" -}}
{{- if hasKey .Values.proxy "enabled" | ternary .Values.proxy.enabled (and .Values.runtime.enabled .Values.agent.enabled (include "fairlead.agentHostPath" .)) }}true{{ end -}}
{{- end -}}

{{- define "fairlead.runtimeName" -}}
{{- .Values.runtime.name | default .Values.source.name -}}
{{- end -}}

{{/* The default namespace of the runtime's workloads. */}}
{{- define "fairlead.runtimeNamespace" -}}
{{- .Values.runtime.namespace | default (printf "%s-apps" (include "fairlead.name" .)) -}}
{{- end -}}

{{/* The templates below take a list of the root context and a component's name. */}}

{{- define "fairlead.selector" -}}
app.kubernetes.io/name: fairlead
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end -}}

{{/* An optional third element replaces the component in the object's name. */}}
{{- define "fairlead.metadata" -}}
{{- $ := first . -}}
name: {{ include "fairlead.name" $ }}-{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "fairlead.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end -}}

{{- define "fairlead.podMetadata" -}}
{{- $values := get (first .).Values (last .) -}}
labels:
  {{- include "fairlead.selector" . | nindent 2 }}
  {{- with $values.podLabels }}{{ toYaml . | nindent 2 }}{{ end }}
annotations:
  kubectl.kubernetes.io/default-container: {{ last . }}
  {{- with $values.podAnnotations }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end -}}

{{/* A pod's settings. It ends with the list of volumes, which the caller may continue. */}}
{{- define "fairlead.podSpec" -}}
{{- $ := first . -}}
{{- $component := last . -}}
{{- $label := index . 1 -}}
{{- $values := get $.Values $component -}}
{{- if hasKey $.Values.podSecurityContext "fsGroup" }}{{ fail "remove podSecurityContext.fsGroup: it makes private keys accessible to the group, and Fairlead refuses such keys" }}{{ end -}}
{{- $role := eq $component "proxy" | ternary "agent" $component -}}
serviceAccountName: {{ include "fairlead.name" $ }}-{{ $role }}
automountServiceAccountToken: {{ has $component (list "control" "proxy" "runtime") }}
enableServiceLinks: false
{{- if and (eq $role "agent") (include "fairlead.agentHostPath" $) }}
{{- /* Only root can write to a directory that the kubelet creates. It needs no capability for that. */}}
securityContext: {{ set (omit $.Values.podSecurityContext "runAsNonRoot") "runAsUser" 0 | toJson }}
{{- else if $values.existingClaim }}
{{- /* A new volume belongs to root. With this policy, the kubelet does not change the keys that are written later. */}}
securityContext: {{ merge (dict "fsGroup" ($.Values.podSecurityContext.runAsGroup | default 65532) "fsGroupChangePolicy" "OnRootMismatch") $.Values.podSecurityContext | toJson }}
{{- else }}
securityContext: {{ toJson $.Values.podSecurityContext }}
{{- end }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
nodeSelector: {{ merge (deepCopy ($values.nodeSelector | default dict)) (dict "kubernetes.io/os" "linux") | toJson }}
{{- with pick $values "tolerations" "affinity" "priorityClassName" }}
{{ toYaml . }}
{{- end }}
{{- if or $values.standby (not (has $role (list "agent" "runtime"))) }}
topologySpreadConstraints:
{{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
- topologyKey: {{ . }}
  maxSkew: 1
  whenUnsatisfiable: ScheduleAnyway
  labelSelector:
    matchLabels:
      {{- include "fairlead.selector" (list $ $label) | nindent 6 }}
{{- end }}
{{- end }}
volumes:
- name: data
  {{- with $values.existingClaim }}
  persistentVolumeClaim: {claimName: {{ quote . }}}
  {{- else }}
  emptyDir: {}
  {{- end }}
{{- if ne $component "control" }}
- name: join
  projected:
    sources:
    - serviceAccountToken: {path: token, audience: fairlead, expirationSeconds: 3600}
    - configMap: {name: {{ include "fairlead.name" $ }}-ca}
{{- end }}
{{- with $values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "fairlead.image" -}}
image: {{ printf "%s:%v" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
{{- end -}}

{{/* The settings of a component's main container, other than its lists. */}}
{{- define "fairlead.container" -}}
{{- $ := first . -}}
name: {{ last . }}
{{- $ops := "ops" }}
{{- if eq (last .) "proxy" }}
{{- $ops = int $.Values.proxy.opsPort }}
{{- $capabilities := dict "capabilities" (dict "add" (list "NET_ADMIN" "NET_BIND_SERVICE")) }}
{{ include "fairlead.image" (dict "Values" (dict "image" $.Values.image "securityContext" (merge $capabilities (deepCopy $.Values.securityContext)))) }}
{{- else }}
{{ include "fairlead.image" $ }}
{{- end }}
resources: {{ (get $.Values (last .)).resources | default dict | toJson }}
terminationMessagePolicy: FallbackToLogsOnError
startupProbe:
  httpGet: {path: /healthz, port: {{ $ops }}}
  periodSeconds: 2
  failureThreshold: 150
livenessProbe:
  httpGet: {path: /healthz, port: {{ $ops }}}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: {{ $ops }}}
  periodSeconds: 3
  timeoutSeconds: 3
{{- end -}}

{{- define "fairlead.args" -}}
{{- $ := first . -}}
- --ops={{ if eq (last .) "proxy" }}[$(POD_IP)]:{{ $.Values.proxy.opsPort }}{{ else }}:7701{{ end }}
- --log-level={{ $.Values.logLevel }}
- --log-format={{ $.Values.logFormat }}
{{- if ne (last .) "control" }}
- --control={{ include "fairlead.controlAddresses" $ }}
- --attest=kubernetes:{{ $.Values.source.name }}
- --ca-bundle=/var/run/secrets/fairlead/ca.crt
{{- end }}
{{- with (get $.Values (last .)).extraArgs }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "fairlead.env" -}}
- name: FAIRLEAD_DATA
  value: /var/lib/fairlead/data
- name: TMPDIR
  value: /var/lib/fairlead
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- /* Kubernetes 1.35 and later copy this label from the node. */}}
- name: FAIRLEAD_ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- with (get (first .).Values (last .)).extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "fairlead.volumeMounts" -}}
- {name: data, mountPath: /var/lib/fairlead}
{{- if ne (last .) "control" }}
- {name: join, mountPath: /var/run/secrets/fairlead, readOnly: true}
{{- end }}
{{- with (get (first .).Values (last .)).extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end -}}
