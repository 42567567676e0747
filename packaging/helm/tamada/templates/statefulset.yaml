{{- $secret := required "set existingSecret to a Secret with the keys superuser-password, replication-password and restapi-password" .Values.existingSecret }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tamada.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-members
  replicas: {{ .Values.members }}
  # A replica is not ready without a primary, so after a full stop no pod may wait for another.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "tamada.memberLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tamada.labels" . | nindent 8 }}
        {{- include "tamada.memberLabels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "tamada.config" . | sha256sum | quote }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "tamada.memberLabels" . | nindent 20 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 5432
        runAsGroup: 5432
        fsGroup: 5432
        # PostgreSQL refuses a data directory that its group can write to.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: tamada
          image: {{ required "set image to an image built from packaging/container/Containerfile" .Values.image | quote }}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources: {{ toJson .Values.resources }}
          ports:
            - {name: postgresql, containerPort: 5432}
            - {name: restapi, containerPort: 8008}
          env:
            - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PATRONI_POSTGRESQL_LISTEN, value: "*:5432"}
            - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(POD_IP):5432"}
            - {name: PATRONI_RESTAPI_LISTEN, value: "*:8008"}
            - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(POD_IP):8008"}
            - {name: PATRONI_RESTAPI_USERNAME, value: admin}
            {{- range $user := list "superuser" "replication" "restapi" }}
            - name: PATRONI_{{ upper $user }}_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ $secret | quote }}, key: {{ $user }}-password}}
            {{- end }}
          # An agent may wait ten minutes for the API server before it is restarted.
          startupProbe:
            httpGet: {path: /liveness, port: restapi}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /liveness, port: restapi}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readiness, port: restapi}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql}
            - {name: config, mountPath: /etc/tamada, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - {name: config, configMap: {name: {{ .Release.Name }}-tamada}}
        - {name: shm, emptyDir: {medium: Memory}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
