{{- $name := include "fairlead.keysSecret" . }}
{{- $keys := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- if and .Values.control.external (not .Values.keys.caCertificate) }}
{{- fail "control.external needs the control plane's CA certificate: add --set-file keys.caCertificate=ca.crt" }}
{{- end }}
{{- if not (or .Values.keys.existingSecret .Values.control.external) }}
{{- if not $keys }}
{{- $ca := genCAWithKey "Fairlead CA" 3650 (genPrivateKey "ecdsa") }}
{{- $keys = dict "ca.crt" (b64enc $ca.Cert) "ca.key" (b64enc $ca.Key) "secret.key" (randBytes 32 | b64enc) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "fairlead.metadata" (list . "control" "keys") | nindent 2 }}
  annotations:
    # The database is unusable without these keys, and it outlives the release.
    helm.sh/resource-policy: keep
# A tool that renders the chart without access to the cluster must not replace the keys.
immutable: true
data: {{ toJson $keys }}
{{- end }}
---
{{- $certificate := .Values.keys.caCertificate | default (get $keys "ca.crt" | b64dec) }}
{{- if not $certificate }}
{{- fail (printf "cannot read ca.crt from the Secret %s in namespace %s: create the Secret, or set keys.caCertificate" $name .Release.Namespace) }}
{{- end }}
{{- if not (regexMatch `^(-----BEGIN CERTIFICATE-----\s+[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----\s*)+$` (trim $certificate)) }}
{{- fail "the CA certificate must contain only PEM certificates: use --set-file keys.caCertificate=ca.crt, or correct ca.crt in the Secret" }}
{{- end }}
# A node can read all of a Secret that one of its pods mounts, so the other components mount this copy.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "fairlead.metadata" (list . "control" "ca") | nindent 2 }}
immutable: true
data:
  ca.crt: {{ printf "%s\n" (trim $certificate) | quote }}
