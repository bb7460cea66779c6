{{/* The name of most objects. Kubernetes cannot label the pods of a StatefulSet with a longer one. */}}
{{- define "forebay.name" -}}
{{- $name := ternary .Release.Name (printf "%s-forebay" .Release.Name) (contains "forebay" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS name of the headless service. */}}
{{- define "forebay.nodes" -}}
{{ include "forebay.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "forebay.image" -}}
{{- $repository := required "image.repository: build deploy/Dockerfile, push the image, and name its repository here" .Values.image.repository -}}
{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "forebay.secret" -}}
{{ .Values.secret | default (include "forebay.name" .) }}
{{- end }}

{{/* `node` or `pod`, or nothing without zones. */}}
{{- define "forebay.zoneSource" -}}
{{ if .Values.zones.enabled }}{{ .Values.zones.source }}{{ end }}
{{- end }}

{{- define "forebay.selector" -}}
app: {{ include "forebay.name" . }}
{{- end }}

{{- define "forebay.labels" -}}
{{ include "forebay.selector" . }}
app.kubernetes.io/name: forebay
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
