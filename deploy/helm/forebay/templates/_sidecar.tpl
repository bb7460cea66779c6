{{/*
An entry of a pod's initContainers. A parent chart includes it with .Subcharts.forebay as the context.
With restartPolicy Always, Kubernetes starts it before the application, restarts it after a crash,
and stops it after the application.
*/}}
{{- define "forebay.sidecar" -}}
{{- if not .Values.settings.queries }}
  {{- fail "settings.queries: the nodes serve no sidecar without it. Set it to true" }}
{{- end }}
{{- $origin := required "sidecar.origin: give the database's URL without a user, such as postgres://db/shop" .Values.sidecar.origin -}}
- name: forebay-sidecar
  image: {{ include "forebay.image" . | quote }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  args: [sidecar]
  restartPolicy: Always
  env:
    - { name: FOREBAY_ORIGIN, value: {{ quote $origin }} }
    - name: FOREBAY_CACHE
      valueFrom: { secretKeyRef: { name: {{ quote .Values.sidecar.secret }}, key: cache } }
    # The kubelet probes the pod's address. The Postgres port stays on localhost.
    - { name: FOREBAY_BIND, value: "0.0.0.0" }
    - { name: FOREBAY_METRICS_PORT, value: "2112" }
    {{- with .Values.sidecar.extraEnv }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  ports:
    - { name: forebay-metrics, containerPort: 2112 }
  startupProbe:
    httpGet: { path: /health, port: 2112 }
    periodSeconds: 1
    failureThreshold: 60
  livenessProbe:
    httpGet: { path: /health, port: 2112 }
    timeoutSeconds: 5
  resources: {{- toYaml .Values.sidecar.resources | nindent 4 }}
  securityContext:
    {{- pick .Values.podSecurityContext "runAsNonRoot" "runAsUser" "runAsGroup" "seccompProfile" | merge (include "forebay.securityContext" . | fromYaml) | toYaml | nindent 4 }}
  terminationMessagePolicy: FallbackToLogsOnError
{{- end }}
