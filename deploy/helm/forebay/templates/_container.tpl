{{/* Settings are variables, so that `kubectl exec … forebay cluster` and `forebay check` get them too. */}}
{{- define "forebay.environment" -}}
{{- $secret := include "forebay.secret" . | quote -}}
- name: POD
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- { name: FOREBAY_ADVERTISE, value: "$(POD).{{ include "forebay.nodes" . }}" }
- { name: FOREBAY_BIND, value: "0.0.0.0" }
- { name: FOREBAY_DATA_DIR, value: /var/lib/forebay/data }
- name: FOREBAY_REQUIREPASS
  valueFrom: { secretKeyRef: { name: {{ $secret }}, key: password } }
- name: FOREBAY_CLUSTER_SECRET
  valueFrom: { secretKeyRef: { name: {{ $secret }}, key: cluster-secret } }
- name: FOREBAY_OTHER_CLUSTER_SECRET
  valueFrom: { secretKeyRef: { name: {{ $secret }}, key: other-cluster-secret, optional: true } }
{{- if eq (include "forebay.zoneSource" .) "pod" }}
- name: FOREBAY_ZONE
  valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
{{- end }}
{{- if .Values.origin.secret }}
- name: FOREBAY_ORIGIN
  valueFrom: { secretKeyRef: { name: {{ quote .Values.origin.secret }}, key: {{ quote .Values.origin.key }} } }
{{- end }}
{{- if .Values.groups }}
- { name: FOREBAY_GROUPS, value: /etc/forebay/groups/groups.toml }
{{- end }}
{{- if .Values.tls.clientSecret }}
- { name: FOREBAY_TLS_CERT, value: /etc/forebay/tls/tls.crt }
- { name: FOREBAY_TLS_KEY, value: /etc/forebay/tls/tls.key }
{{- end }}
{{- if .Values.tls.peerSecret }}
- { name: FOREBAY_PEER_TLS_CERT, value: /etc/forebay/peer-tls/tls.crt }
- { name: FOREBAY_PEER_TLS_KEY, value: /etc/forebay/peer-tls/tls.key }
- { name: FOREBAY_PEER_TLS_CA, value: /etc/forebay/peer-tls/ca.crt }
- { name: FOREBAY_PEER_TLS_NAME, value: {{ include "forebay.nodes" . }} }
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- /* Kubernetes expands $(NAME) in a value, and turns $$ into $. */}}
- { name: FOREBAY_{{ upper $key }}, value: {{ include "forebay.settingText" $value | replace "$" "$$" | quote }} }
{{- end }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Numbers go through JSON, because Helm would print 1000000 as 1e+06. */}}
{{- define "forebay.settingText" -}}
{{ if kindIs "slice" . }}{{ join " " . }}{{ else if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{- define "forebay.securityContext" -}}
readOnlyRootFilesystem: true
allowPrivilegeEscalation: false
capabilities: { drop: [ALL] }
{{- end }}
