{{- /* The parentheses allow `helm upgrade --reuse-values` from a release without this value. */}}
{{- if (.Values.application).image }}
{{- $name := printf "%s-app" (include "forebay.name" .) -}}
# An example of an application with its sidecar.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: { app: {{ $name }} }
spec:
  selector:
    matchLabels: { app: {{ $name }} }
  template:
    metadata:
      labels: { app: {{ $name }} }
    spec:
      # Kubernetes would set FOREBAY_… variables for the service, which the sidecar reads as settings.
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      initContainers: {{- include "forebay.sidecar" . | nindent 8 }}
      containers:
        - name: application
          image: {{ quote .Values.application.image }}
          {{- with .Values.application.command }}
          command: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - name: DATABASE_URL
              valueFrom: { secretKeyRef: { name: {{ quote .Values.sidecar.secret }}, key: database-url } }
{{- end }}
