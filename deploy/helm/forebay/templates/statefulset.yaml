{{- include "forebay.check" . }}
{{- $name := include "forebay.name" . }}
{{- $asksForZone := eq (include "forebay.zoneSource" .) "node" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "forebay.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # By default, the second pod would wait for the first, which waits for all nodes.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "forebay.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "forebay.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # Nodes read the groups file at startup, so a change must restart them.
        checksum/groups: {{ .Values.groups | default "" | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      # Kubernetes would set FOREBAY_PORT=tcp://… for the service, which the node reads as a setting.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "affinity" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "forebay.selector" . | nindent 14 }}
        {{- if .Values.zones.enabled }}
        # Strict, because a volume keeps its pod in the first zone for good.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "forebay.selector" . | nindent 14 }}
        {{- end }}
      {{- if $asksForZone }}
      initContainers:
        - name: zone
          image: {{ quote .Values.zones.image }}
          command:
            - sh
            - -c
            - | {{- .Files.Get "files/zone.sh" | trim | nindent 14 }}
          env:
            - name: MACHINE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "forebay.securityContext" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: api, mountPath: /run/api, readOnly: true }
            - { name: zone, mountPath: /run/zone }
      {{- end }}
      containers:
        - name: forebay
          image: {{ include "forebay.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - node
            {{- if $asksForZone }}
            - --config=/run/zone/zone.toml
            {{- end }}
          envFrom:
            - configMapRef: { name: {{ $name }}-bootstrap }
          env: {{- include "forebay.environment" . | nindent 12 }}
          ports:
            - { name: open, containerPort: 6379 }
            - { name: cluster, containerPort: 6380 }
            - { name: http, containerPort: 9999 }
            - { name: metrics, containerPort: 2112 }
            - { name: peer, containerPort: 8001 }
            - { name: raft, containerPort: 7000 }
          # The metrics port never uses TLS. There is no liveness probe, because a restart of a node
          # without a majority would only lose its data.
          startupProbe:
            httpGet: { path: /settled, port: metrics }
            periodSeconds: 2
            failureThreshold: 1800
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "forebay.securityContext" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: data, mountPath: /var/lib/forebay }
            - { name: groups, mountPath: /etc/forebay/groups, readOnly: true }
            {{- if $asksForZone }}
            - { name: zone, mountPath: /run/zone, readOnly: true }
            {{- end }}
            {{- if .Values.tls.clientSecret }}
            - { name: tls, mountPath: /etc/forebay/tls, readOnly: true }
            {{- end }}
            {{- if .Values.tls.peerSecret }}
            - { name: peer-tls, mountPath: /etc/forebay/peer-tls, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: groups, configMap: { name: {{ $name }}-groups } }
        {{- if $asksForZone }}
        - { name: zone, emptyDir: {} }
        - name: api
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 600 }
              - configMap: { name: kube-root-ca.crt }
        {{- end }}
        {{- with .Values.tls.clientSecret }}
        - { name: tls, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.tls.peerSecret }}
        - { name: peer-tls, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
